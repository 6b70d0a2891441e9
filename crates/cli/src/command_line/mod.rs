//! Parses the command line, including names that begin with `-`.

mod arguments;
mod help;
#[cfg(test)]
mod page;
pub(crate) mod usage;

use std::ffi::OsString;

use clap::FromArgMatches as _;

pub(crate) use self::arguments::{Arguments, Command};
pub(crate) use self::help::root_command;

/// Parses the arguments of this process.
pub(crate) fn parse() -> Result<Arguments, clap::Error> {
    let words: Vec<OsString> = std::env::args_os().collect();
    parse_with(allow_negative_names(root_command()), &words)
        .or_else(|error| parse_names_after_dashes(&words).ok_or(error))
}

fn parse_with(grammar: clap::Command, words: &[OsString]) -> Result<Arguments, clap::Error> {
    Arguments::from_arg_matches(&grammar.try_get_matches_from(words)?)
}

/// Accepts negative numbers as positional arguments, unless the command has a flag such as `-0`.
fn allow_negative_names(grammar: clap::Command) -> clap::Command {
    if grammar.get_arguments().filter_map(clap::Arg::get_short).any(|it| it.is_ascii_digit()) {
        return grammar;
    }
    grammar
        .mut_args(|it| if it.is_positional() { it.allow_negative_numbers(true) } else { it })
        .mut_subcommands(allow_negative_names)
}

/// Parses `lock -- NAME [-- COMMAND]`, and the same form of `elect` and `watch`. Their usual
/// grammar reads everything after the first `--` as the command.
fn parse_names_after_dashes(words: &[OsString]) -> Option<Arguments> {
    let mut dashes = (0..words.len()).filter(|at| words[*at] == "--");
    let (head, tail) = match (dashes.next()?, dashes.next()) {
        (_, Some(second)) => (&words[..second], &words[second + 1..]),
        (first, None) if words.get(first + 1)?.as_encoded_bytes().starts_with(b"-") => {
            (words, &[][..])
        }
        // `lock -- COMMAND` lacks a name. It must not hold a lock named after the command.
        _ => return None,
    };
    let grammar = allow_negative_names(root_command())
        .mut_subcommands(|command| command.mut_args(|argument| argument.last(false)));
    let mut arguments = parse_with(grammar, head).ok()?;
    let command = match &mut arguments.command {
        Command::Lock(lock) => &mut lock.command,
        Command::Elect(elect) => &mut elect.command,
        Command::Watch(watch) => &mut watch.command,
        _ => return None,
    };
    let surplus = std::mem::replace(command, tail.to_vec());
    surplus.is_empty().then_some(arguments)
}
