//! Runs a server that refuses root under another account.

use std::os::unix::fs::chown;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

pub(super) const MARIADB: Account = Account { name: "mysql", need: "mariadb" };
pub(super) const POSTGRES: Account = Account { name: "postgres", need: "postgres" };

/// The account that a server's package creates. Only root changes to it.
pub(super) struct Account {
    name: &'static str,
    need: &'static str,
}

impl Account {
    /// Returns a temporary folder that the server owns.
    pub(super) fn folder_in(&self, parent: &Path) -> TempDir {
        let folder = TempDir::new_in(parent).expect("a temporary folder");
        if let Some((user, group)) = self.ids_if_root() {
            chown(folder.path(), Some(user), Some(group)).expect("root has permission");
        }
        folder
    }

    /// Returns a command that runs `program` under the account.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        if let Some((user, group)) = self.ids_if_root() {
            command = Command::new("setpriv");
            command.args([format!("--reuid={user}"), format!("--regid={group}")]);
            if std::env::var_os(super::need(self.need).variable()).is_some() {
                // Another version lies in root's target folder, which the account cannot read.
                command.args(["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]);
                command.arg("--securebits=+no_setuid_fixup");
            }
            command.arg("--clear-groups").arg(program);
        }
        command.current_dir("/");
        command
    }

    fn ids_if_root(&self) -> Option<(u32, u32)> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let accounts = std::fs::read_to_string("/etc/passwd").expect("/etc/passwd is readable");
        let find = |name| accounts.lines().find_map(|row| row.strip_prefix(&format!("{name}:x:")));
        // A copy that is not from the system's package has no account.
        let account = find(self.name).or_else(|| find("nobody"));
        let mut numbers = account.expect("the system has the account `nobody`").split(':');
        let mut number = || numbers.next()?.parse().ok();
        Some((number().expect("a user"), number().expect("a group")))
    }
}
