//! Checks that today's command accepts every command, flag and value of the released one.

use std::path::{Path, PathBuf};
use std::process::Output;

use althing_testbed::{clean_command, need};
use anyhow::{Context as _, Result, ensure};

use super::help::{ANY_VALUE, Help};
use super::{RELEASE, report};
use crate::command::{cargo, run_quietly, target_dir};
use crate::install::Installer;

/// The spellings that the release accepts, and its help hides.
const UNLISTED: &[(&str, &str)] = &[
    ("althing", "--output=table --output=json --output=raw jobs workers locks"),
    ("althing alarm", "delete"),
    ("althing cron", "--timezone=VALUE --tz=VALUE --list --delete"),
    ("althing elect", "--ttl=VALUE --listen"),
    ("althing gossip", "members"),
    ("althing kv", "show del"),
    ("althing kv delete", "--prev-kv"),
    ("althing kv get", "--rev=VALUE"),
    ("althing kv put", "--prev-kv"),
    ("althing kv txn", "-i --interactive"),
    ("althing lease", "revoke ttl timetolive"),
    ("althing lock", "--ttl=VALUE"),
    ("althing member", "lead remove"),
    ("althing outbox", "status"),
    ("althing outbox schema", "postgresql mariadb"),
    ("althing queue", "dead replay"),
    ("althing queue peek", "--state=waiting"),
    ("althing role", "get"),
    ("althing run", "--xapply --header=: -r --no-run-if-empty --dryrun --max-procs=VALUE"),
    ("althing run", "--halt-on-error=VALUE --tag-string=VALUE --res=VALUE --eta --progress -u"),
    ("althing run", "--lb --linebuffer --ungroup --group --will-cite --no-notice --gnu --plain"),
    ("althing run", "--keep=VALUE --jobs=VALUE -P=VALUE --spreadstdin --pipe-part"),
    ("althing run", "--block-size=VALUE --blocksize=VALUE --retries=VALUE --cpus=VALUE"),
    ("althing run", "--mem=VALUE --slf=VALUE --tf=VALUE --transfer-file=VALUE --bf=VALUE"),
    ("althing run", "--base-file=VALUE -M --controlmaster --filter-hosts"),
    ("althing schema", "postgresql mariadb"),
    ("althing sim", "--storm=VALUE --operations=VALUE --protocol=VALUE --jobs=VALUE"),
    ("althing snapshot", "status"),
    ("althing txn", "forget"),
    ("althing user", "get"),
    ("althing watch", "--rev=VALUE --prev-kv"),
    ("althing work", "--max-procs=VALUE --jobs=VALUE -P=VALUE"),
];
/// This command has its own parser and help.
const ETCD: &str = "althing etcd";

pub(super) fn compare(root: &Path) -> Result<bool> {
    let release = need(&format!("althing-{RELEASE}"));
    Installer::new(root).provide(release).map_err(anyhow::Error::msg)?;
    let target = target_dir(root);
    let released = release.find_in(&target, release.file);
    let released = released.with_context(|| format!("{} lacks `althing`", release.variable()))?;
    run_quietly(&mut cargo(root, &["build", "--quiet", "--locked", "--bin", "althing"]))?;
    Ok(report(&find_breaks(&Program(released), &Program(target.join("debug/althing")))?))
}

fn find_breaks(released: &Program, current: &Program) -> Result<Vec<String>> {
    let mut breaks = Vec::new();
    let mut compared = Vec::new();
    let mut pending = vec!["althing".to_owned()];
    while let Some(command) = pending.pop() {
        let old = released.help(&command)?;
        let new = current.help(&command)?;
        let mut spellings = old.spellings.clone();
        for spelling in unlisted(&command) {
            let is_released = released.accepts(&command, spelling)?;
            ensure!(is_released, "{RELEASE} refuses `{command} {spelling}`; correct `UNLISTED`");
            spellings.insert(spelling.to_owned());
        }
        for spelling in &spellings {
            // What has left the help can live on as a hidden alias.
            if !new.spellings.contains(spelling) && !current.accepts(&command, spelling)? {
                breaks.push(format!("`{command}` no longer accepts `{spelling}`"));
            } else if old.subcommands.contains(spelling) {
                pending.push(format!("{command} {spelling}"));
            }
        }
        let restrictions = new.restrictions_since(&old);
        breaks.extend(restrictions.iter().map(|restriction| format!("`{command}` {restriction}")));
        compared.push(spellings.len());
    }
    ensure!(compared.len() > 1, "the two helps have no command in common");
    println!("{} commands with {} spellings", compared.len(), compared.iter().sum::<usize>());
    Ok(breaks)
}

fn unlisted(command: &str) -> impl Iterator<Item = &'static str> {
    let rows = UNLISTED.iter().filter(move |(name, _)| *name == command);
    rows.flat_map(|(_, spellings)| spellings.split(' '))
}

struct Program(PathBuf);

impl Program {
    fn help(&self, command: &str) -> Result<Help> {
        let output = self.ask(command)?;
        ensure!(output.status.success(), "`{command} -h` fails in {}", self.0.display());
        let text = String::from_utf8(output.stdout)?;
        let help = if command == ETCD { Help::parse_etcd(&text) } else { Help::parse(&text) };
        help.with_context(|| format!("cannot read `{command} -h` of {}", self.0.display()))
    }

    fn accepts(&self, command: &str, spelling: &str) -> Result<bool> {
        // The help proves nothing if it comes before the check of the other words.
        if command == ETCD || self.ask(&format!("{command} --no-such-flag"))?.status.success() {
            return Ok(false);
        }
        let output = self.ask(&format!("{command} {spelling}"))?;
        let is_bad_value = String::from_utf8_lossy(&output.stderr).contains("invalid value");
        Ok(output.status.success() || spelling.ends_with(ANY_VALUE) && is_bad_value)
    }

    /// Ends the line with `-h`, so that the program parses it and does nothing.
    fn ask(&self, line: &str) -> Result<Output> {
        let mut program = clean_command(&self.0);
        program.args(line.split(' ').skip(1)).arg("-h").env("NO_COLOR", "1").env("COLUMNS", "100");
        program.output().with_context(|| format!("cannot start {}", self.0.display()))
    }
}
