//! Reports a command line that cannot be parsed.

use std::error::Error as _;
use std::io::ErrorKind::BrokenPipe;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::meanings;
use crate::commands::jobs;
use crate::failure::{Failure, Kind};
use crate::input;
use crate::output::{Format, is_unprintable, printable, redact_login};

const HINT: &str = "althing --help, or --help after a command";

/// Prints the error, or the help that was requested.
pub(crate) fn report(mut error: clap::Error) -> ExitCode {
    let format = if wants_json() { Format::Json } else { Format::Table };
    let is_help = error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    if let Some(failure) = suggest_by_meaning(&error)
        .or_else(|| redacted_failure(&mut error))
        .or_else(|| suggest_for_run(&error))
        .or_else(|| suggest_dashes(&error))
    {
        failure.report(format);
    } else if error.use_stderr() && format == Format::Json && !is_help {
        Failure::usage(summary(&error)).hint(HINT).report(format);
    } else if error.print().is_err_and(|it| it.kind() != BrokenPipe) && !error.use_stderr() {
        return ExitCode::from(Kind::Other as u8);
    }
    ExitCode::from(if error.use_stderr() { Kind::Usage as u8 } else { 0 })
}

/// Finds the output format without the parser, which has failed.
fn wants_json() -> bool {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut words = words.take_while(|word| word != "--");
    let mut format = input::non_blank_env_variable("ALTHING_OUTPUT");
    while let Some(word) = words.next() {
        match word.strip_prefix("--output").or_else(|| word.strip_prefix("-o")) {
            Some("") => format = words.next(),
            Some(value) => format = Some(value.trim_start_matches('=').to_owned()),
            None => {}
        }
    }
    format.is_some_and(|format| input::normalize(&format) == "json")
}

/// Suggests the command that a word of another tool means.
fn suggest_by_meaning(error: &clap::Error) -> Option<Failure> {
    let usage = error.get(ContextKind::Usage)?.to_string();
    let is_name = |word: &&str| word.starts_with(|letter: char| letter.is_ascii_lowercase());
    let path = Vec::from_iter(usage.split_whitespace().skip(2).take_while(is_name));

    if let Some(flag) = error.get(ContextKind::InvalidArg).map(ToString::to_string)
        && let Some(meant) = meanings::meant_by_flag(&path.join(" "), &flag)
    {
        let failure = Failure::usage(format!("`althing {}` has no `{flag}`", path.join(" ")));
        return Some(failure.hint(format!("did you mean `{meant}`?")));
    }

    let typed = match (error.get(ContextKind::InvalidSubcommand), path.last()) {
        (Some(word), _) if !usage.contains("<NAME>") => word.to_string(),
        // The parser has taken the word for a name, and stumbled over a later one.
        (_, Some(&noun)) if noun != "run" => {
            std::env::args_os().skip_while(|word| word != noun).nth(1)?.into_string().ok()?
        }
        _ => return None,
    };

    let command = meanings::meant(&path.join(" "), &typed)?;
    let line = [&path[..], &[&typed]].concat().join(" ");
    let failure = Failure::usage(format!("there is no command `{line}`"));
    Some(failure.hint(format!("did you mean `{command}`?")))
}

/// Says what to write if the user gave `althing run` the words of GNU parallel.
fn suggest_for_run(error: &clap::Error) -> Option<Failure> {
    let is_run = error.get(ContextKind::Usage)?.to_string().split(' ').nth(2) == Some("run");
    let typed = error.get(ContextKind::InvalidArg)?.to_string();
    let similar = error.get(ContextKind::SuggestedArg).map(ToString::to_string);
    let failure = Failure::usage(format!("`althing run` does not accept `{typed}` there"));
    let is_unknown = is_run && error.kind() == ErrorKind::UnknownArgument;
    is_unknown.then(|| failure.hint(jobs::advice_for(&typed, similar)))
}

/// Says where the program goes, if it stands right after the name as in `flock`.
fn suggest_dashes(error: &clap::Error) -> Option<Failure> {
    let usage = error.get(ContextKind::Usage)?.to_string();
    let word =
        error.get(ContextKind::InvalidArg).or_else(|| error.get(ContextKind::InvalidSubcommand))?;
    let word = word.to_string();
    let is_surplus =
        matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand);
    let usage = usage.lines().next()?.trim_start_matches("Usage: ");
    (is_surplus && usage.contains("-- <COMMAND>") && !word.starts_with('-')).then(|| {
        Failure::usage(format!("unexpected argument `{word}`"))
            .hint(format!("a command follows `--`: {usage}"))
    })
}

/// Returns a replacement if the error quotes a secret or an unprintable character.
fn redacted_failure(error: &mut clap::Error) -> Option<Failure> {
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let (kind, typed, redacted) = error.context().find_map(|(kind, value)| {
        let ContextValue::String(typed) = value else { return None };
        // The extra word in `user add NAME WORD` is probably the password.
        let is_password = error.kind() == ErrorKind::UnknownArgument
            && usage.contains(" user ")
            && !typed.starts_with('-');
        let redacted = if is_password { "***".to_owned() } else { redact_login(typed) };
        (redacted != *typed || typed.contains(is_unprintable))
            .then(|| (kind, typed.clone(), redacted))
    })?;
    let shown = printable(redacted.as_bytes());
    let failure = match (error.source(), error.get(ContextKind::InvalidArg)) {
        (Some(cause), Some(option)) => {
            let failure = Failure::usage(format!("invalid value '{shown}' for '{option}'"));
            // The cause may quote any part of the value.
            let secret = "this option takes no password or key";
            if redacted == typed { failure.cause(cause) } else { failure.cause(secret) }
        }
        _ => {
            error.insert(kind, ContextValue::String(shown));
            Failure::usage(summary(error))
        }
    };
    Some(failure.hint(HINT))
}

/// The first paragraph of the error as one line, without tips and usage.
fn summary(error: &clap::Error) -> String {
    let text = error.to_string();
    let lines = text.lines().map(str::trim).take_while(|line| !line.is_empty());
    lines.collect::<Vec<_>>().join(" ").trim_start_matches("error: ").to_owned()
}
