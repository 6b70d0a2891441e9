//! The systems and the machine of a comparison with etcd.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::Servers;
use crate::system::{Name, System};

/// The conditions under which a comparison runs.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) systems: Vec<System>,
    /// The folder below which the servers store their data.
    pub(crate) parent: PathBuf,
    /// The type of that folder's file system.
    pub(crate) file_system: String,
    /// The one-minute load average before the first round.
    pub(crate) load_before: f64,
}

impl Setup {
    /// Finds the servers, and warns about conditions that distort the results.
    pub(crate) fn new(servers: &Servers) -> Result<Self> {
        let names = servers.only.map_or_else(|| vec![Name::Althing, Name::Etcd], |only| vec![only]);
        let systems =
            names.iter().map(|name| System::find(*name, servers)).collect::<Result<_>>()?;
        let parent = servers.data.clone().map_or_else(executable_folder, Ok)?;
        let file_system = file_system_type(&parent);
        if matches!(&*file_system, "tmpfs" | "ramfs") {
            eprintln!("warning: {} is in memory, so fsync costs nothing", parent.display());
        }
        let load_before = load_average().unwrap_or(0.0);
        if load_before > 0.5 {
            eprintln!(
                "warning: the machine is busy (load {load_before}), which distorts the results"
            );
        }
        Ok(Self { systems, parent, file_system, load_before })
    }

    /// Returns every system once per round. The order alternates, so that neither system benefits
    /// from always running first.
    pub(crate) fn alternate(&self, rounds: u32) -> impl Iterator<Item = (u32, &System)> {
        (1..=rounds).flat_map(|round| {
            let mut systems: Vec<_> = self.systems.iter().map(|system| (round, system)).collect();
            if round % 2 == 0 {
                systems.reverse();
            }
            systems
        })
    }
}

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(0, std::num::NonZero::get)
}

fn executable_folder() -> Result<PathBuf> {
    let executable = std::env::current_exe().context("cannot find the path of this program")?;
    Ok(executable.parent().unwrap_or_else(|| Path::new(".")).to_owned())
}

fn load_average() -> Option<f64> {
    std::fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()
}

/// Returns the file system type of `path`, taken from the longest matching mount point.
fn file_system_type(path: &Path) -> String {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((Path::new(fields.next()?), fields.next()?))
    });
    let above = mounts.filter(|(mount, _)| path.starts_with(mount));
    above
        .max_by_key(|(mount, _)| mount.as_os_str().len())
        .map_or_else(|| "unknown".to_owned(), |(_, kind)| kind.to_owned())
}
