//! Compiles the `.proto` files, and compares the result with each crate's folder `generated`.
//!
//! That code is committed, so that a user's build needs no generator. protox parses the files,
//! tonic and prost write the types and stubs, and pbjson writes the JSON mapping.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use protox::Compiler;

#[test]
fn the_code_of_etcds_api_is_current() -> Result<()> {
    check("etcd-api", &["rpc.proto", "lock.proto", "election.proto"], generate_etcd_api)
}

#[test]
fn the_code_of_the_transaction_service_is_current() -> Result<()> {
    check("cli", &["transactions.proto"], |compiler, output| {
        let stubs = tonic_prost_build::configure().out_dir(output);
        Ok(stubs.compile_fds(compiler.file_descriptor_set())?)
    })
}

fn generate_etcd_api(compiler: &Compiler, output: &Path) -> Result<()> {
    // The descriptor set for gRPC reflection.
    fs::write(output.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;

    let descriptors = compiler.file_descriptor_set();
    let mut json = pbjson_build::Builder::new();
    for file in &descriptors.file {
        json.register_file_descriptor(file.clone());
    }
    // etcd's gateway writes the field names of the `.proto` file and also reads camel case. It
    // ignores unknown fields, so that newer clients work with older servers.
    json.out_dir(output).preserve_proto_field_names().ignore_unknown_fields();
    json.build(&[".authpb", ".etcdserverpb", ".mvccpb", ".v3lockpb", ".v3electionpb"])?;

    tonic_prost_build::configure()
        .out_dir(output)
        // With `Bytes`, keys and values are slices of the receive buffer instead of copies.
        .bytes(".")
        // `secrets.rs` implements `Debug` for these without their secrets.
        .skip_debug([
            ".etcdserverpb.AuthenticateRequest",
            ".etcdserverpb.AuthenticateResponse",
            ".etcdserverpb.AuthUserAddRequest",
            ".etcdserverpb.AuthUserChangePasswordRequest",
        ])
        .codec_path("crate::SmallBufferCodec")
        .compile_fds(descriptors)?;
    Ok(())
}

fn check(name: &str, files: &[&str], generate: fn(&Compiler, &Path) -> Result<()>) -> Result<()> {
    let package = Path::new("../../crates").join(name).canonicalize()?;
    let mut compiler = Compiler::new([package.join("proto")])?;
    compiler.include_imports(true).open_files(files)?;

    let output = tempfile::tempdir()?;
    generate(&compiler, output.path())?;
    let current = files_in(output.path())?;

    let committed = package.join("generated");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::remove_dir_all(&committed)?;
        fs::create_dir(&committed)?;
        for (file, content) in &current {
            fs::write(committed.join(file), content)?;
        }
    }

    let remedy = "UPDATE_GOLDENFILES=1 cargo test -p xtask-protobuf";
    ensure!(files_in(&committed)? == current, "crates/{name}/generated is stale; run `{remedy}`");
    Ok(())
}

fn files_in(folder: &Path) -> Result<BTreeMap<OsString, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in folder.read_dir()? {
        let entry = entry?;
        files.insert(entry.file_name(), fs::read(entry.path())?);
    }
    Ok(files)
}
