//! Runs unmodified etcd clients in other languages, through the scripts in `clients`. The scripts
//! also run against etcd, which shows whether a failure is in Althing or in the script.

use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use althing_testbed::{clean_command, need, program};

use crate::support::{System, TEST_TIMEOUT};

/// Runs a script against Althing and etcd. `words` are the arguments before the endpoint.
fn runs(interpreter: &Path, options: &[&str], script: &str, words: &[&str]) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script);
    for system in [System::althing(), System::etcd()] {
        let mut program = clean_command(interpreter)
            .args(options)
            .arg(&script)
            .args(words)
            .arg(&system.endpoint)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it is installed");
        let start = Instant::now();
        while program.try_wait().expect("the child's status").is_none() {
            if start.elapsed() > TEST_TIMEOUT {
                program.kill().expect("the process runs");
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let output = program.wait_with_output().expect("it has ended");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.ends_with("ok\n"), "{system:?}: {output:?}");
    }
}

#[test]
#[ignore = "needs etcd, python-clients"]
fn etcd3gw_over_the_gateway() {
    runs(&program("python-clients"), &[], "python_gateway.py", &[]);
}

#[test]
#[ignore = "needs etcd, python-clients"]
fn aetcd_over_grpc() {
    runs(&program("python-clients"), &[], "python_grpc.py", &[]);
}

#[test]
#[ignore = "needs etcd, node-clients, nodejs"]
fn etcd3_for_node_over_grpc() {
    let folder = program("node-clients").with_file_name("");
    runs(&need("nodejs").path("node"), &[], "node.mjs", &[&folder.to_string_lossy()]);
}

#[test]
#[ignore = "needs etcd, java, jetcd"]
fn jetcd_over_grpc() {
    let jars = program("jetcd").with_file_name("*");
    runs(&need("java").path("java"), &["--class-path", &jars.to_string_lossy()], "Jetcd.java", &[]);
}
