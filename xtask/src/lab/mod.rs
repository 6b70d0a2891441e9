//! Checks and builds the lab: one HTML file with its script, its style and a WebAssembly module.

mod rules;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::command::{bytes_of, cargo, may_skip, run_quietly, succeeds, target_dir, text_of};
use crate::install::from_npm;

/// The npm packages that bundle, check and test the page and the console.
const TOOLS: [&str; 6] = [
    "@biomejs/biome@2.6.13",
    "axe-core@4.14.2",
    "esbuild@0.28.2",
    "idiomorph@0.8.0",
    "playwright-core@1.66.1",
    "typescript@7.1.2",
];

const TARGET: &str = "wasm32-unknown-unknown";

/// Lints and type-checks the page's modules, and finds the source of each rule.
pub(crate) fn check(root: &Path) -> Result<bool> {
    rules::with_sources(root)?;
    let tools = match install_tools(root) {
        Ok(tools) => tools,
        Err(error) => return Ok(may_skip(&error)),
    };
    lint(&tools, &root.join("web/lab"))
}

/// Runs the linter and the type checker in a folder that has their settings.
pub(crate) fn lint(tools: &Path, folder: &Path) -> Result<bool> {
    let run = |program: &str, arguments: &[&str]| {
        succeeds(Command::new(tools.join(program)).args(arguments).current_dir(folder))
    };
    Ok(run("biome", &["check", "--error-on-warnings"])? & run("tsc", &[])?)
}

/// Builds the page, and with `has_screenshots` also the pictures of the manual.
pub(crate) fn run(root: &Path, has_screenshots: bool) -> Result<bool> {
    let page = build(root)?;
    if !has_screenshots {
        return Ok(true);
    }
    let mut node = Command::new("node");
    node.arg("web/lab/tests/screenshots.mjs").env("ALTHING_LAB_PAGE", page);
    succeeds(node.current_dir(root))
}

/// Builds the page, and replaces the one that every build of the command includes.
pub(crate) fn commit(root: &Path) -> Result<bool> {
    let folder = root.join("crates/cli/lab");
    fs::write(folder.join("lab.html.gz"), gzip(&build(root)?)?)?;
    let mut example = cargo(root, &["run", "--quiet", "--locked", "--package", "althing-lab"]);
    example.args(["--features", "fingerprint", "--example", "fingerprint"]);
    fs::write(folder.join("fingerprint"), bytes_of(&mut example)?)?;
    Ok(true)
}

/// Writes `lab/lab.html` in the target folder, and returns its path.
pub(crate) fn build(root: &Path) -> Result<PathBuf> {
    let tools = install_tools(root).context("cannot install esbuild from npm")?;
    let mut rustup = Command::new("rustup");
    // Without rustup, the build names the missing target.
    let _ = run_quietly(rustup.args(["target", "add", TARGET]).current_dir(root));
    let bundle = |file: &str| {
        let mut esbuild = Command::new(tools.join("esbuild"));
        esbuild.args([file, "--bundle", "--format=esm", "--charset=utf8", "--log-level=warning"]);
        esbuild.arg("--minify");
        text_of(esbuild.current_dir(root.join("web/lab")))
    };
    let mut page = fs::read_to_string(root.join("web/lab/index.html"))?;
    for (name, content) in [
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ("style", bundle("style/page.css")?),
        ("script", bundle("main.js")?),
        ("worker", bundle("engine/worker.js")?),
        ("rules", rules::with_sources(root)?),
        ("module", build_module(root)?),
    ] {
        ensure!(!content.contains("</script"), "the {name} would end its element early");
        page = page.replacen(&format!("{{{{{name}}}}}"), &content, 1);
    }
    let path = target_dir(root).join("lab/lab.html");
    // A new file would make cargo compile the command again, which includes it.
    let is_current = fs::read_to_string(&path).is_ok_and(|old| old == page);
    if !is_current {
        // A test may be reading the page.
        let next = path.with_extension("next");
        fs::write(&next, &page).with_context(|| format!("cannot write {}", next.display()))?;
        fs::rename(next, &path)?;
    }
    let bytes = gzip(&path)?.len();
    println!("{}: {} bytes, {bytes} gzipped", path.display(), page.len());
    Ok(path)
}

/// Returns the module as gzipped Base64. Its planted bugs are the rules that a reader switches off.
fn build_module(root: &Path) -> Result<String> {
    let mut build = cargo(root, &["rustc", "--quiet", "--locked", "--package", "althing-lab"]);
    build.args(["--profile", "lab", "--target", TARGET, "--crate-type", "cdylib"]);
    build.args(["--features", "planted-bugs"]);
    build.env("CARGO_ENCODED_RUSTFLAGS", path_remappings()?.join("\x1f"));
    ensure!(succeeds(&mut build)?, "cannot build the WebAssembly module");
    let module = target_dir(root).join(TARGET).join("lab/althing_lab.wasm");
    Ok(BASE64_STANDARD.encode(gzip(&module)?))
}

/// Returns the flags that keep this machine's folders out of a module, so that every machine builds
/// the same bytes.
fn path_remappings() -> Result<Vec<String>> {
    let home = PathBuf::from(std::env::var_os("CARGO_HOME").context("cargo sets CARGO_HOME")?);
    let registries = home.join("registry/src").read_dir().into_iter().flatten().flatten();
    let mut folders: Vec<_> = registries.map(|it| (it.path(), "crates".to_owned())).collect();
    // With `rust-src` installed, the standard library has local paths too.
    let ask = |flag| text_of(Command::new("rustc").arg(flag));
    let version = ask("-vV")?;
    let commit =
        version.lines().find_map(|it| it.strip_prefix("commit-hash: ")).unwrap_or_default();
    let sources = Path::new(ask("--print=sysroot")?.trim()).join("lib/rustlib/src/rust");
    folders.push((sources, format!("/rustc/{commit}")));
    Ok(folders
        .iter()
        .map(|(from, to)| format!("--remap-path-prefix={}={to}", from.display()))
        .collect())
}

/// Returns the folder of the tools' programs.
pub(crate) fn install_tools(root: &Path) -> Result<PathBuf> {
    let folder = target_dir(root).join("lab/tools");
    from_npm(&folder, &TOOLS)?;
    Ok(folder.join("node_modules/.bin"))
}

fn gzip(file: &Path) -> Result<Vec<u8>> {
    bytes_of(Command::new("gzip").args(["--best", "--no-name", "--stdout"]).arg(file))
}
