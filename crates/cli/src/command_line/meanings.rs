//! What a person means by a word that is no command here: `kv set`, `queue push`, `schedule`.

use clap::Subcommand as _;

use super::{Command, ServerCommand, root_command};
use crate::output::warn;

/// After a noun, the words that mean another command. The empty noun is `althing` itself.
const OTHER_COMMANDS: &[(&str, &str, &str)] = &[
    ("", "put set", "kv put"),
    ("", "get", "kv get"),
    ("", "del delete", "kv delete"),
    ("", "key keys", "kv"),
    ("", "watch", "kv watch"),
    ("", "locks", "lock list"),
    ("", "jobs", "job"),
    ("", "workers", "worker"),
    ("", "compaction", "server compact"),
    ("", "endpoint cluster", "server status"),
    ("", "move-leader", "server member move-leader"),
    ("", "backup", "server snapshot save"),
    ("", "restore", "server snapshot restore"),
    ("", "schedule schedules scheduler crontab beat timer", "cron"),
    ("", "saga sagas transaction transactions tcc tx", "txn"),
    ("", "election leader campaign", "elect"),
    ("", "mutex flock", "lock"),
    ("", "unlock", "lock show NAME"),
    ("", "semaphore sem", "lock NAME --permits COUNT -- COMMAND"),
    ("", "parallel xargs map exec submit", "run"),
    ("", "send push enqueue publish", "queue send"),
    ("", "receive pop dequeue consume", "queue receive"),
    ("", "ui dashboard web", "console"),
    ("", "check diagnose", "doctor"),
    ("", "config context store", "engine"),
    ("", "migrate", "schema"),
    ("", "logs", "job results"),
    ("", "man", "manual"),
    ("lock", "acquire take", "lock NAME -- COMMAND"),
    ("lock", "release unlock delete rm", "lock show NAME"),
    ("elect", "show status get info", "elect NAME --leader"),
    ("elect", "resign", "lock show NAME"),
    ("elect", "watch observe", "elect NAME --observe"),
    ("elect", "list ls", "lock list --kind election"),
    ("elect", "campaign", "elect NAME VALUE"),
    ("cron", "add create new", "cron NAME EXPRESSION -- COMMAND"),
    ("share", "fetch get download", "fetch NAME"),
    ("share", "add create", "share NAME PATH"),
    ("share", "show status info stop", "share list"),
    ("fetch", "list ls", "share list"),
    ("run", "list ls", "job list"),
    ("run", "show status info", "job show NAME"),
    ("run", "cancel", "job cancel NAME"),
    ("run", "retry", "job retry NAME"),
    ("work", "list ls status", "worker list"),
    ("work", "stop drain", "worker drain"),
    ("job", "run start submit create add", "run"),
    ("job", "work", "work"),
    ("worker", "run start", "work"),
    ("task", "list ls", "queue peek QUEUE"),
    ("queue", "dead", "queue failed"),
    ("queue", "replay", "queue retry"),
    ("txn", "forget", "txn delete"),
    ("outbox", "status", "outbox list"),
    ("gossip", "members", "gossip list"),
    ("server member", "lead", "server member move-leader"),
    ("server", "watch", "kv watch"),
    ("server", "backup", "server snapshot save"),
    ("server", "restore", "server snapshot restore"),
];

/// After a command, a flag that it lacks, and what to write.
const OTHER_FLAGS: &[(&str, &str, &str)] = &[
    ("cron", "--list", "althing cron list"),
    ("cron", "--delete", "althing cron delete NAME"),
    ("cron", "--tz --timezone", "--zone"),
    ("run", "--keep", "--retention"),
    ("server sim", "--protocol", "--consensus"),
    ("server sim", "--jobs", "--slots"),
    ("server sim", "--storm", "--fault-duration"),
    ("server sim", "--operations", "--request-rate"),
];

/// A verb, and the words for it in other tools. The first verb that a noun has wins.
const SYNONYMS: &[(&str, &str)] = &[
    ("list", "ls ps all"),
    ("put", "set write add create update"),
    ("send", "push put add enqueue publish produce submit"),
    ("receive", "pop get pull dequeue read take"),
    ("get", "read cat"),
    ("show", "get info status describe inspect stats current"),
    ("delete", "rm del remove drop destroy"),
    ("cancel", "kill stop abort revoke"),
    ("drain", "kill stop shutdown"),
    ("pause", "stop disable suspend"),
    ("resume", "start enable unpause"),
    ("retry", "requeue redrive rerun"),
    ("results", "logs log output"),
    ("failed", "dlq errors failures"),
    ("purge", "clear flush empty"),
    ("run", "work worker consume listen"),
    ("watch", "follow tail subscribe"),
    ("trigger", "run"),
    ("submit", "start run create"),
    ("serve", "start run"),
    ("add", "create new"),
    ("grant", "create new"),
    ("save", "backup create"),
    ("use", "switch select default set"),
    ("restart", "start"),
    ("kill", "stop crash"),
];

