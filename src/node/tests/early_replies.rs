//! Which entries are answered while a slow command is applied.

use super::*;
use crate::machine::EarlyReplies;
use crate::node::apply_loop::early;
use crate::testkit::HookedDisk;

/// Answers every command but the slow one early.
struct Eager {
    inner: Machine,
    /// The commands that were offered for an early reply.
    offered: Arc<Mutex<Vec<Bytes>>>,
}

impl StateMachine for Eager {
    type Reply = ();
    type Snapshot = ();
    type Events = ();

    fn is_slow(command: &[u8]) -> bool {
        command == b"slow"
    }

    fn early_replies(&self) -> Option<EarlyReplies<()>> {
        let offered = self.offered.clone();
        Some(Box::new(move |_, command| {
            offered.lock().push(command.clone());
            (!Self::is_slow(command)).then_some(())
        }))
    }

    fn identity(&self) -> String {
        self.inner.identity()
    }

    fn gate(&self) -> Gate {
        self.inner.gate()
    }

    fn apply(&mut self, at: At, command: &Bytes) {
        self.inner.apply(at, command);
    }

    fn query(&self, _: u64, _: &Bytes) {}

    fn encode_reply((): &(), _: &mut Vec<u8>) {}

    fn snapshot(&self) {}

    fn events(&self) {}

    fn write_snapshot((): &(), _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }

    fn restore(&self, _: &mut dyn io::Read) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn digest(&self) -> u64 {
        0
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

#[test]
fn early_replies_see_each_committed_entry_once_and_no_uncommitted_one() {
    let (inner, go, begun, _) = held();
    let offered = Arc::new(Mutex::new(Vec::new()));
    let machine = Eager { inner, offered: offered.clone() };
    let gate = Arc::new(Mutex::new(()));
    let hooked = gate.clone();
    let disk: Arc<dyn Disk> =
        Arc::new(HookedDisk::new(SimDisk::new(1), move |_, _| drop(hooked.lock())));
    let opened = open(&config(), &disk, &machine).unwrap();
    let node = launch(config(), machine, opened, Arc::new(Nowhere), None, Box::new(|| {})).unwrap();
    assert!(node.wait_until(PATIENCE, |raft| raft.applied_index() > 0));
    let submit = |command: &'static str| node.start(Bytes::from(command), PATIENCE).unwrap();

    let slow = submit("slow");
    begun.recv_timeout(PATIENCE).unwrap();
    assert_eq!(submit("committed").wait(PATIENCE), Outcome::Reply(()));
    let hung_disk = gate.lock();
    let uncommitted = submit("uncommitted");
    early::answer(&node.shared);
    let seen = offered.lock().clone();
    drop(hung_disk);
    drop(go);
    assert_eq!(seen, ["slow", "committed"], "the wrong entries are answered early");
    for pending in [slow, uncommitted] {
        assert_eq!(pending.wait(PATIENCE), Outcome::Reply(()));
    }
}
