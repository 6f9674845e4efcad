//! What a node's status says when a write's reply reaches its connection.

use super::*;
use crate::net::ReplyTo;
use crate::node::outcome::Waiter;

/// A state machine whose gauge counts the applied commands, so that a test can see whether a reply
/// arrives before the gauge includes its command. A reply has one KiB for each byte of the command,
/// so that short commands can fill the apply loop's buffer of replies that wait for the gauges.
struct Counter(u64);

impl StateMachine for Counter {
    type Reply = usize;
    type Snapshot = ();
    type Events = ();

    fn identity(&self) -> String {
        "counter".into()
    }

    fn gate(&self) -> Gate {
        Arc::new(|_| Ok(()))
    }

    fn apply(&mut self, _: At, command: &Bytes) -> usize {
        self.0 += 1;
        command.len() << 10
    }

    fn query(&self, _: u64, _: &Bytes) -> usize {
        0
    }

    fn weight(reply: &usize) -> usize {
        *reply
    }

    fn encode_reply(reply: &usize, out: &mut Vec<u8>) {
        out.resize(*reply, 0);
    }

    fn snapshot(&self) {}

    fn events(&self) {}

    fn write_snapshot((): &(), _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }

    fn restore(&self, _: &mut dyn io::Read) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn digest(&self) -> u64 {
        self.0
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        vec![("commands", self.0)]
    }
}

/// Submits the commands together. Returns the published count at the time of each reply.
fn counts_at_replies(commands: &[Bytes]) -> Vec<u64> {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let opened = open(&config(), &disk, &Counter(0)).unwrap();
    let node = launch(config(), Counter(0), opened, Arc::new(Nowhere), None, Box::new(|| {}));
    let node = node.unwrap();
    assert!(node.wait_until(PATIENCE, |raft| raft.applied_index() > 0));

    let (tell, told) = sync_channel(commands.len());
    let ticks = node.shared.timeout_ticks(PATIENCE);
    node.shared.update(|replica| {
        for command in commands {
            let (shared, tell) = (node.shared.clone(), tell.clone());
            let to = ReplyTo::function(move |_, _| _ = tell.send(shared.execution.gauges()[0].1));
            replica.submit(command.clone(), ticks, Waiter::Remote(to)).unwrap();
        }
    });
    commands.iter().map(|_| told.recv_timeout(PATIENCE).unwrap()).collect()
}

#[test]
fn a_write_is_in_the_statistics_before_its_reply_is_queued() {
    let counts = counts_at_replies(&vec![Bytes::from("a"); 20]);
    assert!(counts.iter().zip(1..).all(|(count, own)| *count >= own), "stale gauges: {counts:?}");
}

#[test]
fn large_replies_are_not_held_until_the_end_of_their_batch() {
    assert_eq!(counts_at_replies(&vec![Bytes::from(vec![0; 1024]); 3]), [1, 2, 3]);
}
