//! Parses the command line, including names that begin with `-`.

mod arguments;
mod bare_command;
#[cfg(test)]
mod grammar_tests;
mod help;
mod meanings;
mod server;
mod unused_flags;
pub(crate) mod usage;
mod verbs;

use std::ffi::OsString;

use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _};

pub(crate) use self::arguments::{Arguments, Command};
pub(crate) use self::help::root_command;
pub(crate) use self::server::ServerCommand;
use crate::commands::jobs;
use crate::commands::kv::KvCommand;

/// Parses the arguments of this process.
pub(crate) fn parse() -> Result<Arguments, clap::Error> {
    parse_words(&Vec::from_iter(std::env::args_os()))
}

/// Reads the line without the [`verbs`] first, and then with them.
fn parse_words(words: &[OsString]) -> Result<Arguments, clap::Error> {
    let matches = allow_negative_names(Arguments::command()).try_get_matches_from(words);
    let named = match matches {
        Ok(matches) if !verbs::is_meant(&matches) => return read(&matches, words),
        Ok(matches) => read(&matches, words),
        Err(error) => Err(error),
    };
    match allow_negative_names(root_command()).try_get_matches_from(words) {
        Ok(matches) => {
            verbs::read(&matches).map_or(named, |verb| Ok(with_one_store(verb, &matches, words)))
        }
        Err(error) if bare_command::wants_help(words, &error) => Err(error),
        Err(error) => match bare_command::with_dashes(words) {
            Some(words) => parse_words(&words),
            None => parse_names_after_dashes(words).ok_or(error),
        },
    }
}

fn read(matches: &ArgMatches, words: &[OsString]) -> Result<Arguments, clap::Error> {
    let mut arguments = Arguments::from_arg_matches(matches)?;
    if matches!(&arguments.command, Command::Run(run) if run.has_filter_as_name())
        && let Some(words) = bare_command::with_dashes(words)
    {
        return parse_words(&words);
    }
    if let Some(run) = matches.subcommand_matches("run") {
        jobs::refuse_dropped_values(run)?;
    }

    arguments.command = match arguments.command {
        Command::Serve(serve) => Command::Server(ServerCommand::Serve(serve)),
        Command::Etcd(etcd) => Command::Server(ServerCommand::Etcd(etcd)),
        command => command,
    };
    Ok(with_one_store(arguments, matches, words))
}

fn with_one_store(mut arguments: Arguments, matches: &ArgMatches, words: &[OsString]) -> Arguments {
    if matches.subcommand_name().is_some_and(|command| overrides_endpoints(command, words)) {
        arguments.global.store.forget_endpoints();
    }
    arguments
}

/// An alias or a wrapper puts `--endpoints` before the command, which can still name another store.
fn overrides_endpoints(command: &str, words: &[OsString]) -> bool {
    let is_command = |word: &OsString| *word == *command;
    let has = |flag| {
        let own =
            words.iter().skip_while(|word| !is_command(word)).take_while(|word| *word != "--");
        own.filter_map(|word| word.to_str()?.split('=').next()).any(|name| name == flag)
    };
    let names_database = match command {
        "txn" => has("--database"),
        "outbox" => has(if has("relay") { "--to" } else { "--from" }),
        _ => false,
    };
    (has("--engine") || names_database) && !has("--endpoints")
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

/// Parses `lock -- NAME [-- COMMAND]`, and the same form of `elect` and `kv watch`. Their usual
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
    let grammar = without_trailing_command(allow_negative_names(Arguments::command()));
    let mut arguments = read(&grammar.try_get_matches_from(head).ok()?, head).ok()?;
    let command = match &mut arguments.command {
        Command::Lock(lock) => &mut lock.command,
        Command::Elect(elect) => &mut elect.command,
        Command::Kv(KvCommand::Watch(watch)) => &mut watch.command,
        _ => return None,
    };
    let surplus = std::mem::replace(command, tail.to_vec());
    surplus.is_empty().then_some(arguments)
}

fn without_trailing_command(grammar: clap::Command) -> clap::Command {
    grammar.mut_args(|argument| argument.last(false)).mut_subcommands(without_trailing_command)
}
