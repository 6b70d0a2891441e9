//! The small examples of the library run to their end.

use std::process::Command;

#[test]
fn each_small_example_prints_its_work() {
    for (name, line) in [
        ("election", "c leads"),
        ("queue", "shipped milk in attempt 2"),
        ("schedule", "writes the report"),
    ] {
        let output = Command::new(althing_testbed::example(name)).output();
        let output = output.expect("the example starts");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.contains(line), "{name}: {output:?}");
    }
}
