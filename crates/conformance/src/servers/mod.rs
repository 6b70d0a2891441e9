//! The real servers that the engines are tried on: those that Debian has, started on loopback with
//! their data in a temporary folder.

mod cluster;
mod disk;
mod etcd;
mod mysql;
mod postgres;
mod redis;
mod zookeeper;

pub use cluster::althing;
pub use disk::SmallDisk;
pub use etcd::etcd;
pub use mysql::{mysql, mysql_on, mysql_with};
pub use postgres::{
    pgbouncer, postgres, postgres_advisory, postgres_on, postgres_standby, postgres_with,
};
pub use redis::{redis, redis_with, redis_with_tls};
pub use zookeeper::{zookeeper, zookeeper_with};

use std::path::{Path, PathBuf};

/// Where a program is; what is missing is said, and then written where `ALTHING_SKIPPED` says.
pub fn tool(name: &str, package: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .chain(["/usr/sbin".into()])
        .map(|folder| folder.join(name))
        .find(|file| file.is_file());
    if found.is_none() {
        skip(&format!("{name} is not installed (Debian: apt-get install {package})"));
    }
    found
}

/// The user and the group of a server that refuses to run as root; `None` where we are not root.
pub(crate) fn account(name: &str) -> Option<(u32, u32)> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }
    let accounts = std::fs::read_to_string("/etc/passwd").expect("every system has it");
    let account = accounts.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":x:"));
    let mut numbers = account.expect("its package has made it").split(':');
    let mut number = || numbers.next()?.parse().ok();
    Some((number().expect("a user"), number().expect("a group")))
}

/// The name of this test, without what cargo appends to it.
pub(crate) fn program() -> String {
    let program = std::env::args().next().unwrap_or_default();
    let stem = Path::new(&program).file_stem().unwrap_or_default().to_string_lossy();
    stem.rsplit_once('-').map_or(&*stem, |(name, _)| name).to_owned()
}

/// Notes why the suite does not run.
pub(crate) fn skip(why: &str) {
    let line = format!("SKIPPED: conformance of {}: {why}\n", program());
    print!("{line}");
    if let Some(file) = std::env::var_os("ALTHING_SKIPPED") {
        use std::io::Write as _;
        let mut options = std::fs::OpenOptions::new();
        let written =
            options.append(true).open(file).and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("the file for what was skipped");
    }
}
