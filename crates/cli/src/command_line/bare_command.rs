//! Reads `althing run gzip -k {} ::: *.log`, in which no `--` marks the start of the command.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, value_parser};

use super::Arguments;

/// The number of words among which the command can start.
const WORDS_MAX: usize = 200;

/// Returns the line with `--` before its command.
///
/// A line that has a `--` stays as it is: a mistyped option must not make a name a program.
pub(super) fn with_dashes(words: &[OsString]) -> Option<Vec<OsString>> {
    let has = |wanted: &str| words.iter().any(|word| word == wanted);
    if has("--") || !has("run") {
        return None;
    }

    let mut grammar = Arguments::command().ignore_errors(true).mut_subcommand("run", |run| {
        run.mut_arg("name", |name| name.value_parser(value_parser!(OsString)))
    });
    let is_first_word = |at: &usize| {
        let matches = grammar.try_get_matches_from_mut(&words[..=*at]).ok();
        matches
            .is_some_and(|it| it.subcommand_matches("run").is_some_and(|it| it.contains_id("name")))
    };
    let (options, command) = words.split_at((2..words.len().min(WORDS_MAX)).find(is_first_word)?);
    Some([options, &["--".into()], command].concat())
}

/// Returns whether `error` is the help that the line asks for. In `run du -h {}`, the flag is that
/// of the command.
pub(super) fn wants_help(words: &[OsString], error: &clap::Error) -> bool {
    error.kind() == ErrorKind::DisplayHelp
        && words.last().is_some_and(|word| word == "-h" || word == "--help")
}
