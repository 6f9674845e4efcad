//! Backups and verifications while the process nears its memory limit.

use super::*;
use crate::client::tests::rerouting::wait_for;
use crate::machine::Resources;
use crate::node::steps::Shared;
use crate::wire::replica::gauge;

/// So large that the real memory of the tests does not count.
const LIMIT: u64 = 100 << 40;

/// A node, and the percentage of its limit that it reaches while its state is written.
type Growth = (Arc<Shared<Machine>>, u64);

/// Taken by the next write of a state, which cannot capture anything.
static GROWTH: Mutex<Option<Growth>> = Mutex::new(None);
/// Held by the test that uses [`GROWTH`].
static TURN: Mutex<()> = Mutex::new(());

/// Reports the memory before each burst, because every tick replaces it with the real figure.
fn write_while_growing(out: &mut dyn io::Write) -> io::Result<()> {
    let (shared, percent) = GROWTH.lock().take().unwrap();
    let resources = Resources { memory_limit: Some(LIMIT), ..Resources::default() };
    for _ in 0..50 {
        std::thread::park_timeout(Duration::from_micros(100));
        shared.replica().note_resources(Some(resources));
        shared.replica().note_resident(LIMIT / 100 * percent);
        out.write_all(b"state")?;
    }
    Ok(())
}

fn growing_to(percent: u64) -> Handle<Machine> {
    let node = leader(Machine(Box::new(|| {}), write_while_growing), Box::new(|| {}));
    assert!(node.wait_until(PATIENCE, |raft| raft.applied_index() > 0));
    *GROWTH.lock() = Some((node.shared.clone(), percent));
    node
}

#[test]
fn a_backup_gives_up_under_memory_pressure_and_leaves_no_file() {
    let _turn = TURN.lock();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let error = growing_to(83).back_up(&file).expect_err("the backup has kept its copy");
    assert!(error.to_string().contains("needs its remaining memory"), "{error}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    growing_to(82).back_up(&file).unwrap();
    assert!(file.exists());
}

/// The digest of a part of the state would get the node quarantined.
#[test]
fn a_verification_gives_up_under_memory_pressure_and_publishes_no_digest() {
    let _turn = TURN.lock();
    for (percent, verified) in [(82, 1), (83, 0)] {
        let node = growing_to(percent);
        let begin = |index, write: WriteState| {
            node.shared.verification.put((index, write));
            wait_for("the verifier", || GROWTH.lock().is_none().then_some(()));
        };
        begin(1, write_while_growing);
        // The next checkpoint, which fails, begins only after the first has ended.
        *GROWTH.lock() = Some((node.shared.clone(), 0));
        begin(2, |_| {
            *GROWTH.lock() = None;
            Err(io::ErrorKind::Other.into())
        });
        let gauges = node.shared.verification.gauges();
        assert!(
            gauges.contains(&(gauge::VERIFY_INDEX.to_string(), verified)),
            "at {percent} %: {gauges:?}"
        );
    }
}
