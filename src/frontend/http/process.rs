//! The standard Prometheus `process_*` metrics.

use std::fs;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// The name, help text and value of each available metric.
pub fn metrics() -> Vec<(&'static str, &'static str, f64)> {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    let mut metrics = vec![(
        "process_cpu_seconds_total",
        "User and system CPU time.",
        used.tv_sec as f64 + used.tv_nsec as f64 / 1e9,
    )];

    // Metrics from /proc are omitted on systems other than Linux.
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_ascii_whitespace().next()?.parse::<f64>().ok()
    };
    if let Some(kib) = field("VmRSS:") {
        let help = "Resident memory size.";
        metrics.push(("process_resident_memory_bytes", help, kib * 1024.0));
    }
    if let Some(threads) = field("Threads:") {
        metrics.push(("process_threads", "Threads of this process.", threads));
    }

    if let Ok(files) = fs::read_dir("/proc/self/fd") {
        // One descriptor is this directory listing.
        let open = files.count().saturating_sub(1);
        let help = "Open file descriptors.";
        metrics.push(("process_open_fds", help, open as f64));
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        let help = "File descriptor limit.";
        metrics.push(("process_max_fds", help, limit as f64));
    }
    metrics
}
