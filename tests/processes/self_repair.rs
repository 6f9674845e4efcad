//! Nodes whose data directory is damaged: one is rebuilt from the others; if two of three are
//! damaged, neither is.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftkv::client::Kind;
use raftkv::raft::NodeId;

use super::data_dirs::contents;
use crate::common::processes::{Cluster, kvnode, text};
use crate::common::subject::{Subject, on_store_and_bank};
use crate::common::wait_for;

/// Where the records of a segment and the pieces of a snapshot begin.
const BLOCK: usize = 4096;

/// A place in a data directory: the start of a file's name, and an offset.
type Place = (String, usize);

/// A cluster of three that has a snapshot everywhere, and a log behind it.
fn used<S: Subject>() -> Cluster {
    let cluster = Cluster::of::<S>(3, &[]);
    put_all(&cluster, 0..30);
    for id in cluster.ids() {
        let output = cluster.run(&["snapshot", &id.to_string()]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
    }
    put_all(&cluster, 30..40);
    cluster
}

fn put_all(cluster: &Cluster, keys: std::ops::Range<u32>) {
    let clerk = cluster.client();
    for key in keys {
        clerk.put(format!("key-{key}"), format!("value {key}")).unwrap();
    }
}

fn assert_all(cluster: &Cluster, keys: u32) {
    let clerk = cluster.client();
    for key in 0..keys {
        let value = clerk.get(format!("key-{key}")).unwrap();
        assert_eq!(value, Some(format!("value {key}").into()));
    }
}

/// Flips a bit of the first file whose name begins so. Returns the file's name.
fn flip(dir: &Path, (prefix, offset): &Place, bit: u8) -> String {
    let names = contents(dir).into_keys();
    let name = names.into_iter().find(|name| name.starts_with(prefix)).unwrap();
    let mut bytes = fs::read(dir.join(&name)).unwrap();
    bytes[*offset] ^= 1 << bit;
    fs::write(dir.join(&name), bytes).unwrap();
    name
}

/// The directories that were set aside, with all that is in them.
fn set_aside(cluster: &Cluster, id: NodeId) -> BTreeMap<PathBuf, BTreeMap<String, Vec<u8>>> {
    let inside = fs::read_dir(cluster.data(id)).unwrap().map(|entry| entry.unwrap().path());
    inside.filter(|path| path.is_dir()).map(|path| (path.clone(), contents(&path))).collect()
}

/// Waits until the members are those of a quiet cluster in which the node votes with the directory
/// that it has.
#[track_caller]
fn votes(cluster: &Cluster, id: NodeId) {
    let inspected = kvnode().arg("inspect").arg(cluster.data(id)).output().unwrap();
    let lines = text(&inspected.stdout).lines();
    let dir = lines.filter_map(|line| line.strip_prefix("folder     ")).next().unwrap();
    wait_for(|| {
        let output = cluster.run(&["-o", "raw", "member", "list"]);
        let listed = text(&output.stdout);
        // While a change of voters is in progress, the former directory is listed, too.
        let is_stable = !listed.contains("becomes=");
        if is_stable && listed.contains(dir) && listed.matches("role=voter").count() == 3 {
            return Ok(());
        }
        Err(format!("{output:?}"))
    });
}

/// Stops a node, damages its directory, and starts it again.
fn damage(cluster: &mut Cluster, id: NodeId, place: &Place, bit: u8) -> String {
    cluster.kill([id]).unwrap();
    let name = flip(&cluster.data(id), place, bit);
    let before = contents(&cluster.data(id));
    let earlier = set_aside(cluster, id);
    cluster.restart([id]).unwrap();
    let mut later = set_aside(cluster, id);
    later.retain(|path, _| !earlier.contains_key(path));
    for (path, kept) in &later {
        let differs = |name: &&String| kept.get(*name) != before.get(*name);
        let names: Vec<_> = before.keys().chain(kept.keys()).filter(differs).collect();
        assert!(names.is_empty(), "{}: {names:?}", path.display());
        let inspected = kvnode().arg("inspect").arg(path).output().unwrap();
        assert_eq!(inspected.status.code(), Some(4), "{inspected:?}");
    }
    assert!(later.len() <= 1);
    match later.is_empty() {
        true => "not noticed".into(),
        false => name,
    }
}

fn a_node_with_one_flipped_bit_rejoins_as_a_voter_and_nothing_is_lost<S: Subject>() {
    let mut cluster = used::<S>();
    let mut keys = 40;
    let certain = ["log-", "identity", "peers"];
    for (file, id) in certain.into_iter().zip([1, 2, 3].into_iter().cycle()) {
        let offset = if file == "log-" { BLOCK + 20 } else { 20 };
        // The others go on meanwhile.
        let place = (file.to_string(), offset);
        let noticed = damage(&mut cluster, id, &place, 3);
        assert!(noticed.starts_with(file), "{file}: {noticed}");
        cluster.node(id).line("is set aside as");
        votes(&cluster, id);
        put_all(&cluster, keys..keys + 5);
        keys += 5;
        // With it alone beside the leader, what was acknowledged is there: it counts.
        let leader = cluster.leader();
        let third = cluster.ids().into_iter().find(|other| *other != id && *other != leader);
        cluster.kill(third).unwrap();
        assert_all(&cluster, keys);
        cluster.restart(third).unwrap();
    }
    let seed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64;
    println!("the seed of the places is {seed}");
    let mut random = seed;
    for _ in 0..5 {
        let mut next = |below: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
            (random >> 33) as usize % below
        };
        let id = 1 + next(3) as NodeId;
        let files: Vec<(String, Vec<u8>)> = contents(&cluster.data(id)).into_iter().collect();
        let (name, bytes) = &files[next(files.len())];
        // A log has much space that was never written.
        let used = bytes.len().min(4 * BLOCK);
        let place = (name.clone(), next(used));
        let noticed = damage(&mut cluster, id, &place, next(8) as u8);
        println!("a bit of {place:?} of node {id}: {noticed}");
        votes(&cluster, id);
        put_all(&cluster, keys..keys + 1);
        keys += 1;
    }
    assert_all(&cluster, keys);
}
on_store_and_bank!(a_node_with_one_flipped_bit_rejoins_as_a_voter_and_nothing_is_lost);

