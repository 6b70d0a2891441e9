//! The top-level help: command groups, environment variables and exit codes.

use clap::{Command, CommandFactory as _};

use super::{Arguments, verbs};

/// The top-level commands under their headings, most common first.
pub(crate) const COMMAND_GROUPS: [(&str, &[&str]); 9] = [
    ("Coordinate services", &["lock", "elect", "kv", "txn"]),
    ("Spread work", &["run", "work", "job", "queue", "task", "cron", "outbox", "worker"]),
    ("Engines", &["engine", "doctor", "console", "schema"]),
    ("Peer to peer", &["share", "fetch", "gossip"]),
    ("Run a server", &["dev", "serve", "etcd"]),
    ("Keys of a cluster", &["watch", "lease", "compact"]),
    ("Cluster administration", &["status", "health", "member", "snapshot", "import", "alarm"]),
    ("Security", &["auth", "user", "role", "certificate"]),
    ("Tools", &["ring", "sim", "lab", "version", "completions", "manual"]),
];

/// The environment variables that replace global options.
pub(crate) const ENVIRONMENT_HELP: &str = "\
Without --engine and --endpoints, the store is that of ALTHING_ENGINE, else ALTHING_ENDPOINTS,
else the default of `althing engine use`. Keep a URL with a password out of --engine: other users
can read command lines. The engines are sqlite, postgres, mysql, redis and etcd; also zookeeper
for locks and keys, and amqp, nats and kafka for queues.
ALTHING_USER, ALTHING_PASSWORD, ALTHING_CACERT, ALTHING_CERT and ALTHING_KEY apply if the option
is not given. For endpoints, each variable falls back to the ETCDCTL_ one of the same name.
ALTHING_OUTPUT and ALTHING_TIMEOUT set --output and --timeout. An https:// endpoint uses TLS, and
trusts the system's CAs unless --cacert is given.";

/// Every exit code and its meaning.
pub(crate) const EXIT_CODES: [(&str, &str); 14] = [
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
pub(crate) const CHILD_EXIT_CODE_HELP: &str =
    "Otherwise, lock and elect exit with the exit code of their command.";

/// Returns the command-line definition with the top-level help attached.
///
/// clap cannot group subcommands, so the list is written into the help template.
pub(crate) fn root_command() -> Command {
    let grammar = verbs::add(Arguments::command());
    let header = grammar.get_styles().get_header();
    let literal = grammar.get_styles().get_literal();
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in COMMAND_GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| grammar.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            template += &format!("  {literal}{name:<12}{literal:#} {about}\n");
        }
    }
    template += &format!("\n{header}Global options:{header:#}\n{{options}}{{after-help}}");

    let environment = ENVIRONMENT_HELP.replace('\n', "\n  ");
    let codes = EXIT_CODES.map(|(code, meaning)| format!("  {code:<9} {meaning}\n")).concat();
    let after_help = format!(
        "{header}Environment:{header:#}\n  {environment}\n\n\
         {header}Exit codes:{header:#}\n{codes}  {CHILD_EXIT_CODE_HELP}"
    );
    grammar.help_template(template).after_help(after_help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let grammar = Arguments::command();
        let visible = grammar.get_subcommands().filter(|command| !command.is_hide_set());
        let mut defined: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped = COMMAND_GROUPS.map(|(_, names)| names).concat();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn the_top_level_help_has_groups_options_and_exit_codes() {
        let help = root_command().render_help().to_string();
        for expected in ["Run a server:\n  dev ", "--endpoints", "--version", "permission denied"] {
            assert!(help.contains(expected), "{expected}: {help}");
        }
    }

    #[test]
    fn the_help_of_run_starts_with_fifteen_options() {
        let help = root_command().try_get_matches_from(["althing", "run", "--help"]);
        let help = help.expect_err("clap returns the help as an error").to_string();
        let first = help.split("\n\n").find(|section| section.contains(" --slots "));
        let first = first.expect("a section has it");

        let options = first.lines().filter(|line| line.trim_start().starts_with('-'));
        assert_eq!(options.filter(|line| !line.contains("--help")).count(), 15, "{help}");
        assert!(help.find(first) < help.find("--detach"), "{help}");
    }

    #[test]
    fn each_global_option_takes_one_line_of_a_subcommands_help() {
        let count = root_command().get_arguments().filter(|it| it.is_global_set()).count();
        let help = root_command().try_get_matches_from(["althing", "kv", "get", "--help"]);
        let help = help.expect_err("clap returns the help as an error").to_string();
        let (_, section) = help.split_once("Global options:\n").expect("the heading exists");
        assert_eq!(section.lines().take_while(|line| !line.is_empty()).count(), count, "{help}");
    }
}
