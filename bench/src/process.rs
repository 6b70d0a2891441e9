//! Reads the CPU time and the memory of processes from `/proc`.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};

/// Linux reports CPU time to user space in hundredths of a second, whatever the kernel's tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the user and system CPU seconds of all threads of the process `pid`.
pub(crate) fn cpu_seconds_of(pid: u32) -> Result<f64> {
    cpu_seconds(&pid.to_string())
}

/// Returns the CPU seconds of this process.
pub(crate) fn own_cpu_seconds() -> Result<f64> {
    cpu_seconds("self")
}

/// Returns the name and the CPU seconds of each thread of the process `pid`, by thread ID.
pub(crate) fn threads_of(pid: u32) -> Result<BTreeMap<String, (String, f64)>> {
    let mut threads = BTreeMap::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let id = entry?.file_name().to_string_lossy().into_owned();
        let name = std::fs::read_to_string(format!("/proc/{pid}/task/{id}/comm"));
        // A thread can exit meanwhile.
        if let (Ok(name), Ok(seconds)) = (name, cpu_seconds(&format!("{pid}/task/{id}"))) {
            threads.insert(id, (name.trim_end().to_owned(), seconds));
        }
    }
    Ok(threads)
}

/// Returns the resident memory of the process `pid` in bytes.
pub(crate) fn resident_bytes_of(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    Ok(kib.context("cannot read the resident memory of a server")? << 10)
}

fn cpu_seconds(process: &str) -> Result<f64> {
    let path = format!("/proc/{process}/stat");
    let stat = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    parse_cpu_seconds(&stat).with_context(|| format!("cannot parse {path}"))
}

/// Adds fields 14 and 15, utime and stime (proc_pid_stat(5)). Field 2 is a name in parentheses that
/// may contain any character, so counting starts after the last `)`.
fn parse_cpu_seconds(stat: &str) -> Option<f64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_time_is_found_behind_any_name() {
        let stat = "42 (a ) (b) S 1 2 3 4 5 6 7 8 9 10 150 50 13 14 15";
        assert_eq!(parse_cpu_seconds(stat), Some(2.0));
        assert_eq!(parse_cpu_seconds("42 (a) S 1 2"), None);
    }
}