/// The words that are verbs after any noun.
const COMMON_VERBS: &str = "list ls show get info status delete del remove rm help";

/// Returns the command that `word` means after `noun`, which can have several words.
pub(super) fn meant(noun: &str, word: &str) -> Option<String> {
    if let Some(command) = other_command(noun, word) {
        return Some(format!("althing {command}"));
    }
    if noun.is_empty() && ServerCommand::has_subcommand(word) {
        return Some(format!("althing server {word}"));
    }
    let verbs = verbs_of(noun);
    let has_verb = |verb: &str| !noun.is_empty() && verbs.iter().any(|known| known == verb);
    let (verb, _) = SYNONYMS.iter().find(|(verb, words)| has(words, word) && has_verb(verb))?;
    Some(format!("althing {noun} {verb}"))
}

/// Returns what `flag` means after the words of `command`.
pub(super) fn meant_by_flag(command: &str, flag: &str) -> Option<&'static str> {
    let row = OTHER_FLAGS.iter().find(|(after, flags, _)| *after == command && has(flags, flag));
    row.map(|(.., meant)| *meant)
}

impl Command {
    /// Any word is a valid name, so a line that was meant as a verb cannot be refused.
    pub(crate) fn warn_of_verb_as_name(&self) {
        if let Some(warning) = self.noun_and_name().and_then(|(noun, name)| warning(noun, name)) {
            warn(&warning);
        }
    }

    fn noun_and_name(&self) -> Option<(&'static str, &str)> {
        Some(match self {
            Self::Lock(lock) => ("lock", &lock.name),
            Self::Elect(elect) => ("elect", &elect.name),
            Self::Cron(cron) => ("cron", &cron.name),
            Self::Share(share) => ("share", &share.name),
            Self::Fetch(fetch) => ("fetch", &fetch.name),
            Self::Run(run) => ("run", run.name.as_ref()?),
            _ => return None,
        })
    }
}

fn warning(noun: &str, name: &str) -> Option<String> {
    // Only the second test builds the grammar, which each start of a lock would pay for.
    let is_any_verb = SYNONYMS.iter().any(|(verb, _)| *verb == name);
    let is_own_verb = is_any_verb && verbs_of(noun).iter().any(|verb| verb == name);
    if !is_own_verb && !has(COMMON_VERBS, name) && other_command(noun, name).is_none() {
        return None;
    }
    let advice = match meant(noun, name) {
        Some(command) => format!("did you mean `{command}`?"),
        None => format!("`althing {noun} --help` shows the forms of this command"),
    };
    Some(format!("`{name}` is taken as a name here, not as a verb; {advice}"))
}

fn other_command(noun: &str, word: &str) -> Option<&'static str> {
    let row = OTHER_COMMANDS.iter().find(|(after, words, _)| *after == noun && has(words, word));
    row.map(|(.., command)| *command)
}

fn verbs_of(noun: &str) -> Vec<String> {
    let root = root_command();
    let found = noun.split_whitespace().try_fold(&root, clap::Command::find_subcommand);
    found.into_iter().flat_map(clap::Command::get_subcommands).map(ToString::to_string).collect()
}

fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn each_suggested_command_exists() {
        for (noun, _, command) in OTHER_COMMANDS {
            let options = command.split(" -- ").next().unwrap_or_default().replace("COUNT", "2");
            for line in [format!("althing {options} -h"), format!("althing {noun} -h")] {
                let error = root_command().try_get_matches_from(line.split_whitespace());
                assert_eq!(error.expect_err(&line).kind(), ErrorKind::DisplayHelp, "{line}");
            }
        }
    }

    #[test]
    fn only_a_verb_gets_the_warning() {
        for noun in ["lock", "elect", "cron", "share", "fetch", "run"] {
            assert!(["delete", "list", "show"].iter().all(|verb| warning(noun, verb).is_some()));
            assert_eq!(
                ["backup", "leader", "log"].map(|name| warning(noun, name)),
                [None, None, None]
            );
        }
        assert!(warning("cron", "pause").is_some() && warning("run", "fetch").is_none());
    }
}
