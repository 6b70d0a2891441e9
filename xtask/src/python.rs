//! Checks, builds and tests the Python package. Its tools come from PyPI, into the target folder.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::clients::create_environment;
use crate::command::{cargo, nice, succeeds, target_dir, without_package_variables};
use crate::notices;
use crate::servers::install_once;
use crate::tally::Tally;

/// The packages that check, build and test the wheel.
const TOOLS: [&str; 17] = [
    "celery==5.7.0",
    "django==5.2.20",
    "eventlet==0.41.4",
    "gevent==26.9.0",
    "gunicorn==27.0.1",
    "maturin==1.17.0",
    "mypy==2.5.0",
    "psycopg[binary]==3.3.11",
    "psycopg2-binary==2.9.13",
    "pymysql==1.2.4",
    "pytest==9.2.0",
    "pytest-timeout==2.4.0",
    "redis==8.2.1",
    "ruff==0.17.8",
    "sqlalchemy==2.1.10",
    "uwsgi==2.0.31",
    "wheel==0.48.0",
];
/// The packages that link against an older glibc than the one of this machine.
const RELEASE_TOOLS: [&str; 3] = ["cargo-zigbuild==0.24.1", "maturin==1.17.0", "ziglang==0.17.1"];

/// The minor version of the oldest glibc on which a release runs.
pub(crate) const GLIBC: u32 = 28;
/// The features of the packaged command. With its own OpenSSL it needs no library of the system.
pub(crate) const COMMAND_FEATURES: &str = "althing-cli/kafka-tls-vendored";

/// Runs ruff and mypy. Returns whether they pass.
pub(crate) fn check(root: &Path) -> Result<bool> {
    let Some(tools) = install_tools(root)? else {
        println!("skipped: the Python tools are not installed");
        return Ok(true);
    };
    let cache = target_dir(root).join("python/mypy");
    let run = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(tools.join("bin").join(program));
        command.args(arguments).current_dir(root.join("crates/python"));
        succeeds(command.env("RUFF_NO_CACHE", "true").env("MYPY_CACHE_DIR", &cache))
    };
    Ok(run("ruff", &["check"])? & run("ruff", &["format", "--check"])? & run("mypy", &[])?)
}

/// Builds the release wheel, and prints its path.
pub(crate) fn release(root: &Path) -> Result<bool> {
    let tools = install_tools(root)?.context("cannot install the Python tools")?;
    println!("{}", build_release(root, &tools)?.display());
    Ok(true)
}

/// A wheel, and the environment with the tools that test it.
pub(crate) struct Wheel {
    file: PathBuf,
    tools: PathBuf,
}

/// Builds the wheel for the tests. Returns `None` if the tools cannot be installed. A debug wheel
/// has the layout of the release, and builds much sooner.
pub(crate) fn build(root: &Path, is_release: bool) -> Result<Option<Wheel>> {
    let Some(tools) = install_tools(root)? else { return Ok(None) };
    let file = if is_release { build_release(root, &tools)? } else { build_debug(root, &tools)? };
    Ok(Some(Wheel { file, tools }))
}

/// Installs the tools that check, build and test the package, unless they are there.
pub(crate) fn install_tools(root: &Path) -> Result<Option<PathBuf>> {
    install(root, "tools", &TOOLS)
}

/// Installs a wheel into a new environment and runs pytest there.
pub(crate) fn test(root: &Path, Wheel { file: wheel, tools }: Wheel) -> Result<(bool, Tally)> {
    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    let (environment, python) = (folder.path(), folder.path().join("bin/python"));
    run(Command::new(tools.join("bin/python")).args(["-m", "venv"]).arg(environment))?;
    run(Command::new(&python).args(["-m", "pip", "install", "--quiet", "--no-index"]).arg(wheel))?;
    // The package itself needs nothing else. The tests find pytest and celery among the tools.
    let packages = |environment: &Path| only_entry(&environment.join("lib"));
    let link = packages(&tools)?.join("site-packages").into_os_string().into_encoded_bytes();
    fs::write(packages(environment)?.join("site-packages/tools.pth"), link)?;

    let mut pytest = Command::new(python);
    pytest.args(["-m", "pytest", "--quiet", "-p", "no:cacheprovider"]);
    pytest.current_dir(root.join("crates/python")).env("PYTHONDONTWRITEBYTECODE", "1");
    // This leaves out Rust's tools.
    pytest.env("PATH", "/usr/local/bin:/usr/bin:/bin").stderr(Stdio::inherit());
    let output = pytest.output().context("cannot start pytest")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("crates/python/tests:\n{printed}");
    Ok((output.status.success(), tally(printed.lines().last().unwrap_or_default())))
}

/// Reads the summary line of pytest, such as `1 failed, 20 passed in 3.1s`.
fn tally(summary: &str) -> Tally {
    let words: Vec<&str> = summary.split([' ', ',']).collect();
    let count = |word: &str| -> Option<_> {
        words.windows(2).find(|pair| pair[1].starts_with(word))?[0].parse().ok()
    };
    let (passed, failed) = (count("passed").unwrap_or(0), count("failed").unwrap_or(0));
    Tally { passed, failed: failed + count("error").unwrap_or(0), ..Tally::default() }
}

