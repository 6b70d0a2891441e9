//! The top-level help: command groups, environment variables and exit codes.

use clap::{Command, CommandFactory as _};

use super::{Arguments, verbs};

/// Commands under their headings, most common first.
type Groups = [(&'static str, &'static [&'static str])];

const COMMAND_GROUPS: &Groups = &[
    ("Spread work", &["run", "work", "job", "queue", "cron", "worker"]),
    ("Coordinate services", &["lock", "elect", "kv", "txn"]),
    ("Operate and learn", &["engine", "doctor", "console", "server", "lab"]),
];

/// The commands that few users need. The help has only their names.
const RARE_COMMANDS: [&str; 9] =
    ["task", "outbox", "schema", "share", "fetch", "gossip", "ring", "completions", "manual"];

const SERVER_GROUPS: &Groups = &[
    ("Run", &["dev", "serve", "etcd", "sim"]),
    ("Operate", &["status", "health", "member", "snapshot", "import", "alarm", "lease", "compact"]),
    ("Secure", &["auth", "user", "role", "certificate"]),
];

/// The environment variables that replace global options.
const ENVIRONMENT_HELP: &str = "\
Without --engine and --endpoints, the store is that of ALTHING_ENGINE, else ALTHING_ENDPOINTS,
else the default of `althing engine use`. `althing engine show` prints it. The engines are sqlite,
postgres, mysql, redis and etcd; also zookeeper for locks and keys, and amqp, nats and kafka for
queues. Keep a URL with a password out of --engine: other users can read command lines.
Each other global option but -q and -v has a variable too, such as ALTHING_CACERT for --cacert,
and ALTHING_PASSWORD has the password.";

/// Every exit code and its meaning.
const EXIT_CODES: [(&str, &str); 14] = [
    ("0", "success"),
    ("1", "other error"),
    ("2", "invalid command line, setting or input"),
    ("3", "not found"),
    ("4", "a comparison in a transaction failed, or an awaited saga is undone"),
    ("5", "server unreachable"),
    ("6", "timeout or lost connection; a write may have happened"),
    ("7", "no leader"),
    ("8", "authentication failed or permission denied"),
    ("9", "lock or leadership lost"),
    ("10", "lock or leadership not acquired in time, or transaction in use or unfinished"),
    ("11", "this node was removed from its cluster, or its data is lost or outdated"),
    ("126, 127", "the command of lock or elect cannot be run, or does not exist"),
    ("128 + N", "ended by signal N"),
];

/// The exception to [`EXIT_CODES`].
const CHILD_EXIT_CODE_HELP: &str =
    "Otherwise, lock and elect exit with the exit code of their command.";

/// Returns the command-line definition with the top-level help attached.
pub(crate) fn root_command() -> Command {
    let grammar = verbs::add(Arguments::command()).mut_subcommand("server", |server| {
        let template = template(&server, SERVER_GROUPS, &[]);
        server.help_template(template)
    });
    let header = grammar.get_styles().get_header();
    let template = template(&grammar, COMMAND_GROUPS, &RARE_COMMANDS);

    let environment = ENVIRONMENT_HELP.replace('\n', "\n  ");
    let codes = EXIT_CODES.map(|(code, meaning)| format!("  {code:<9} {meaning}\n")).concat();
    let after_help = format!(
        "{header}Environment:{header:#}\n  {environment}\n\n\
         {header}Exit codes:{header:#}\n{codes}  {CHILD_EXIT_CODE_HELP}"
    );
    grammar.help_template(template).after_help(after_help)
}

/// clap cannot group subcommands, so their list is written into the template of the help.
fn template(parent: &Command, groups: &Groups, rare: &[&str]) -> String {
    let header = parent.get_styles().get_header();
    let literal = parent.get_styles().get_literal();
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in groups {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| parent.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            template += &format!("  {literal}{name:<12}{literal:#} {about}\n");
        }
    }
    if !rare.is_empty() {
        let names = rare.join(", ");
        template += &format!("\n{header}More, each with --help:{header:#}\n  {names}\n");
    }
    template + &format!("\n{header}Global options:{header:#}\n{{options}}{{after-help}}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = root_command();
        let server = root.find_subcommand("server").expect("it exists");
        for (parent, groups, rare) in
            [(&root, COMMAND_GROUPS, &RARE_COMMANDS[..]), (server, SERVER_GROUPS, &[])]
        {
            let visible = parent.get_subcommands().filter(|command| !command.is_hide_set());
            let mut defined: Vec<_> = visible.map(Command::get_name).collect();
            let grouped = groups.iter().flat_map(|(_, names)| *names).chain(rare);
            let mut grouped = Vec::from_iter(grouped.copied());
            defined.sort_unstable();
            grouped.sort_unstable();
            assert_eq!(grouped, defined);
        }
    }

    /// Returns the help that a line prints in a wide terminal, whichever terminal the tests have.
    fn help_of(line: &str) -> String {
        let help = root_command().term_width(100).try_get_matches_from(line.split(' '));
        help.expect_err("clap returns the help as an error").to_string()
    }

    #[test]
    fn the_top_level_help_has_groups_options_and_exit_codes() {
        let help = root_command().term_width(100).render_help().to_string();
        for expected in ["Spread work:\n  run ", "--endpoints", "--version", "permission denied"] {
            assert!(help.contains(expected), "{expected}: {help}");
        }
    }

    #[test]
    fn the_help_of_run_starts_with_fifteen_options() {
        let help = help_of("althing run --help");
        let first = help.split("\n\n").find(|section| section.contains(" --slots "));
        let first = first.expect("a section has it");

        let options = first.lines().filter(|line| line.trim_start().starts_with('-'));
        assert_eq!(options.filter(|line| !line.contains("--help")).count(), 15, "{help}");
        assert!(help.find(first) < help.find("--detach"), "{help}");
    }

    #[test]
    fn each_global_option_takes_one_line_of_a_subcommands_help() {
        let count = root_command().get_arguments().filter(|it| it.is_global_set()).count();
        let help = help_of("althing kv get --help");
        let (_, section) = help.split_once("Global options:\n").expect("the heading exists");
        assert_eq!(section.lines().take_while(|line| !line.is_empty()).count(), count, "{help}");
    }
}
