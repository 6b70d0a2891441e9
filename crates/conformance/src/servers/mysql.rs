//! Starts MariaDB from Debian's package.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use super::{account_ids_if_root, tool};
use crate::{Deployment, Node, free_port};

/// Starts one server with an empty database. Returns `None` if MariaDB is not installed.
pub fn mysql() -> Option<Deployment> {
    mysql_with(&[])
}

/// Like [`mysql`], with extra command-line options.
pub fn mysql_with(options: &[&str]) -> Option<Deployment> {
    mysql_on(&std::env::temp_dir(), options)
}

/// Like [`mysql_with`], with the data in a temporary folder below `parent`.
pub fn mysql_on(parent: &Path, options: &[&str]) -> Option<Deployment> {
    let install = tool("mariadb-install-db", "mariadb-server")?;
    let program = tool("mariadbd", "mariadb-server")?;
    let folder = tempfile::TempDir::new_in(parent).expect("a temporary folder");
    // The server refuses to run as root.
    let account = account_ids_if_root("mysql");
    if let Some((user, group)) = account {
        chown(folder.path(), Some(user), Some(group)).expect("root has permission");
    }
    let command = |program| {
        let mut command = Command::new(program);
        if let Some((user, group)) = account {
            command.uid(user).gid(group);
        }
        let data = folder.path().join("data");
        command.arg("--no-defaults").arg(format!("--datadir={}", data.display()));
        // A starting server deletes other servers' files in a shared tmpdir.
        command.arg(format!("--tmpdir={}", folder.path().display()));
        command
    };
    let made = command(install)
        .args(["--auth-root-authentication-method=normal", "--skip-test-db"])
        .output()
        .expect("mariadb-install-db runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let first = folder.path().join("first.sql");
    std::fs::write(&first, "CREATE DATABASE IF NOT EXISTS app;\n").expect("the file is written");
    let port = free_port();
    let mut server = command(program);
    server
        .arg(format!("--init-file={}", first.display()))
        .arg(format!("--socket={}", folder.path().join("socket").display()))
        .arg(format!("--port={port}"))
        .args(["--bind-address=127.0.0.1", "--skip-name-resolve", "--max-connections=400"])
        .args(["--innodb-buffer-pool-size=32M", "--innodb-log-file-size=16M"])
        .args(options);
    let node = Node::new(folder.path(), "mariadb", format!("127.0.0.1:{port}"), server);
    let url = |addresses: &[String]| format!("mysql://root@{}/app", addresses[0]);
    Some(Deployment::start(folder, vec![node], url))
}
