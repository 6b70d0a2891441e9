//! The example's scenario: stores keys on several servers, kills one, and counts the lost keys.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use super::client::Client;
use super::server::Memcached;

/// Key counts from one run of the scenario.
pub(crate) struct Report {
    /// Number of keys stored on each server, by address.
    pub(crate) stored: BTreeMap<String, usize>,
    /// Address of the killed server.
    pub(crate) killed: String,
    /// Keys still readable after the kill.
    pub(crate) kept: usize,
    /// Keys unreadable after the kill.
    pub(crate) lost: usize,
    /// Lost keys that have a new owner among the remaining servers.
    pub(crate) moved: usize,
    /// Keys that changed owner although their server is still running.
    pub(crate) moved_needlessly: usize,
    /// Keys readable after the lost ones were stored again.
    pub(crate) found_again: usize,
}

/// Starts `servers` memcached processes, stores `keys` keys, and kills one process.
pub(crate) fn run(program: &Path, servers: usize, keys: usize) -> Result<Report, Box<dyn Error>> {
    let mut servers =
        (0..servers).map(|_| Memcached::start(program)).collect::<Result<Vec<_>, _>>()?;
    let mut addresses: Vec<String> =
        servers.iter().map(|server| server.address().to_owned()).collect();
    let keys: Vec<String> = (0..keys).map(|number| format!("user:{number}")).collect();

    let mut client = Client::new(&addresses)?;
    let mut stored = BTreeMap::new();
    for key in &keys {
        client.set(key, value(key).as_bytes())?;
        *stored.entry(client.owner(key).to_owned()).or_insert(0) += 1;
    }

    servers[1].kill()?;
    let killed = addresses.remove(1);
    let mut left = Client::new(&addresses)?;
    let mut report =
        Report { stored, killed, kept: 0, lost: 0, moved: 0, moved_needlessly: 0, found_again: 0 };
    for key in &keys {
        let is_kept = client.get(key).is_ok_and(|read| is_value(read, key));
        let is_moved = client.owner(key) != left.owner(key);
        report.kept += usize::from(is_kept);
        report.lost += usize::from(!is_kept);
        report.moved += usize::from(is_moved && !is_kept);
        report.moved_needlessly += usize::from(is_moved && is_kept);
        if !is_kept {
            left.set(key, value(key).as_bytes())?;
        }
    }
    for key in &keys {
        report.found_again += usize::from(is_value(left.get(key)?, key));
    }
    Ok(report)
}

fn value(key: &str) -> String {
    format!("the value of {key}")
}

fn is_value(read: Option<Vec<u8>>, key: &str) -> bool {
    read.is_some_and(|read| read == value(key).as_bytes())
}
