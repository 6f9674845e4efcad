//! A node without sockets, whose time the test controls.

use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisNode;

use crate::common::resp::{elements, encoded, words};

pub struct Alone(pub RedisNode);

impl Alone {
    pub fn new() -> Self {
        let mut node = RedisNode::new(Limits::default()).unwrap();
        node.connect().unwrap();
        Self(node)
    }

    /// Sends commands, separated by semicolons, as one pipeline. Returns the lines of the replies
    /// without the lengths of strings and arrays, separated by spaces.
    pub fn ask(&mut self, commands: &str) -> String {
        for line in commands.split(';').map(str::trim) {
            self.0.send(0, &encoded(&words(line)));
        }
        self.0.run();
        let replies = self.0.receive(0).unwrap();
        let words = elements(&replies).map(|it| match &it.line[..1] {
            _ if it.is_null() => "nil".into(),
            "$" | ":" | "+" => it.text(),
            _ => it.line,
        });
        words.collect::<Vec<_>>().join(" ")
    }

    pub fn gauge(&self, name: &str) -> u64 {
        let gauges = self.0.store().gauges();
        gauges.iter().find(|it| it.0 == name).unwrap().1
    }

    /// The length of the log, and a snapshot of the state.
    pub fn save(&self) -> (usize, Vec<u8>) {
        (self.0.log().len(), snapshot(self.0.store()))
    }

    /// Checks that a replica that starts from a saved state arrives at the current one.
    pub fn check_replica(&self, (applied, bytes): &(usize, Vec<u8>)) {
        let mut replica = self.0.store().restore(&mut &bytes[..]).unwrap();
        for (at, command) in &self.0.log()[*applied..] {
            replica.apply(*at, command);
        }
        assert!(
            snapshot(&replica) == snapshot(self.0.store()),
            "the replica that was restored at {applied} differs"
        );
        assert_eq!(replica.digest(), self.0.store().digest());
        assert_eq!(replica.gauges(), self.0.store().gauges());
    }
}

fn snapshot(store: &Kv) -> Vec<u8> {
    let mut bytes = Vec::new();
    Kv::write_snapshot(&store.snapshot(), &mut bytes).unwrap();
    bytes
}
