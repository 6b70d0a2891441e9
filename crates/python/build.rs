//! Lets the module link on macOS.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // The interpreter that loads the module has Python's symbols. Linux's linker assumes that.
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "macos") {
        println!("cargo::rustc-link-arg=-Wl,-undefined,dynamic_lookup");
    }
}
