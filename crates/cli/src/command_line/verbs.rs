//! The verbs of the commands whose first word can also be a name: `lock list`, but `lock backup`.
//!
//! A line keeps its reading with a name unless nobody would write it for that name. So
//! `lock list -- COMMAND` takes the lock `list`.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, CommandFactory as _, FromArgMatches as _, Subcommand as _};

use super::{Arguments, Command};
use crate::commands::cron::CronVerb;
use crate::commands::locks::LockVerb;
use crate::commands::share::ShareVerb;
use crate::global::GlobalArguments;

/// Adds the verbs to the grammar.
pub(super) fn add(grammar: clap::Command) -> clap::Command {
    let with = |augment: fn(clap::Command) -> clap::Command| {
        move |noun: clap::Command| {
            let verbs = augment(clap::Command::new("verbs"));
            noun.subcommands(verbs.get_subcommands().cloned())
                .subcommand_negates_reqs(true)
                .disable_help_subcommand(true)
        }
    };
    grammar
        .mut_subcommand("lock", with(LockVerb::augment_subcommands))
        .mut_subcommand("cron", with(CronVerb::augment_subcommands))
        .mut_subcommand("share", with(ShareVerb::augment_subcommands))
}

/// Returns whether a line that is valid with a name means a verb.
pub(super) fn is_meant(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some(("lock", of_noun)) => {
            let name = of_noun.get_one::<String>("name");
            // In `lock show -- -name`, the last word is no program.
            let is_name = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
            name.is_some_and(|name| LockVerb::has_subcommand(name))
                && of_noun.get_one("command").is_none_or(is_name)
                && given("lock", of_noun).iter().all(Arg::is_positional)
        }
        _ => false,
    }
}

/// Returns the verb that the line has matched, unless the noun has got arguments of its own.
pub(super) fn read(matches: &ArgMatches) -> Option<Arguments> {
    let (noun, of_noun) = matches.subcommand()?;
    if !given(noun, of_noun).is_empty() {
        return None;
    }
    let command = match noun {
        "lock" => Command::LockVerb(LockVerb::from_arg_matches(of_noun).ok()?),
        "cron" => Command::CronVerb(CronVerb::from_arg_matches(of_noun).ok()?),
        "share" => Command::ShareVerb(ShareVerb::from_arg_matches(of_noun).ok()?),
        _ => return None,
    };
    Some(Arguments { global: GlobalArguments::from_arg_matches(matches).ok()?, command })
}

/// Returns the noun's own arguments that are in the line.
fn given(noun: &str, matches: &ArgMatches) -> Vec<Arg> {
    let is_given = |argument: &&Arg| {
        matches.value_source(argument.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    let grammar = Arguments::command();
    let arguments =
        grammar.find_subcommand(noun).into_iter().flat_map(clap::Command::get_arguments);
    arguments.filter(is_given).cloned().collect()
}
