//! Static checks: everything that needs no running product.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::command::{cargo, find_in_path, may_skip, succeeds, target_dir};
use crate::cost::Meter;
use crate::install::from_conda;
use crate::{console, features, lab, layering, python, site, tidy};

/// Runs every check, cheapest first, and continues after a failure. Returns whether all passed.
pub(crate) fn run(root: &Path) -> Result<bool> {
    let steps: [(&str, Step); 13] = [
        ("layering", layering::check),
        ("tidiness", tidy::check),
        ("dependency policy", check_dependency_policy),
        ("format", check_format),
        ("python", python::check),
        ("go", check_go),
        ("lab", lab::check),
        ("console", console::check),
        ("links", check_links),
        ("site", site::check),
        ("shared build", features::check_shared_build),
        ("clippy", features::lint_all),
        ("documentation", features::document_all),
    ];
    run_steps(root, &steps)
}

/// Runs only the checks that need no compiler.
pub(crate) fn run_tidy(root: &Path) -> Result<bool> {
    run_steps(root, &[("layering", layering::check), ("tidiness", tidy::check)])
}

type Step = fn(&Path) -> Result<bool>;

fn run_steps(root: &Path, steps: &[(&str, Step)]) -> Result<bool> {
    let mut failed = Vec::new();
    for (name, step) in steps {
        let meter = Meter::start();
        println!("== {name}");
        let passed = step(root)?;
        let verdict = if passed { "ok" } else { "FAILED" };
        println!("{verdict:6} {}  check: {name}", meter.read());
        if !passed {
            failed.push(*name);
        }
    }
    if failed.is_empty() {
        println!("check: ok");
    } else {
        println!("check: FAILED: {}", failed.join(", "));
    }
    Ok(failed.is_empty())
}

fn check_format(root: &Path) -> Result<bool> {
    succeeds(&mut cargo(root, &["fmt", "--all", "--check"]))
}

fn check_go(root: &Path) -> Result<bool> {
    if find_in_path("go").is_none() {
        return Ok(may_skip(&anyhow::anyhow!("go is not in PATH")));
    }
    let mut passed = true;
    for folder in ["bench/memberlist", "bench/queue-peers", "crates/cli/tests/clients/go"] {
        let unformatted = Command::new("gofmt").args(["-l", folder]).current_dir(root).output()?;
        print!("{}", String::from_utf8_lossy(&unformatted.stdout));
        passed &= unformatted.status.success() && unformatted.stdout.is_empty();
        let mut vet = Command::new("go");
        vet.args(["vet", "."]).current_dir(root.join(folder)).env("CGO_ENABLED", "0");
        passed &= succeeds(&mut vet)?;
    }
    Ok(passed)
}

/// Checks that each link to a file of the checkout, and to a heading in it, leads somewhere.
fn check_links(root: &Path) -> Result<bool> {
    let mut lychee = match find_or_install(root, "lychee", "0.23") {
        Ok(program) => Command::new(program),
        Err(error) => return Ok(may_skip(&error)),
    };
    lychee.current_dir(root).args(["--offline", "--include-fragments", "--no-progress"]);
    // The help has such a pattern in plain text.
    lychee.args(["--exclude", "HOST:PORT"]);
    succeeds(lychee.args(["*.md", "*/*.md", "crates/*/*.md", "docs/*/**/*.md"]))
}

fn check_dependency_policy(root: &Path) -> Result<bool> {
    let program = match find_or_install(root, "cargo-deny", "0.19") {
        Ok(program) => program,
        Err(error) => return Ok(may_skip(&error)),
    };
    let deny = |arguments: &[&str]| {
        succeeds(
            Command::new(&program)
                .current_dir(root)
                .args(["--workspace", "--locked"])
                .args(arguments),
        )
    };
    let keeps_rules = deny(&["check", "bans", "licenses", "sources"])?;
    if !deny(&["fetch", "db"])? {
        println!("skipped: vulnerability check, because the advisory database is unreachable");
        return Ok(keeps_rules);
    }
    Ok(deny(&["check", "--disable-fetch", "advisories"])? && keeps_rules)
}

fn find_or_install(root: &Path, program: &str, version: &str) -> Result<PathBuf> {
    if let Some(found) = find_in_path(program) {
        return Ok(found);
    }
    let folder = target_dir(root).join("tools").join(program);
    from_conda(&folder, &[&format!("{program}={version}")])?;
    Ok(folder.join("bin").join(program))
}
