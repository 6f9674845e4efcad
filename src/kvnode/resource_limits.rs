//! Adapts to the resource limits of the process, and warns of those at which clients could stop the
//! node.
//!
//! A soft limit is raised where the hard one allows it. The node itself divides the open files,
//! because an embedded node must too. Threads need no minimum: the permanent ones begin at the
//! start, and a request whose thread cannot be created fails alone.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::memory::Plan;
use crate::memory::process::{memory_limit, memory_within_rlimits};

const MIB: u64 = 1 << 20;

/// The lowest safe value of a limit on bytes.
struct Minimum {
    resource: Resource,
    bytes: u64,
    /// The limit's option of `ulimit`, and its setting in a systemd unit.
    option: &'static str,
    setting: &'static str,
    purpose: &'static str,
}

/// Only the main thread has this limit. Unoptimised, the parsing of the options takes half of it.
const STACK: Minimum = Minimum {
    resource: Resource::Stack,
    bytes: MIB,
    option: "-s",
    setting: "LimitSTACK",
    purpose: "to start",
};

/// A failed allocation aborts the process.
const FOR_REQUESTS: &str =
    "for its threads and the largest requests (--memory-limit keeps it small)";

const MINIMUMS: [Minimum; 3] = [
    Minimum {
        resource: Resource::As,
        bytes: 768 * MIB,
        option: "-v",
        setting: "LimitAS",
        purpose: FOR_REQUESTS,
    },
    Minimum {
        resource: Resource::Data,
        bytes: 400 * MIB,
        option: "-d",
        setting: "LimitDATA",
        purpose: FOR_REQUESTS,
    },
    Minimum {
        resource: Resource::Fsize,
        bytes: 64 * MIB,
        option: "-f",
        setting: "LimitFSIZE",
        purpose: "for the largest file of its log",
    },
];

impl Minimum {
    /// Raises a lower soft limit to the minimum, and returns whether it did.
    fn ensure(&self) -> Result<bool, String> {
        let limit = getrlimit(self.resource);
        let Some(bytes) = limit.current.filter(|current| *current < self.bytes) else {
            return Ok(false);
        };
        if set_soft(self.resource, Some(self.bytes)).is_ok() {
            return Ok(true);
        }
        Err(format!(
            "ulimit {option} is {} KiB, and a node needs {needed} {}. Raise it with `ulimit \
             {option} {needed}` in bash, or {}={needed}K in a systemd unit",
            bytes >> 10,
            self.purpose,
            self.setting,
            option = self.option,
            needed = self.bytes >> 10,
        ))
    }
}

fn set_soft(resource: Resource, current: Option<u64>) -> rustix::io::Result<()> {
    let maximum = getrlimit(resource).maximum;
    setrlimit(resource, Rlimit { current, maximum })
}

/// Must precede the parsing of the options, which would overflow a smaller stack.
pub(super) fn ensure_stack() -> Result<(), String> {
    STACK.ensure().map(drop)
}

/// Raises the soft limits that can only make the node fail. Must precede the first thread. Those on
/// memory stay, because they determine the quota.
pub(super) fn raise() {
    // A limit that stays low is reported where it is checked.
    for resource in [Resource::Nofile, Resource::Nproc, Resource::Cpu] {
        let _ = set_soft(resource, getrlimit(resource).maximum);
    }
    // The kernel shortens a write at the limit. A direct write would then be misaligned, and fail
    // with an error that does not count as a full disk.
    let file_size = getrlimit(Resource::Fsize).maximum;
    let _ = set_soft(Resource::Fsize, file_size.map(|bytes| bytes - bytes % 4096));
}

/// Warns of the limits that the node may reach. A low one is no reason to refuse the start, because
/// a small store with small requests stays within it.
pub(super) fn check() {
    for minimum in &MINIMUMS {
        match minimum.ensure() {
            Ok(false) => {}
            Ok(true) => log::warn!(
                "raised ulimit {} to {} KiB, which a node needs {}",
                minimum.option,
                minimum.bytes >> 10,
                minimum.purpose
            ),
            Err(too_low) => log::warn!("{too_low}"),
        }
    }

    if let Some(bytes) = getrlimit(Resource::Fsize).current {
        log::warn!(
            "ulimit -f is {} KiB: a larger snapshot fails as on a full disk, and the log then \
             keeps growing. Remove the limit (LimitFSIZE of systemd), or set a quota well below it",
            bytes >> 10
        );
    }
    if let Some(seconds) = getrlimit(Resource::Cpu).current {
        log::warn!(
            "ulimit -t is {seconds}: the kernel kills this node after that many seconds of CPU \
             time. Remove the limit (LimitCPU of systemd)"
        );
    }
}

/// Returns `--memory-limit` or else the detected memory; `None` is unlimited. The result is capped
/// by `ulimit -d` and `-v`, because an allocation beyond those limits would abort the node.
pub(super) fn memory(configured: Option<u64>) -> Option<u64> {
    let available = memory_limit();
    if let Some(bytes) = available
        && Plan::new(available).enforceable().is_none()
    {
        log::warn!(
            "this process has only {} MiB of memory, which the largest requests can exceed: give \
             its container or machine 512 MiB",
            bytes / MIB
        );
    }

    let wanted = configured.or(available).filter(|bytes| *bytes > 0);
    match memory_within_rlimits() {
        Some(allowed) if wanted.is_none_or(|bytes| bytes > allowed) => {
            log::warn!(
                "--memory-limit is more than ulimit -d or -v allows, so this node uses {} MiB",
                allowed / MIB
            );
            Some(allowed)
        }
        _ => wanted,
    }
}
