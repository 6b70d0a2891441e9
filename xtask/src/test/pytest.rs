//! Installs the wheel of the Python package into a new environment, and runs pytest there.

use std::fs;
use std::path::Path;
use std::process::Command;

use althing_testbed::clean_command;
use anyhow::{Context as _, Result, ensure};

use super::job::Job;
use super::program::Build;
use super::tally::Tally;
use crate::command::{run_quietly, target_dir};
use crate::cost::timed;
use crate::{python, size};

/// The needs of some of these tests. `crates/python/tests/servers.py` skips those that lack one.
pub(super) const SERVERS: [&str; 12] = [
    "curl",
    "etcdctl",
    "mariadb",
    "nats",
    "nodejs",
    "postgres",
    "pyright",
    "rabbitmq",
    "redis",
    "slurm",
    "sshd",
    "zookeeper",
];

pub(super) fn run(job: &Job, build: &Build<'_>, is_soak: bool, tally: &Tally) -> Result<()> {
    let tools = match python::install_tools(build.root) {
        Ok(tools) => tools,
        Err(error) => {
            tally.skip("all tests of the Python package", 1, &format!("pytest: {error:#}"));
            return Ok(());
        }
    };
    let wheel = timed("building the wheel", || {
        if is_soak {
            python::build_release(build.root, &tools)
        } else {
            python::build_debug(build.root, &tools, &build.features())
        }
    })?;

    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    let python = folder.path().join("bin/python");
    run_quietly(Command::new(tools.join("bin/python")).args(["-m", "venv"]).arg(folder.path()))?;
    run_quietly(Command::new(&python).args(["-m", "pip", "install", "--no-index"]).arg(wheel))?;
    if is_soak {
        size::print_of_command(&folder.path().join("bin/althing"), "release")?;
    }

    // The package itself needs nothing else. The tests find pytest and celery among the tools.
    let link = site_packages(&tools.join("bin/python"))?;
    fs::write(Path::new(&site_packages(&python)?).join("tools.pth"), link)?;

    let mut pytest = clean_command(python);
    pytest.args(["-m", "pytest", "-p", "no:cacheprovider", "--color=no", "-r", "N"]);
    // One line for each test, with the whole reason of a skip.
    pytest.args(["--verbose", "-o", "console_output_style=classic"]).env("COLUMNS", "300");
    pytest.current_dir(build.root).env("PYTHONDONTWRITEBYTECODE", "1");
    run_quietly(&mut build.cargo("build --example front_end --example shop --example stock"))?;
    pytest.env("ALTHING_EXAMPLES", target_dir(build.root).join("debug/examples"));
    // Only the pages of the manual that need Cargo get it. Their build stays for the next run.
    let rust_tools = Path::new(env!("CARGO")).parent().context("cargo is in no folder")?;
    pytest.env("ALTHING_CARGO", rust_tools);
    pytest.env("ALTHING_MANUAL_TARGET", target_dir(build.root).join("manual"));
    if is_soak {
        pytest.env("ALTHING_SOAK", "1");
    }
    // This leaves out Rust's tools.
    pytest.env("PATH", "/usr/local/bin:/usr/bin:/bin");
    job.run_command(pytest, is_soak, tally)
}

fn site_packages(python: &Path) -> Result<String> {
    let code = "import sysconfig; print(sysconfig.get_path('purelib'), end='')";
    let output = Command::new(python).args(["-c", code]).output().context("cannot run Python")?;
    ensure!(output.status.success(), "{} names no folder for packages", python.display());
    Ok(String::from_utf8(output.stdout)?)
}
