//! Mutation test: plants each catalogued bug and checks that the simulator finds it.

use std::path::Path;

use anyhow::Result;

use crate::command::{cargo, succeeds};

/// Runs the simulator with the `planted-bugs` feature. Returns whether every bug was found.
pub(crate) fn run(root: &Path) -> Result<bool> {
    let arguments = [
        "run",
        "--locked",
        "--release",
        "--package",
        "althing-sim",
        "--features",
        "planted-bugs",
        "--example",
        "mutants",
    ];
    succeeds(&mut cargo(root, &arguments))
}
