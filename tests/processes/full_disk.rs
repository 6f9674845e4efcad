//! A disk that takes no more: the node says so and goes on, and so do writes when there is space.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raftkv::client::{Clerk, Error};
use raftkv::kv::Kv;
use raftkv::raft::NodeId;

use crate::common::processes::{Cluster, text};
use crate::common::subject::{BankMachine, Subject, on_store_and_bank};
use crate::common::{PATIENCE, wait_until};

/// More than the first megabyte that a log is given, less than two.
const LIMIT: &str = "--fsize=1536000:";

/// A limit on the size of files plays the full disk. It comes in the middle of a write of the log,
/// for a log that has only begun has nothing made ready.
fn a_node_without_space_serves_reads_refuses_writes_and_resumes_when_it_has_space<S: Subject>() {
    let cluster = Cluster::of::<S>(1, &[]);
    // A node would raise a limit that it finds at its start.
    let pid = cluster.node(1).pid().to_string();
    let limited = Command::new("prlimit").args(["--pid", &pid, LIMIT]).status();
    assert!(limited.unwrap().success());
    // Two puts wait for this long. The others must not, even if a sync stalls.
    let clerk = cluster.client_over(cluster.clerk_for(Duration::from_secs(8)));
    let value = vec![b'x'; 200_000];
    let acknowledged =
        (0..100).take_while(|number| clerk.put(format!("key-{number}"), &value).is_ok()).count();
    assert!((1..10).contains(&acknowledged), "{acknowledged}");
    let refused = clerk.put("key", "value").unwrap_err();
    assert!(matches!(refused, Error::NoSpace { .. }), "{refused}");
    let said = refused.to_string();
    let words = ["on node 1 there is no space for the log", "log-0", "prlimit"];
    assert!(words.iter().all(|word| said.contains(word)), "{said}");
    let status = cluster.run(&["status"]);
    assert!(text(&status.stdout).contains("no space for the log"), "{status:?}");
    for number in 0..acknowledged {
        let kept = clerk.get(format!("key-{number}")).unwrap();
        assert_eq!(kept.as_deref(), Some(&value[..]), "{number}");
    }

    let raised =
        Command::new("prlimit").args(["--pid", &pid, "--fsize=unlimited:unlimited"]).status();
    assert!(raised.unwrap().success());
    let clerk = cluster.client();
    clerk.put("key", "value").unwrap();
    // The write that waited was never refused, and its outcome was not known.
    let waited = clerk.get(format!("key-{acknowledged}")).unwrap();
    assert_eq!(waited.as_deref(), Some(&value[..]));
}
on_store_and_bank!(a_node_without_space_serves_reads_refuses_writes_and_resumes_when_it_has_space);

/// A file system in memory, where the system lets this program mount one.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(dir: &Path, megabytes: u64) -> Option<Self> {
        let size = format!("size={megabytes}m");
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &size, "raftkv-test"]).arg(dir);
        let status = command.stderr(Stdio::null()).status().ok()?;
        status.success().then(|| Self(dir.to_path_buf()))
    }

    /// Fills it but for a little.
    fn fill(&self) -> PathBuf {
        let path = self.0.join("filler");
        let mut file = File::create(&path).unwrap();
        let zeros = vec![0; 64 << 10];
        while file.write_all(&zeros).is_ok() {}
        let len = file.metadata().unwrap().len();
        file.set_len(len - (300 << 10)).unwrap();
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A process with an open file keeps it mounted; it is unmounted when the last one exits.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn no_space(cluster: &Cluster, clerk: &Clerk, id: NodeId) -> Option<String> {
    let address = cluster.address(id).to_string();
    clerk.status_of(&address).ok()?.disk.no_space
}

#[test]
#[ignore = "needs mount"]
fn a_leader_with_a_full_file_system_is_replaced_without_client_errors() {
    fill_the_leader::<Kv>();
}

#[test]
#[ignore = "needs mount"]
fn an_embedded_leader_with_a_full_file_system_is_replaced() {
    fill_the_leader::<BankMachine>();
}

fn fill_the_leader<S: Subject>() {
    let mut disks = Vec::new();
    let mut cluster = Cluster::prepare::<S>(3);
    for id in 1..=3 {
        std::fs::create_dir_all(cluster.data(id)).unwrap();
        disks.extend(SmallDisk::mount(&cluster.data(id), 100));
    }
    cluster.restart(1..=3).unwrap();
    assert_eq!(disks.len(), 3, "cannot mount a tmpfs: run this test as root");
    let clerk = cluster.client();
    let value = vec![b'v'; 200_000];
    for number in 0..30 {
        clerk.put(format!("first-{number}"), &value).unwrap();
    }
    let full = cluster.leader();
    let filler = disks[full as usize - 1].fill();
    let filled = Instant::now();
    let mut number = 0;
    let mut longest = Duration::ZERO;
    while no_space(&cluster, clerk.clerk(), full).is_none() {
        let asked = Instant::now();
        clerk.put(format!("more-{number}"), &value).unwrap();
        longest = longest.max(asked.elapsed());
        number += 1;
        assert!(filled.elapsed() < PATIENCE, "it had space enough");
    }
    for _ in 0..20 {
        let asked = Instant::now();
        clerk.put(format!("more-{number}"), &value).unwrap();
        longest = longest.max(asked.elapsed());
        number += 1;
    }
    assert_ne!(cluster.leader(), full, "it leads on without space");
    println!("node {full} was full after {number} puts; the slowest put took {longest:?}");
    let reason = no_space(&cluster, clerk.clerk(), full).unwrap();
    assert!(reason.contains("log-0"), "{reason}");

    std::fs::remove_file(filler).unwrap();
    let began = Instant::now();
    wait_until("it does not see that there is space", || {
        no_space(&cluster, clerk.clerk(), full).is_none()
    });
    println!("it had space again after {:?}", began.elapsed());
    for number in 0..30 {
        let kept = clerk.get(format!("first-{number}")).unwrap();
        assert_eq!(kept.as_deref(), Some(&value[..]), "{number}");
    }
}

/// Bytes that do not compress.
fn noise(mut state: u64) -> Vec<u8> {
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((state >> 32) as u32).to_le_bytes()
    };
    (0..64 << 10).flat_map(next).collect()
}

