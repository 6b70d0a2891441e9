//! Compiles the protocol of `althing txn serve` without `protoc`, and copies the lab's page.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).open_file("transactions.proto")?;
    tonic_prost_build::configure().compile_fds(compiler.file_descriptor_set())?;
    println!("cargo::rerun-if-env-changed=ALTHING_LAB_PAGE");
    let page = env::var("ALTHING_LAB_PAGE").ok();
    page.iter().for_each(|page| println!("cargo::rerun-if-changed={page}"));
    let page = page.map(fs::read).transpose()?.unwrap_or_default();
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("lab.html"), page)?)
}
