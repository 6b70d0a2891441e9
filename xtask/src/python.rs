//! Checks and builds the Python package. Its tools come from PyPI, into the target folder.

use std::env::consts::{ARCH, OS};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::command::{may_skip, nice, succeeds, target_dir, without_package_variables};
use crate::install::from_pypi;
use crate::notices;

/// The packages that check, build and test the wheel.
const TOOLS: [&str; 32] = [
    "celery==5.7.0",
    "cloudpickle==3.1.3",
    "django==6.1.4",
    "django-tasks==0.12.0",
    "eventlet==0.41.4",
    "gevent==26.9.0",
    "gunicorn==27.0.1",
    HATCHLING,
    "ipykernel==7.4.0",
    "ipywidgets==8.1.9",
    "joblib==1.6.0",
    "jupyter-client==8.10.0",
    "mypy==2.5.0",
    "numpy==2.6.0",
    "opentelemetry-sdk==1.46.2",
    "pandas==3.1.2",
    "pexpect==4.9.0",
    "psycopg[binary]==3.3.11",
    "psycopg2-binary==2.9.13",
    "pydantic==2.14.4",
    "pymysql==1.2.4",
    "pytest==9.2.0",
    "pytest-timeout==2.4.0",
    // This is uWSGI as a module. Its program needs a library that not every build of Python has.
    "pyuwsgi==2.0.31",
    "redis==8.2.1",
    RUFF,
    "scikit-learn==1.10.0",
    "sentry-sdk==3.1.0",
    "sqlalchemy==2.1.11",
    "tqdm==4.70.2",
    "types-pexpect==4.9.0.20261226",
    "watchfiles==1.3.0",
];
pub(crate) const RUFF: &str = "ruff==0.17.9";
const HATCHLING: &str = "hatchling==1.33.0";
/// Compressing two debug programs takes longer than linking them, and hatchling has no option.
const HATCHLING_WITHOUT_COMPRESSION: &str = "import sys, zlib, hatchling.cli; \
    zlib.Z_DEFAULT_COMPRESSION = 0; sys.exit(hatchling.cli.hatchling())";
/// The packages that link against an older glibc than the one of this machine.
const RELEASE_TOOLS: [&str; 2] = ["cargo-zigbuild==0.25.1", "ziglang==0.17.1"];

/// The minor version of the oldest glibc on which a release runs.
pub(crate) const GLIBC: u32 = 28;
/// The oldest macOS on which a release runs, as in `build_hook.py`.
const OLDEST_MACOS: &str = "11.0";
/// The features of the packaged command. With its own OpenSSL it needs no library of the system.
pub(crate) const COMMAND_FEATURES: &str = "althing-cli/kafka-tls-vendored";

/// Runs ruff and mypy. Returns whether they pass.
pub(crate) fn check(root: &Path) -> Result<bool> {
    let tools = match install_tools(root) {
        Ok(tools) => tools,
        Err(error) => return Ok(may_skip(&error)),
    };
    let cache = target_dir(root).join("python/mypy");
    let run = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(tools.join("bin").join(program));
        command.args(arguments).current_dir(root);
        succeeds(command.env("RUFF_NO_CACHE", "true").env("MYPY_CACHE_DIR", &cache))
    };
    Ok(run("ruff", &["check"])? & run("ruff", &["format", "--check"])? & run("mypy", &[])?)
}

/// Runs mypy as on the system whose `sys.platform` is `platform`. Returns whether it passes.
pub(crate) fn check_types_for(root: &Path, platform: &str) -> Result<bool> {
    let tools = install_tools(root).context("cannot install the Python tools")?;
    let cache = target_dir(root).join(format!("python/mypy-{platform}"));
    succeeds(tool(root, &tools, "mypy").args(["--platform", platform]).env("MYPY_CACHE_DIR", cache))
}

/// Builds the release wheel, and prints its path.
pub(crate) fn release(root: &Path) -> Result<bool> {
    let tools = install(root, "hatchling", &[HATCHLING]).context("cannot install hatchling")?;
    println!("{}", build_release(root, &tools)?.display());
    Ok(true)
}

/// Installs the tools that check, build and test the package, unless they are there.
pub(crate) fn install_tools(root: &Path) -> Result<PathBuf> {
    install(root, "tools", &TOOLS)
}

/// Installs Zig and `cargo-zigbuild`, unless they are there.
pub(crate) fn install_zig(root: &Path) -> Result<PathBuf> {
    install(root, "zig", &RELEASE_TOOLS).context("cannot install Zig's linker")
}

