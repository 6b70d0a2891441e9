//! Compiles the `.proto` files without `protoc`: protox parses them, tonic and prost generate the
//! types and stubs, and pbjson generates the JSON mapping.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).open_files(["rpc.proto", "lock.proto", "election.proto"])?;
    let descriptors = compiler.file_descriptor_set();
    // The descriptor set for gRPC reflection.
    let described = PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin");
    fs::write(described, compiler.encode_file_descriptor_set())?;

    let mut json = pbjson_build::Builder::new();
    for file in &descriptors.file {
        json.register_file_descriptor(file.clone());
    }
    // etcd's gateway writes the field names of the `.proto` file and also reads camel case. It
    // ignores unknown fields, so that newer clients work with older servers.
    json.preserve_proto_field_names().ignore_unknown_fields().build(&[
        ".authpb",
        ".etcdserverpb",
        ".mvccpb",
        ".v3lockpb",
        ".v3electionpb",
    ])?;

    // With `Bytes`, keys and values are slices of the receive buffer instead of copies.
    tonic_prost_build::configure()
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
