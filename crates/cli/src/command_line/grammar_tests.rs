//! Holds the command to the tables of nouns, verbs and flags in `GRAMMAR.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use clap::{Arg, Command};

use super::{parse_words, root_command};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/GRAMMAR.md");

/// Returns the code spans in each cell of each row of the table that starts with `heading`.
fn table(heading: &str) -> Vec<Vec<Vec<String>>> {
    let page = std::fs::read_to_string(PAGE).expect("the page");
    let (_, rest) = page.split_once(heading).expect(heading);
    let spans = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    let lines = rest.lines().skip(2).take_while(|line| line.starts_with('|'));
    let rows = Vec::from_iter(lines.map(|line| line.split('|').skip(1).map(spans).collect()));
    assert!(!rows.is_empty(), "{heading}");
    rows
}

fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

/// Returns each command of the help by its words.
fn commands() -> BTreeMap<String, Command> {
    let mut root = root_command();
    root.build();
    let mut all = BTreeMap::new();
    let mut pending = Vec::from_iter(visible(&root).map(|noun| (noun.to_string(), noun)));
    while let Some((words, command)) = pending.pop() {
        pending.extend(visible(command).map(|verb| (format!("{words} {verb}"), verb)));
        all.insert(words, command.clone());
    }
    all
}

fn parse(line: &str) -> Result<String, clap::Error> {
    let words = Vec::from_iter(format!("althing {line}").split(' ').map(OsString::from));
    Ok(format!("{:?}", parse_words(&words)?))
}

#[test]
fn keywords_ignore_letter_case() {
    let mut refused = Vec::new();
    for (words, command) in commands() {
        for argument in command.get_arguments().filter(|it| it.get_action().takes_values()) {
            let alone = Arg::new("keyword")
                .value_parser(argument.get_value_parser().clone())
                .ignore_case(argument.is_ignore_case_set());

            for keyword in argument.get_possible_values() {
                let keyword = keyword.get_name().to_uppercase();
                let grammar = Command::new("althing").arg(alone.clone());
                if grammar.try_get_matches_from(["althing", &keyword]).is_err() {
                    refused.push(format!("{words}: {keyword}"));
                }
            }
        }
    }
    assert!(refused.is_empty(), "{refused:#?}");
}

#[test]
fn each_noun_has_the_verbs_of_the_table() {
    let commands = commands();
    let mut listed = BTreeSet::new();
    for row in table("| Noun |") {
        let noun = &row[0][0];
        listed.extend(row[1..].iter().flatten().map(|verb| format!("{noun} {verb}")));
        for (cell, usual) in row[1..].iter().zip(["list", "show", "delete"]) {
            let found = commands[noun].find_subcommand(usual).map(Command::to_string);
            assert_eq!(found.as_ref(), cell.first(), "{noun} {usual}");
        }
    }
    assert_eq!(listed, commands.into_keys().filter(|words| words.contains(' ')).collect());
}

#[test]
fn each_flag_of_the_table_is_on_its_commands_and_on_no_other() {
    let usage = |argument: &Arg| argument.to_string().replace(['<', '>'], "");
    let commands = commands();
    for row in table("| Flag | Meaning |") {
        let flag = &row[0][0];
        let (short, long) = flag.split_once(", ").unwrap_or(("", flag));
        let mut found = BTreeSet::new();
        for (words, command) in &commands {
            if let Some(argument) = command.get_arguments().find(|it| usage(it) == long) {
                assert_eq!(argument.get_short(), short.chars().nth(1), "{words} {flag}");
                found.insert(words);
            }
        }
        assert_eq!(found, row[2].iter().collect(), "{flag}");
    }
}

#[test]
fn another_spelling_means_the_same_and_is_in_no_help() {
    let mut commands = commands();
    let help = |command: &mut Command| command.render_long_help().to_string();
    let helps: String = commands.values_mut().map(help).collect();
    assert!(!helps.contains("[alias"));
    for row in table("| Also works |") {
        let other = &row[0][0];
        let preferred = &row[1][0];
        assert_eq!(parse(other).expect(other), parse(preferred).expect(preferred));

        let is_command = |word: &&str| word.starts_with(|letter: char| letter.is_lowercase());
        let path = |line: &str| Vec::from_iter(line.split(' ').take_while(is_command)).join(" ");
        let own_help = help(commands.get_mut(&path(preferred)).expect(preferred));
        let is_in = |text: &str, spelling: &str| {
            [' ', '`', '\n'].iter().any(|end| text.contains(&format!("{spelling}{end}")))
        };
        for flag in
            other.split(' ').filter(|word| word.starts_with('-') && !preferred.contains(word))
        {
            assert!(!is_in(&own_help, flag), "{other}");
        }
        let is_renamed = path(other) != path(preferred);
        assert!(!is_renamed || !is_in(&helps, &format!("althing {}", path(other))), "{other}");
    }
}

#[test]
fn the_commands_of_units_work_without_the_word_server() {
    for line in ["serve --name a", "etcd --name a"] {
        assert_eq!(parse(line).expect(line), parse(&format!("server {line}")).expect(line));
    }
}

#[test]
fn a_name_can_be_spelled_like_a_verb() {
    for (line, reading) in [
        ("lock list", "LockVerb(List"),
        ("lock --engine a list jobs/ -o json", "LockVerb(List"),
        ("lock show list", "LockVerb(Show"),
        ("lock show -- -name", "LockVerb(Show"),
        ("lock list -- true", "Lock("),
        ("lock show -- true", "Lock("),
        ("lock list --lease 10s", "Lock("),
        ("lock --no-wait list", "Lock("),
        ("lock --no-wait show", "Lock("),
        ("lock help", "Lock("),
        ("lock -- list -- true", "Lock("),
        ("cron delete list", "CronVerb(Delete"),
        ("cron delete @daily -- true", "Cron("),
        ("share list", "ShareVerb"),
        ("share list list", "Share("),
    ] {
        let parsed = parse(line).expect(line);
        assert!(parsed.contains(&format!("command: {reading}")), "{line}: {parsed}");
    }
    for line in ["lock show", "lock backup list", "cron report delete other"] {
        assert!(parse(line).is_err(), "{line}");
    }
}

#[test]
fn a_run_needs_neither_a_name_nor_dashes() {
    for (line, meaning) in [
        ("run gzip -k {} ::: a", "run -- gzip -k {} ::: a"),
        ("-o json run -j 2 --header : du -h {}", "-o json run -j 2 --header : -- du -h {}"),
        ("run --ssh rsh -S run run -o x ::: a", "run --ssh rsh -S run -- run -o x ::: a"),
        ("run ./tool", "run -- ./tool"),
        ("run wc -l", "run -- wc -l"),
        ("run --pipe cat", "run --pipe -- cat"),
        ("run --pipe sort -r", "run --pipe -- sort -r"),
        ("run --pipepart -a log head -n 1", "run --pipepart -a log -- head -n 1"),
        ("run ::: ls", "run -- ::: ls"),
    ] {
        assert_eq!(parse(line).expect(line), parse(meaning).expect(meaning));
    }
    for line in ["run make", "run gzip -k -a list", "run zip -- gzip"] {
        assert!(parse(line).expect(line).contains("name: Some("), "{line}");
    }
    for line in ["run zip --tagg -- gzip", "run --tagg gzip {}", "run --detach -- a", "run du -h"] {
        assert!(parse(line).is_err(), "{line}");
    }
}
