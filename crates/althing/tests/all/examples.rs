//! The small examples of the library run to their end.

use std::process::Command;

#[test]
fn each_small_example_prints_its_work() {
    let test = std::env::current_exe().expect("the path of this executable");
    let folder = test.ancestors().nth(2).expect("test binaries are in target/PROFILE/deps");
    for (name, line) in [
        ("election", "c leads"),
        ("queue", "shipped milk in attempt 2"),
        ("schedule", "writes the report"),
    ] {
        let output = Command::new(folder.join("examples").join(name)).output();
        let output = output.expect("`cargo test` without a target builds the examples");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.contains(line), "{name}: {output:?}");
    }
}
