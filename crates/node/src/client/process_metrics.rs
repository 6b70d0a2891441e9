//! The `process_*` metrics that Prometheus client libraries export, read from Linux's `/proc`.

use std::fmt;
use std::fs;

use super::scrape::MetricWriter;

/// The unit of times in `/proc`. Linux fixes it, whatever the kernel's own tick rate is.
const TICKS_PER_SECOND: f64 = 100.0;

/// Writes the metrics of this process. A value that cannot be read is omitted.
pub(super) fn write(page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let (status, limits) = (read("/proc/self/status"), read("/proc/self/limits"));
    let gauges = [
        (
            "process_resident_memory_bytes",
            "Resident memory of the process in bytes.",
            number_after(&status, "VmRSS:").map(|kibibytes| kibibytes << 10),
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory of the process in bytes.",
            number_after(&status, "VmSize:").map(|kibibytes| kibibytes << 10),
        ),
        ("process_open_fds", "Number of open file descriptors.", count_open_files()),
        (
            "process_max_fds",
            "Maximum number of open file descriptors.",
            number_after(&limits, "Max open files"),
        ),
    ];
    for (name, help, value) in gauges {
        value.map_or(Ok(()), |value| page.gauge(name, help, value))?;
    }
    let Some(times) = Times::parse(&read("/proc/self/stat")) else { return Ok(()) };
    page.counter("process_cpu_seconds", "User and system CPU time in seconds.", times.cpu_seconds)?;
    let Some(boot) = number_after(&read("/proc/stat"), "btime") else { return Ok(()) };
    page.gauge(
        "process_start_time_seconds",
        "Start of the process in Unix seconds.",
        boot as f64 + times.start_after_boot_seconds,
    )
}

/// Returns the first number in the line that starts with `name`.
fn number_after(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

fn count_open_files() -> Option<u64> {
    const FOLDER: &str = "/proc/self/fd";
    // Since Linux 6.2 the size is the count, which saves listing thousands of sockets.
    match fs::metadata(FOLDER).ok()?.len() {
        0 => Some(fs::read_dir(FOLDER).ok()?.count() as u64),
        count => Some(count),
    }
}

#[derive(Debug, PartialEq)]
struct Times {
    cpu_seconds: f64,
    start_after_boot_seconds: f64,
}

impl Times {
    /// Parses `/proc/self/stat`. The field numbers are those of proc_pid_stat(5).
    fn parse(stat: &str) -> Option<Self> {
        // Field 2 is the program's name in parentheses. It may contain spaces and parentheses.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
        Some(Self {
            cpu_seconds: (ticks(14)? + ticks(15)?) / TICKS_PER_SECOND,
            start_after_boot_seconds: ticks(22)? / TICKS_PER_SECOND,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_found_whatever_the_name_of_the_program() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194304 90 0 0 0 125 25 3 4 20 0 5 0 6050 8192 2\n";
        let expected = Times { cpu_seconds: 1.5, start_after_boot_seconds: 60.5 };
        assert_eq!(Times::parse(stat), Some(expected));
        assert_eq!(Times::parse(""), None);
    }
}