#[test]
#[ignore = "needs mount"]
fn a_store_that_has_filled_its_disk_can_be_restarted_backed_up_and_emptied() {
    let mut disk = None;
    let mut cluster = Cluster::start_as(1, |cluster| {
        std::fs::create_dir_all(cluster.data(1)).unwrap();
        disk = SmallDisk::mount(&cluster.data(1), 200);
    });
    assert!(disk.is_some());
    let clerk = cluster.clerk();
    let put = |number: u64| clerk.put(format!("k{number}"), noise(number));
    let (stored, refusal) = (0..800).find_map(|number| Some((number, put(number).err()?))).unwrap();
    assert!(refusal.is_store_full(), "{refusal}");
    assert!(stored > 120, "only {stored} values of 256 KiB fit");
    assert!(cluster.doctor().contains("only its reserve left"));

    assert!(clerk.delete("k0").unwrap());
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    assert_eq!(clerk.get("k1").unwrap().unwrap(), noise(1));
    cluster.back_up("full");
    assert!(cluster.run(&["delete", "--prefix", "k"]).status.success());
    cluster.await_that("room for writes", || put(0).is_ok());
}

/// One node on a tmpfs. A size of 0 is unlimited.
fn on_tmpfs(megabytes: u64) -> (Cluster, SmallDisk) {
    let mut disk = None;
    let cluster = Cluster::start_as(1, |cluster| {
        std::fs::create_dir_all(cluster.data(1)).unwrap();
        disk = SmallDisk::mount(&cluster.data(1), megabytes);
    });
    (cluster, disk.expect("cannot mount a tmpfs: run as root"))
}

#[test]
#[ignore = "needs mount"]
fn backups_in_a_row_work_on_a_small_full_disk() {
    let (cluster, _disk) = on_tmpfs(32);
    let clerk = cluster.clerk();
    let put = |number: u64| clerk.put(format!("k{number}"), noise(number));
    let refusal = (0..128).find_map(|number| put(number).err()).unwrap();
    assert!(refusal.is_store_full(), "{refusal}");
    for number in 0..3 {
        assert!(clerk.delete(format!("k{number}")).unwrap());
        let file = cluster.dir().join(format!("backup-{number}"));
        let output = cluster.run(&["backup", file.to_str().unwrap()]);
        assert!(output.status.success(), "no backup of a full disk: {output:?}");
    }
}

#[test]
#[ignore = "needs mount"]
fn a_file_system_that_reports_no_size_is_not_full() {
    let (cluster, _disk) = on_tmpfs(0);
    let clerk = cluster.clerk();
    clerk.put("key", "value").unwrap();
    let status = clerk.status_of(&cluster.address(1).to_string()).unwrap();
    assert_eq!(status.disk.free_bytes, None);
}

fn a_backup_comes_from_another_node_if_one_cannot_write_a_snapshot<S: Subject>() {
    let cluster = Cluster::of::<S>(2, &[]);
    cluster.client().put("key", "value").unwrap();
    let follower = 3 - cluster.leader();
    // A directory takes the name of the follower's first unfinished snapshot.
    std::fs::create_dir(cluster.data(follower).join("snapshot-0.new")).unwrap();
    cluster.back_up("backup");
}
on_store_and_bank!(a_backup_comes_from_another_node_if_one_cannot_write_a_snapshot);