fn two_damaged_nodes_of_three_stay_untouched_and_give_advice<S: Subject>() {
    let mut cluster = used::<S>();
    cluster.kill([1, 2]).unwrap();
    flip(&cluster.data(1), &("log-".to_string(), BLOCK + 20), 1);
    fs::remove_file(cluster.data(2).join("vote")).unwrap();
    let before = [1, 2].map(|id| contents(&cluster.data(id)));
    cluster.launch([1, 2]).unwrap();
    for id in [1, 2] {
        let end = cluster.end(id).unwrap();
        assert_eq!(end.status.code(), Some(4), "{end:#?}");
        let message = end.lines.last().unwrap();
        for part in ["is damaged", "kvnode recover", "It was not set aside: 1 of the others"] {
            assert!(message.contains(part), "{part}: {end:#?}");
        }
        assert!(set_aside(&cluster, id).is_empty());
    }
    let after = [1, 2].map(|id| contents(&cluster.data(id)));
    assert!(after == before, "a directory has changed");
}
on_store_and_bank!(two_damaged_nodes_of_three_stay_untouched_and_give_advice);

/// The write is on the leader and on the damaged node. If that one went on with what is left of its
/// log, it could vote for the third one, which lacks the write.
fn writes_held_only_by_a_damaged_node_and_a_stopped_one_are_not_lost<S: Subject>() {
    let mut cluster = used::<S>();
    let leader = cluster.leader();
    let mut followers = cluster.ids();
    followers.retain(|id| *id != leader);
    let (damaged, laggard) = (followers[0], followers[1]);
    cluster.kill([laggard]).unwrap();
    cluster.client().put("kept", "value").unwrap();
    cluster.kill([leader, damaged]).unwrap();
    flip(&cluster.data(damaged), &("log-".to_string(), BLOCK + 20), 3);

    cluster.restart([laggard]).unwrap();
    cluster.launch([damaged]).unwrap();
    let clerk = cluster.client_over(cluster.clerk_for(Duration::from_secs(12)));
    let lost = clerk.put("lost", "value");
    let error = lost.expect_err("the damaged node has voted");
    assert_eq!(error.kind(), Kind::Unavailable, "{error}");
    let end = cluster.end(damaged).unwrap();
    assert_eq!(end.status.code(), Some(4), "{end:#?}");

    cluster.restart([leader, damaged]).unwrap();
    votes(&cluster, damaged);
    let kept = cluster.client().get("kept").unwrap();
    assert_eq!(kept, Some("value".into()));
}
on_store_and_bank!(writes_held_only_by_a_damaged_node_and_a_stopped_one_are_not_lost);

fn self_repair_is_skipped_if_it_is_disabled_or_the_node_was_removed<S: Subject>() {
    let mut cluster = used::<S>();
    cluster.kill([3]).unwrap();
    flip(&cluster.data(3), &("log-".to_string(), BLOCK + 20), 1);
    let before = contents(&cluster.data(3));
    let end = super::settings::refusal(cluster.command(3).arg("--no-rejoin"));
    assert_eq!(end.status.code(), Some(4), "{end:#?}");
    let message = if S::IS_BANK {
        end.lines.last().unwrap().as_str()
    } else {
        super::settings::message(&end)
    };
    assert!(message.contains("--no-rejoin is given"), "{end:#?}");
    let output = cluster.run(&["member", "remove", "3"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let end = super::settings::refusal(&mut cluster.command(3));
    let message = end.lines.last().unwrap();
    assert_eq!(end.status.code(), Some(4), "{end:#?}");
    assert!(message.contains("node 3 is no longer a member"), "{end:#?}");
    assert!(contents(&cluster.data(3)) == before, "the directory has changed");
    assert!(set_aside(&cluster, 3).is_empty());
}
on_store_and_bank!(self_repair_is_skipped_if_it_is_disabled_or_the_node_was_removed);
