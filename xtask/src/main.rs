//! Project tasks: `cargo xtask check`, `test` and the others of [`USAGE`].
//!
//! `check` runs the static checks: formatting, lints, documentation, crate layering, style rules
//! and dependency policy. `test` installs what the tests need, runs them and lists skipped tests.
//! CI runs both at once, as `test --check`, after `cargo test`.

mod bench;
mod check;
mod command;
mod console;
mod cost;
mod dist;
mod features;
mod install;
mod lab;
mod layering;
mod mutants;
mod notices;
mod picture;
mod platforms;
mod python;
mod site;
mod size;
mod test;
mod tidy;

use std::path::PathBuf;
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask <task>

  check                          format, lints, docs, layering, tidiness, dependency policy
  tidy                           only the layering and the tidiness, in a second
  test [OPTIONS] [FILTER...] [-- ARGS]
                                 run the tests that `cargo test` leaves out, install what they
                                 need, and list what did not run; a FILTER is a part of any
                                 test's name, and ARGS choose the crates as for `cargo test`
                                 --check    also run `check`, while tests wait for servers
                                 --list     only print the names of the chosen tests
                                 --no-skip  a skipped test is a failure (the default under CI)
                                 --soak     all tests, also long ones and other versions of engines
                                 --part K/N only the Kth of N parts
                                 --python   only the tests of the Python package
  features                       lint the smaller builds of the command and the library
  mutants                        plant every bug of the catalogue; each must be found
  bench [ARGS]                   run the benchmarks of the manual, and write their pages
                                 with ARGS, only print the results; --help lists them
  lab [--screenshots|--commit]   build the lab's page, and the pictures of it in docs/, or replace
                                 the committed page for a release
  site                           build the manual as a site, with the APIs and the lab
  console                        take the screenshots of the console, and put some in docs/
  picture                        take the README's picture of `althing run`; needs tmux
  platforms                      lint for macOS, and test the core on emulated Arm Linux
  dist                           build the release archive and the Debian package
  wheel                          build the Python package, with the command in it

examples: cargo xtask test redis::
          cargo xtask test -- --package althing-core
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.first().map(String::as_str) {
        Some("check") if arguments.len() == 1 => check::run(&root()),
        Some("tidy") if arguments.len() == 1 => check::run_tidy(&root()),
        Some("test") if arguments[1..] == ["--help"] => return help(),
        Some("test") => match test::Options::parse(&arguments[1..]) {
            Ok(options) => test::run(&root(), &options),
            Err(message) => return usage_error(&message),
        },
        Some("features") if arguments.len() == 1 => features::lint_each(&root()),
        Some("mutants") if arguments.len() == 1 => mutants::run(&root()),
        Some("bench") => bench::run(&root(), &arguments[1..]),
        Some("lab") if arguments.len() == 1 => lab::run(&root(), false),
        Some("lab") if arguments[1..] == ["--screenshots"] => lab::run(&root(), true),
        Some("lab") if arguments[1..] == ["--commit"] => lab::commit(&root()),
        Some("site") if arguments.len() == 1 => site::run(&root()),
        Some("console") if arguments.len() == 1 => console::screenshots(&root()),
        Some("picture") if arguments.len() == 1 => picture::run(&root()),
        Some("platforms") if arguments.len() == 1 => platforms::run(&root()),
        Some("dist") if arguments.len() == 1 => dist::run(&root()),
        Some("wheel") if arguments.len() == 1 => python::release(&root()),
        Some("help" | "--help" | "-h") => return help(),
        Some(other) => return usage_error(&format!("unknown task `{other}`")),
        None => return usage_error("no task given"),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn help() -> ExitCode {
    print!("{USAGE}");
    ExitCode::SUCCESS
}

fn usage_error(message: &str) -> ExitCode {
    eprintln!("error: {message}\n\n{USAGE}");
    ExitCode::from(2)
}

/// Returns the root of the checkout. The run-time variable takes precedence over the build-time
/// one, because checkouts that share a target folder also share this binary.
fn root() -> PathBuf {
    let built = || env!("CARGO_MANIFEST_DIR").into();
    let here = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(built));
    here.parent().expect("the xtask crate is inside the checkout").to_owned()
}
