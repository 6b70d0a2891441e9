//! Builds the site: the manual with its search, the API of Python and Rust, and the lab.

use std::fs;
use std::path::{Path, PathBuf};

use althing_testbed::clean_command;
use anyhow::{Context as _, Result, ensure};

use crate::command::{cargo, may_skip, run_quietly, succeeds, target_dir};
use crate::python::{self, RUFF};
use crate::{features, lab};

/// The generator, its reader of Python's API, and the formatter of the signatures.
const TOOLS: [&str; 3] = ["mkdocstrings-python==2.0.12", RUFF, "zensical==0.1.9"];

/// Builds the whole site, and prints its folder.
pub(crate) fn run(root: &Path) -> Result<bool> {
    let folder = target_dir(root).join("site");
    if !build_pages(root, &install_tools(root)?, &folder, &commands_page(root)?)? {
        return Ok(false);
    }
    let html = folder.join("html");
    fs::create_dir_all(html.join("lab"))?;
    fs::copy(lab::build(root)?, html.join("lab/index.html")).context("cannot copy the lab")?;
    if !build_rust_api(root, &html.join("rust"))? {
        return Ok(false);
    }
    println!("read it with: python3 -m http.server --bind 127.0.0.1 -d {}", html.display());
    Ok(true)
}

/// Builds only the pages, which needs no compiler. A broken link or anchor is a failure.
pub(crate) fn check(root: &Path) -> Result<bool> {
    match install_tools(root) {
        Ok(tools) => {
            build_pages(root, &tools, &target_dir(root).join("site-check"), "# Commands\n")
        }
        Err(error) => Ok(may_skip(&error)),
    }
}

fn install_tools(root: &Path) -> Result<PathBuf> {
    python::install(root, "site", &TOOLS).context("cannot install the site's generator")
}

fn build_pages(root: &Path, tools: &Path, folder: &Path, commands: &str) -> Result<bool> {
    remove(folder)?;
    fs::create_dir_all(folder.join("pages"))?;
    fs::write(folder.join("pages/commands.md"), commands)?;

    let mut stage = python::tool(root, tools, "python");
    let mut generator = python::tool(root, tools, "zensical");
    Ok(succeeds(stage.arg("web/site/stage.py").arg(folder))?
        && succeeds(generator.args(["build", "--strict"]).current_dir(folder))?)
}

/// Returns a page with the help of each command.
fn commands_page(root: &Path) -> Result<String> {
    run_quietly(&mut cargo(root, &["build", "--quiet", "--locked", "--bin", "althing"]))?;
    let mut page = "# Commands\n".to_owned();
    let mut pending = vec!["althing".to_owned()];
    while let Some(line) = pending.pop() {
        let mut program = clean_command(target_dir(root).join("debug/althing"));
        let output = program.args(line.split(' ').skip(1)).arg("--help").output()?;
        ensure!(output.status.success(), "`{line} --help` fails");
        let help = String::from_utf8(output.stdout)?;

        // The help of `server etcd` has no subcommands, and a form of its own.
        if !line.ends_with(" etcd") {
            let subcommands = subcommands(&help).into_iter();
            pending.extend(subcommands.rev().map(|name| format!("{line} {name}")));
        }

        let is_repeated = |part: &&str| line != "althing" && part.starts_with("Global options:");
        let parts = Vec::from_iter(help.trim().split("\n\n").filter(|part| !is_repeated(part)));
        let level = "#".repeat(line.split(' ').count().max(2));
        page += &format!("\n{level} {line}\n\n```text\n{}\n```\n", parts.join("\n\n"));
    }
    Ok(page)
}

fn build_rust_api(root: &Path, destination: &Path) -> Result<bool> {
    // `check` leaves the private items of every crate there.
    let output = target_dir(root).join("doc");
    remove(&output)?;
    let mut doc = cargo(root, &["doc", "--locked", "--workspace", "--lib", "--no-deps"]);
    if !succeeds(doc.arg(features::all(root)?))? {
        return Ok(false);
    }
    fs::rename(output, destination).context("cannot move the pages of rustdoc")?;
    Ok(true)
}

fn remove(folder: &Path) -> Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))
}

/// Returns the subcommands that a help lists. They precede its options.
fn subcommands(help: &str) -> Vec<String> {
    let after_usage =
        help.split("\n\n").skip_while(|section| !section.starts_with("Usage: ")).skip(1);
    let sections = after_usage.take_while(|section| !section.contains("--help  "));
    let entries = sections.flat_map(str::lines).filter_map(|line| line.strip_prefix("  "));
    let entries =
        entries.filter(|entry| entry.starts_with(|letter: char| letter.is_ascii_lowercase()));
    let names = entries.flat_map(|entry| entry.split("  ").take(1)).flat_map(|it| it.split(", "));
    names
        .filter_map(|name| name.split(' ').next())
        .filter(|name| *name != "help")
        .map(String::from)
        .collect()
}
