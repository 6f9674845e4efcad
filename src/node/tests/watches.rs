//! Many watches on one node.

use std::sync::atomic::{AtomicU64, Ordering};

use super::disk::WatchedDisk;
use super::handshakes::Raw;
use super::*;
use crate::machine::{Events, Names};
use crate::raft::Index;
use crate::wire::client::{Answer, Ask, Request, Response};
use crate::wire::handshake::{Caller, Welcome};

/// How many answers were encoded.
static ENCODED: AtomicU64 = AtomicU64::new(0);

/// A machine that remembers when it executed its last command.
struct Bell(Index);

/// The index of the last command, as an event.
struct Rung(Index);

impl Events<Index> for Rung {
    type Question = Index;

    fn read(question: &Bytes) -> Result<Index, String> {
        let bytes = question[..].try_into();
        bytes.map(u64::from_le_bytes).map_err(|_| "no index".into())
    }

    fn names(_: &Index) -> Names {
        Names::One("bell".into())
    }

    fn since(&self, _: Index, tell: &mut dyn FnMut(&[u8])) -> bool {
        tell(b"bell");
        true
    }

    fn answer(&self, after: &Index, _: Option<Index>) -> Option<Index> {
        (self.0 > *after).then_some(self.0)
    }

    fn nothing(&self, _: &Index) -> Index {
        0
    }
}

impl StateMachine for Bell {
    type Reply = Index;
    type Snapshot = Index;
    type Events = Rung;

    fn identity(&self) -> String {
        "bell".into()
    }

    fn gate(&self) -> Gate {
        Arc::new(|_| Ok(()))
    }

    fn apply(&mut self, at: At, _: &Bytes) -> Index {
        self.0 = at.index;
        self.0
    }

    fn query(&self, _: u64, _: &Bytes) -> Index {
        self.0
    }

    fn encode_reply(reply: &Index, out: &mut Vec<u8>) {
        ENCODED.fetch_add(1, Ordering::SeqCst);
        out.extend(reply.to_le_bytes());
    }

    fn snapshot(&self) -> Index {
        self.0
    }

    fn events(&self) -> Rung {
        Rung(self.0)
    }

    fn write_snapshot(last: &Index, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&last.to_le_bytes())
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let mut bytes = [0; 8];
        input.read_exact(&mut bytes)?;
        Ok(Self(u64::from_le_bytes(bytes)))
    }

    fn digest(&self) -> u64 {
        self.0
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

fn wait_for(node: &Handle<Bell>, watches: u64) {
    let deadline = Instant::now() + PATIENCE;
    let count = || node.shared.watches.count();
    while count() != watches {
        assert!(Instant::now() < deadline, "{} questions wait, not {watches}", count());
        // Pauses between polls.
        node.wait_until(Duration::from_millis(5), |_| false);
    }
}

#[test]
fn identical_watches_share_one_answer_and_disconnected_clients_stop_waiting() {
    const CLIENTS: u64 = 10;
    const EACH: u64 = 1000;
    let mut config = Config::new(1, [(1, "127.0.0.1:1".to_string())], "in memory");
    config.listen = Some("127.0.0.1:0".to_string());
    let node = Node::serve(config, Bell(0), &WatchedDisk::new().disk()).unwrap();
    assert!(node.wait_until(PATIENCE, |raft| raft.role() == RoleName::Leader));

    let ask_all = || {
        let clients = (0..CLIENTS).map(|_| {
            let mut client = Raw::open(&node, Caller::Client);
            assert!(matches!(client.receive(), Welcome::Accepted { id: 1, .. }));
            for id in 0..EACH {
                client.send(&Request {
                    id,
                    timeout_ms: 25_000,
                    known: Index::MAX,
                    ask: Ask::Watch(Bytes::copy_from_slice(&0_u64.to_le_bytes())),
                });
            }
            client
        });
        let clients: Vec<Raw> = clients.collect();
        wait_for(&node, CLIENTS * EACH);
        clients
    };
    drop(ask_all());
    wait_for(&node, 0);

    let mut clients = ask_all();
    // A watch is counted before the `watch` thread registers it, and one that is still in the inbox
    // gets an encoding of its own. The refusal of a later watch proves that the inbox was drained.
    let mut last = Raw::open(&node, Caller::Client);
    assert!(matches!(last.receive(), Welcome::Accepted { id: 1, .. }));
    last.send(&Request {
        id: 0,
        timeout_ms: 25_000,
        known: Index::MAX,
        ask: Ask::Watch(Bytes::new()),
    });
    assert_eq!(last.receive::<Response>().answer, Answer::Invalid("no index".into()));
    let rung = node.start("ring", PATIENCE);
    let rung = rung.unwrap_or_else(|end| panic!("refused: {end:?}"));
    let Outcome::Reply(index) = rung.wait(PATIENCE) else {
        panic!("the bell does not ring");
    };
    let expected = Answer::Reply(index.to_le_bytes().to_vec().into());
    for client in &mut clients {
        for _ in 0..EACH {
            assert_eq!(client.receive::<Response>().answer, expected);
        }
    }
    let encoded = ENCODED.load(Ordering::SeqCst);
    assert_eq!(encoded, 1, "the same answer is encoded again and again");
}
