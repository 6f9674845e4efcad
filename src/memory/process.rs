//! Finds out how much memory this process may use, and how much it uses.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::process::{Resource, getrlimit};

/// The smallest of the machine's RAM, the limits of this process's cgroups and three quarters of
/// its resource limits, in bytes. `None` if none is known.
pub fn memory_limit() -> Option<u64> {
    let limits = [memory_within_rlimits(), ram(), of_cgroups(Path::new("/"))];
    limits.into_iter().flatten().min()
}

/// The memory that this process could take in addition, beside the others on its machine and in its
/// cgroups. `None` if that is unknown.
#[cfg(feature = "cli")]
pub(crate) fn free_bytes() -> Option<u64> {
    let available = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let available = field(&available, "MemAvailable:").map(|kib| kib << 10);
    let in_cgroups = cgroups(Path::new("/")).into_iter().map(|(group, limit)| {
        let usage = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
        limit.saturating_sub(field(&usage, "anon").or(field(&usage, "total_rss")).unwrap_or(0))
    });
    let own = resident_bytes().unwrap_or(0);
    let in_rlimits = memory_within_rlimits().map(|limit| limit.saturating_sub(own));
    in_cgroups.chain(available).chain(in_rlimits).min()
}

/// The number after the word `name`.
#[cfg(feature = "cli")]
fn field(text: &str, name: &str) -> Option<u64> {
    text.split_whitespace().skip_while(|word| *word != name).nth(1)?.parse().ok()
}

/// The memory that this process can use under its limits on data and address space.
pub(crate) fn memory_within_rlimits() -> Option<u64> {
    let rlimits = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    // These count address space that is never touched, such as most of each thread's stack.
    rlimits.into_iter().flatten().min().map(|limit| limit / 4 * 3)
}

/// The resident bytes of this process, without mapped files, whose pages the kernel can drop.
/// `None` on systems other than Linux.
pub(crate) fn resident_bytes() -> Option<u64> {
    // Opening the file takes longer than reading it, and `INFO` reads it on the event loop.
    static STATM: OnceLock<File> = OnceLock::new();
    if STATM.get().is_none() {
        let _ = STATM.set(File::open("/proc/self/statm").ok()?);
    }
    let mut buffer = [0; 160];
    let len = STATM.get()?.read_at(&mut buffer, 0).ok()?;
    let text = str::from_utf8(&buffer[..len]).ok()?;
    let pages = |field| text.split(' ').nth(field)?.parse::<u64>().ok();
    Some(pages(1)?.saturating_sub(pages(2)?) * rustix::param::page_size() as u64)
}

/// Not from `/proc/meminfo`, which the systemd unit hides.
#[cfg(target_os = "linux")]
fn ram() -> Option<u64> {
    let info = rustix::system::sysinfo();
    u64::try_from(u128::from(info.totalram) * u128::from(info.mem_unit)).ok()
}

#[cfg(not(target_os = "linux"))]
fn ram() -> Option<u64> {
    None
}

fn of_cgroups(root: &Path) -> Option<u64> {
    cgroups(root).into_iter().map(|(_, limit)| limit).min()
}

/// The directories and the limits of the cgroups that limit this process.
fn cgroups(root: &Path) -> Vec<(PathBuf, u64)> {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();

    let mut limits = Vec::new();
    for line in read(&root.join("proc/self/cgroup")).lines() {
        let (mount, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };

        // A parent's limit applies too. In a container, the own group may be mounted as the root.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let group = root.join(mount).join(group);
            let limit = read(&group.join(file)).trim().parse();
            limits.extend(limit.map(|limit| (group, limit)));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn the_resident_memory_includes_what_this_process_has_written() {
        // A later read of the open file must be up to date.
        resident_bytes().unwrap();
        let written = std::hint::black_box(vec![1_u8; 32 << 20]);
        assert!(resident_bytes().unwrap() > written.len() as u64);
    }

    #[test]
    fn the_smallest_limit_of_all_enclosing_cgroups_counts() {
        let root = tempfile::tempdir().unwrap();
        let limit_after = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            of_cgroups(root.path())
        };
        let groups = "4:memory:/docker/1\n0::/system.slice/raftkv.service\n";
        assert_eq!(limit_after("proc/self/cgroup", groups), None);
        let own = "sys/fs/cgroup/system.slice/raftkv.service/memory.max";
        assert_eq!(limit_after(own, "max\n"), None);
        assert_eq!(limit_after(own, "7000\n"), Some(7000));
        let parent = "sys/fs/cgroup/system.slice/memory.max";
        assert_eq!(limit_after(parent, "6000\n"), Some(6000));
        let version_1 = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit_after(version_1, "5000\n"), Some(5000));
    }
}
