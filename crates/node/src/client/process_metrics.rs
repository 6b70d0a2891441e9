//! The `process_*` metrics that Prometheus client libraries export.

use std::fmt;

use super::scrape::MetricWriter;

/// Writes the metrics of this process. A value that cannot be read is omitted.
pub(super) fn write(page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    let usage = althing_os::process::usage();
    let gauges = [
        (
            "process_resident_memory_bytes",
            "Resident memory of the process in bytes.",
            usage.resident_bytes,
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory of the process in bytes.",
            usage.virtual_bytes,
        ),
        ("process_open_fds", "Number of open file descriptors.", usage.open_files),
        ("process_max_fds", "Maximum number of open file descriptors.", usage.open_files_max),
    ];
    for (name, help, value) in gauges {
        value.map_or(Ok(()), |value| page.gauge(name, help, value))?;
    }
    let Some(cpu_seconds) = usage.cpu_seconds else { return Ok(()) };
    page.counter("process_cpu_seconds", "User and system CPU time in seconds.", cpu_seconds)?;
    let Some(start) = usage.start_unix_seconds else { return Ok(()) };
    page.gauge("process_start_time_seconds", "Start of the process in Unix seconds.", start)
}
