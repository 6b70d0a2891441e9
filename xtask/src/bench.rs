//! Runs the benchmarks that the manual quotes on one commit, and writes their pages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use althing_testbed::need;
use anyhow::{Context as _, Result, ensure};

use crate::command::{cargo, succeeds, target_dir, text_of};
use crate::install::{Installer, from_pypi_with};
use crate::python;

const PAGE: &str = "docs/benchmarks/library.md";
/// The line of the page that says where its figures come from.
const ORIGIN: &str = "The figures are from ";

/// The name of each table in the page, and the command that prints it. `RELEASE` is the folder of
/// the optimized programs, and `ETCD` that of etcd's.
const TABLES: [(&str, &str); 11] = [
    ("jobs", "python bench/machines.py RELEASE ssh pipepart"),
    ("engines", "python bench/machines.py RELEASE engine"),
    ("executor", "python bench/executor.py"),
    ("tasks", "python bench/tasks.py"),
    ("queues", "RELEASE/althing-bench queue-peers --samples 100"),
    ("locks", "python bench/locks.py"),
    (
        "sagas",
        "python bench/sagas.py --althing RELEASE/althing --clients 1 256 --rounds 3 --seconds 2 \
         --finished 0 --hung 0",
    ),
    ("replication", "python bench/replication.py"),
    ("share", "python bench/share.py RELEASE swarm"),
    ("import", "python bench/import.py RELEASE/althing ETCD"),
    ("build", "python bench/build.py"),
];

const NEEDS: [&str; 9] =
    ["aria2", "curl", "etcd-3.7", "nginx", "nodejs", "parallel", "postgres", "redis", "sshd"];
const RIVALS: [&str; 8] = [
    "celery==5.7.0",
    // Dask refuses 3.1.3.
    "cloudpickle==3.1.2",
    "dask[distributed]==2027.1.0",
    "dramatiq==2.2.1",
    "loky==3.7.0",
    "numpy==2.6.0",
    "redis==8.2.1",
    "rq==3.1.0",
];
/// Ray has no build for Python 3.15, so it gets this one.
const RAY_PYTHON: &str = "python3.14";
const RAY: [&str; 2] = ["numpy==2.6.0", "ray==2.61.0"];

/// Without `arguments`, rewrites both pages. Otherwise passes them to `althing-bench server`.
pub(crate) fn run(root: &Path, arguments: &[String]) -> Result<bool> {
    let packages = ["--package", "althing-cli", "--package", "althing-bench"];
    let mut build = cargo(root, &["build", "--locked", "--release"]);
    if !succeeds(build.args(packages).args(["--features", "althing-bench/queues"]))? {
        return Ok(false);
    }
    if !arguments.is_empty() {
        return compare_with_etcd(root, arguments);
    }

    let page = measure_library(root)?;
    // The server's page notes whether the checkout has changes, so this page is written last.
    let folder = root.join("docs/benchmarks").display().to_string();
    let is_measured = compare_with_etcd(root, &["--page".to_owned(), folder])?;
    fs::write(root.join(PAGE), page)?;
    Ok(is_measured)
}

fn compare_with_etcd(root: &Path, arguments: &[String]) -> Result<bool> {
    let mut bench = Command::new(target_dir(root).join("release/althing-bench"));
    bench.arg("server").args(arguments);
    if !arguments.iter().any(|argument| argument.starts_with("--etcd")) {
        let etcd = need("etcd-3.7");
        Installer::new(root).provide(etcd).map_err(anyhow::Error::msg)?;
        bench.arg("--etcd").arg(etcd.path("etcd"));
    }
    // Writing back the build's files would slow down the first measurements.
    Ok(succeeds(&mut Command::new("sync"))? && succeeds(&mut bench)?)
}

/// Returns the page with new tables. Each is kept in the target folder, so that a second run on the
/// same commit continues.
fn measure_library(root: &Path) -> Result<String> {
    let git = |line: &str| text_of(Command::new("git").args(line.split(' ')).current_dir(root));
    ensure!(
        git("status --porcelain")?.is_empty(),
        "commit your changes, so that figures have a source"
    );
    let commit = git("rev-parse --short=8 HEAD")?.trim().to_owned();
    let kept = target_dir(root).join("bench").join(&commit);
    fs::create_dir_all(&kept)?;
    let environment = install(root)?;

    let mut page = fs::read_to_string(root.join(PAGE))?;
    for (name, line) in TABLES {
        let file = kept.join(name);
        if !file.exists() {
            println!("measuring {name}");
            succeeds(&mut Command::new("sync"))?;
            fs::write(&file, measure(root, &environment, line)?)?;
        }
        page = with_table(&page, name, &fs::read_to_string(file)?)?;
    }

    let date = text_of(Command::new("date").args(["-u", "+%F"]))?;
    let origin = page.lines().find(|line| line.starts_with(ORIGIN)).context("no origin")?;
    Ok(page.replace(origin, &format!("{ORIGIN}commit `{commit}`, on {}.", date.trim())))
}