/// Builds a wheel for the tests. It has the layout of the release, and builds much sooner.
pub(crate) fn build_debug(root: &Path, tools: &Path, features: &str) -> Result<PathBuf> {
    // These arguments reuse the crates that the Rust tests have built.
    let build = format!("{} build --quiet --lib --bin althing {features}", env!("CARGO"));
    let mut python = tool(root, tools, "python");
    python.args(["-B", "-c", HATCHLING_WITHOUT_COMPRESSION]);
    build_wheel(root, python.env("ALTHING_WHEEL_BUILD", build), "python/debug")
}

/// The build of the command and the extension module for [`GLIBC`] or [`OLDEST_MACOS`].
struct Portable {
    linker: Linker,
    target: String,
    lab_page: PathBuf,
}

enum Linker {
    Apple,
    /// With its virtual environment.
    Zig(PathBuf),
}

impl Portable {
    fn new(root: &Path) -> Result<Self> {
        let linker = if OS == "macos" { Linker::Apple } else { Linker::Zig(install_zig(root)?) };
        let target = match linker {
            Linker::Apple => format!("{ARCH}-apple-darwin"),
            Linker::Zig(_) => format!("{ARCH}-unknown-linux-gnu"),
        };
        Ok(Self { linker, target, lab_page: crate::lab::build(root)? })
    }

    fn program(&self) -> &'static str {
        match self.linker {
            Linker::Apple => "cargo",
            Linker::Zig(_) => "cargo-zigbuild",
        }
    }

    /// Cargo picks features by the packages. With both, the archive and the wheel share one build.
    fn arguments(&self) -> String {
        let build = match self.linker {
            Linker::Apple => format!("build --target {}", self.target),
            Linker::Zig(_) => format!("zigbuild --target {}.2.{GLIBC}", self.target),
        };
        format!(
            "{build} --profile dist --package althing-cli --package althing-python \
             --features {COMMAND_FEATURES}"
        )
    }

    fn command(&self, root: &Path, program: impl AsRef<Path>) -> Command {
        let mut command = match &self.linker {
            Linker::Apple => without_package_variables(Command::new(program.as_ref())),
            Linker::Zig(environment) => tool(root, environment, program),
        };
        match self.linker {
            Linker::Apple => command.env("MACOSX_DEPLOYMENT_TARGET", OLDEST_MACOS),
            Linker::Zig(_) => {
                command.env("ALTHING_WHEEL_PLATFORM", format!("manylinux_2_{GLIBC}_{ARCH}"))
            }
        };
        command.current_dir(root).env("ALTHING_LAB_PAGE", &self.lab_page);
        command
    }
}

/// Builds the command of a release, and returns it.
pub(crate) fn build_portable_command(root: &Path) -> Result<PathBuf> {
    let portable = Portable::new(root)?;
    let mut build = portable.command(root, portable.program());
    run(&mut nice(build.args(portable.arguments().split(' ')).arg("--locked")))?;
    Ok(target_dir(root).join(portable.target).join("dist/althing"))
}

pub(crate) fn build_release(root: &Path, tools: &Path) -> Result<PathBuf> {
    let portable = Portable::new(root)?;
    let licenses = target_dir(root).join(notices::FILE);
    fs::write(&licenses, notices::text(root)?)?;
    let mut python = portable.command(root, tools.join("bin/python"));
    python.args(["-B", "-m", "hatchling"]);
    python.env("ALTHING_WHEEL_BUILD", format!("{} {}", portable.program(), portable.arguments()));
    let wheel = build_wheel(root, python.env("ALTHING_WHEEL_NOTICES", licenses), "wheels")?;
    println!("the wheel has {} bytes", wheel.metadata()?.len());
    Ok(wheel)
}

/// Builds the wheel as pip does, in `folder` of the target folder.
fn build_wheel(root: &Path, hatchling: &mut Command, folder: &str) -> Result<PathBuf> {
    let folder = target_dir(root).join(folder);
    if folder.exists() {
        fs::remove_dir_all(&folder).context("cannot remove the previous wheel")?;
    }
    hatchling.args(["build", "--target", "wheel", "--directory"]);
    run(&mut nice(hatchling.arg(&folder)))?;
    only_entry(&folder)
}

/// Returns the virtual environment `name` with these packages.
pub(crate) fn install(root: &Path, name: &str, packages: &[&str]) -> Result<PathBuf> {
    let folder = target_dir(root).join("python").join(name);
    from_pypi(&folder, packages)?;
    Ok(folder)
}

/// Returns a command for `program` of a virtual environment, which it finds first in `PATH`.
pub(crate) fn tool(root: &Path, environment: &Path, program: impl AsRef<Path>) -> Command {
    let programs = environment.join("bin");
    let path = std::env::var("PATH").unwrap_or_default();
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