fn build_debug(root: &Path, tools: &Path) -> Result<PathBuf> {
    // These arguments reuse the command that the Rust tests have built.
    let arguments = ["test", "--quiet", "--locked", "--workspace", "--no-run", "--test", "cli"];
    run(&mut cargo(root, &arguments))?;
    let options = ["--profile", "dev", "--strip", "--compatibility", "linux"];
    let program = target_dir(root).join("debug/althing");
    Ok(build_wheel(root, tools, tools, &options, &program, "python/debug")?.0)
}

/// Builds the command for [`GLIBC`]. Returns it, the linker's environment and the target.
pub(crate) fn build_portable_command(root: &Path) -> Result<(PathBuf, PathBuf, String)> {
    let zig = install(root, "zig", &RELEASE_TOOLS)?.context("cannot install Zig's linker")?;
    let target = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let mut build = tool(root, &zig, "cargo-zigbuild");
    build.args(["zigbuild", "--locked", "--profile", "dist", "--package", "althing-cli"]);
    build.args(["--features", COMMAND_FEATURES]);
    build.env("ALTHING_LAB_PAGE", crate::lab::build(root)?);
    run(&mut nice(build.args(["--target", &format!("{target}.2.{GLIBC}")])))?;
    Ok((target_dir(root).join(&target).join("dist/althing"), zig, target))
}

fn build_release(root: &Path, tools: &Path) -> Result<PathBuf> {
    let (program, zig, target) = build_portable_command(root)?;
    let platform = format!("manylinux_2_{GLIBC}");
    let options = ["--zig", "--target", &target, "--compatibility", &platform];
    let (wheel, extension_bytes) = build_wheel(root, tools, &zig, &options, &program, "wheels")?;
    let (name, wheel_bytes) = (wheel.to_string_lossy(), wheel.metadata()?.len());
    println!("the wheel has {wheel_bytes} bytes, and its extension module {extension_bytes}");
    // Under a free-threaded interpreter, maturin builds for that version alone and only warns.
    ensure!(name.contains(&format!("-abi3-{platform}_")), "{name} is not an abi3 wheel");
    Ok(wheel)
}

/// Builds the package with the maturin of `builder`, and adds `program` as its command. Returns the
/// wheel, which is in `folder` of the target folder, and the size of its extension module.
fn build_wheel(
    root: &Path,
    tools: &Path,
    builder: &Path,
    options: &[&str],
    program: &Path,
    folder: &str,
) -> Result<(PathBuf, u64)> {
    let scratch = tempfile::tempdir().context("cannot create a temporary folder")?;
    let [built, unpacked] = ["built", "unpacked"].map(|name| scratch.path().join(name));
    let mut maturin = tool(root, builder, "maturin");
    maturin.args(["build", "--quiet", "--locked", "--manifest-path", "crates/python/Cargo.toml"]);
    run(&mut nice(maturin.args(options).arg("--out").arg(&built)))?;
    run(tool(root, tools, "wheel")
        .arg("unpack")
        .arg(only_entry(&built)?)
        .arg("-d")
        .arg(&unpacked))?;

    let tree = only_entry(&unpacked)?;
    let command = tree.join(format!("althing-{}.data/scripts/althing", env!("CARGO_PKG_VERSION")));
    fs::create_dir_all(command.parent().expect("it has a folder"))?;
    run(Command::new("strip").arg(program).arg("-o").arg(command))?;
    let licenses = tree.join(format!("althing-{}.dist-info/licenses", env!("CARGO_PKG_VERSION")));
    fs::write(licenses.join(notices::FILE), notices::text(root)?)?;
    let folder = target_dir(root).join(folder);
    if folder.exists() {
        fs::remove_dir_all(&folder).context("cannot remove the previous wheel")?;
    }
    fs::create_dir_all(&folder)?;
    run(tool(root, tools, "wheel").arg("pack").arg(&tree).arg("-d").arg(&folder))?;
    Ok((only_entry(&folder)?, tree.join("althing/_althing.abi3.so").metadata()?.len()))
}

/// Returns the virtual environment `name` with these packages, unless their installation fails.
fn install(root: &Path, name: &str, packages: &[&str]) -> Result<Option<PathBuf>> {
    let folder = target_dir(root).join("python").join(name);
    let is_installed = install_once(&folder, packages, |folder| {
        create_environment(folder, packages).then_some(()).ok_or_else(|| "pip failed".to_owned())
    })?;
    Ok(is_installed.then_some(folder))
}

/// Returns a command for `program` of a virtual environment, which it finds first in `PATH`.
fn tool(root: &Path, environment: &Path, program: &str) -> Command {
    let (programs, path) = (environment.join("bin"), std::env::var("PATH").unwrap_or_default());
    let mut command = without_package_variables(Command::new(programs.join(program)));
    command.current_dir(root).env("PATH", format!("{}:{path}", programs.display()));
    command
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    ensure!(succeeds(command)?, "{program} failed");
    Ok(())
}

fn only_entry(folder: &Path) -> Result<PathBuf> {
    let entry = folder.read_dir()?.next();
    Ok(entry.with_context(|| format!("{} is empty", folder.display()))??.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_fixtures_count_as_failures() {
        let counts = |summary| (tally(summary).passed, tally(summary).failed);
        assert_eq!(counts("1 failed, 20 passed, 2 errors in 3.10s"), (20, 3));
        assert_eq!(counts("7 passed in 61.02s (0:01:01)"), (7, 0));
    }
}