/// Returns a virtual environment with the rivals and this commit's package.
fn install(root: &Path) -> Result<PathBuf> {
    let mut installer = Installer::new(root);
    for name in NEEDS {
        installer.provide(need(name)).map_err(anyhow::Error::msg)?;
    }
    from_pypi_with(RAY_PYTHON, &ray_environment(root), &RAY)?;
    let environment = python::install(root, "bench", &RIVALS)?;
    let mut pip = python::tool(root, &environment, "pip");
    ensure!(succeeds(pip.args(["install", "--force-reinstall", "--no-deps", "."]))?, "pip failed");
    Ok(environment)
}

fn ray_environment(root: &Path) -> PathBuf {
    target_dir(root).join("python/ray")
}

fn measure(root: &Path, environment: &Path, line: &str) -> Result<String> {
    let folder_of = |name: &str| need(name).find_folder().with_context(|| format!("no {name}"));
    let release = target_dir(root).join("release").display().to_string();
    let etcd = folder_of("etcd-3.7")?.display().to_string();
    let mut words =
        line.split(' ').map(|word| word.replace("RELEASE", &release).replace("ETCD", &etcd));

    let mut command = python::tool(root, environment, words.next().unwrap_or_default());
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let first = [environment.join("bin"), folder_of("postgres")?, folder_of("nginx")?];
    let path = std::env::join_paths(first.into_iter().chain(std::env::split_paths(&inherited)))?;

    command.env("RAY_PYTHON", ray_environment(root).join("bin/python"));
    let output = command.args(words).env("PATH", path).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "`{line}` failed");
    Ok(String::from_utf8(output.stdout)?)
}

/// Replaces the table after the marker of `name` with the one in `output`.
fn with_table(page: &str, name: &str, output: &str) -> Result<String> {
    let marker = format!("<!-- {name} -->\n\n");
    let (before, rest) = page.split_once(&marker).with_context(|| format!("no table {name}"))?;
    let after = rest.find("\n\n").map_or("\n", |end| &rest[end..]);

    let rows = output.lines().filter(|line| line.starts_with('|'));
    let rows = Vec::from_iter(rows.map(|row| Vec::from_iter(row.split_whitespace()).join(" ")));
    ensure!(rows.len() > 2, "the benchmark {name} has printed no table: {output}");
    Ok(format!("{before}{marker}{}{after}", rows.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(path: &str) -> String {
        fs::read_to_string(crate::root().join(path)).expect(path)
    }

    #[test]
    fn a_run_replaces_every_table_of_the_page_and_no_prose() {
        let old = read(PAGE);
        let replace = |page: String, (name, _)| {
            with_table(&page, name, "a note\n|  new |\n|---|\n| new |\n").expect(name)
        };
        let new = TABLES.into_iter().fold(old.clone(), replace);

        let is_row = |line: &&str| line.starts_with('|');
        assert!(new.lines().filter(is_row).all(|row| row == "| new |" || row == "|---|"), "{new}");
        assert!(
            new.lines().filter(|line| !is_row(line)).eq(old.lines().filter(|line| !is_row(line)))
        );
        assert!(old.lines().any(|line| line.starts_with(ORIGIN)));
        assert!(with_table(&old, "jobs", "it has failed").is_err());
    }

    #[test]
    fn each_rate_of_the_readmes_is_on_a_page() {
        let pages = (read(PAGE) + &read("docs/benchmarks/server.md")).replace(',', "");
        for readme in ["README.md", "README.zh-CN.md"].map(read) {
            let rows = readme.lines().filter(|row| row.contains("](docs/benchmarks/"));
            let cells =
                rows.filter(|row| row.starts_with('|')).flat_map(|row| row.split('|').skip(2));
            let numbers =
                cells.flat_map(|cell| cell.split(|it: char| !it.is_ascii_digit() && it != ','));
            let rates = Vec::from_iter(
                numbers.map(|number| number.replace(',', "")).filter(|number| number.len() > 2),
            );

            assert!(rates.len() >= 6, "{rates:?}");
            for rate in rates {
                assert!(pages.contains(&format!("| {rate} |")), "{rate}");
            }
        }
    }
}
