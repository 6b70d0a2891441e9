//! Unpacks the lab's page.

use std::error::Error;
use std::fs::{self, File};
use std::path::Path;
use std::{env, io};

use flate2::read::GzDecoder;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=ALTHING_LAB_PAGE");
    let mut page = File::create(Path::new(&env::var("OUT_DIR")?).join("lab.html"))?;
    if let Ok(other) = env::var("ALTHING_LAB_PAGE") {
        println!("cargo::rerun-if-changed={other}");
        io::copy(&mut File::open(other)?, &mut page)?;
    } else {
        println!("cargo::rerun-if-changed=lab");
        io::copy(&mut GzDecoder::new(File::open("lab/lab.html.gz")?), &mut page)?;
        let fingerprint = fs::read_to_string("lab/fingerprint")?;
        println!("cargo::rustc-env=COMMITTED_LAB_FINGERPRINT={}", fingerprint.trim());
    }
    Ok(())
}
