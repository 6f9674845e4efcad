//! One client of a node that has no sockets and no threads.

use raftkv::kv::Limits;
use raftkv::testkit::RedisNode;

use crate::common::resp::{elements, encoded, words};

pub struct Socketless(RedisNode);

impl Socketless {
    pub fn new() -> Self {
        Self::of(RedisNode::new(Limits::default()).unwrap())
    }

    pub fn at_cluster_version(version: u32) -> Self {
        Self::of(RedisNode::at_cluster_version(Limits::default(), version).unwrap())
    }

    fn of(mut node: RedisNode) -> Self {
        node.connect().unwrap();
        Self(node)
    }

    /// Sends a command and returns the bytes of its reply.
    pub fn call(&mut self, words: &[Vec<u8>]) -> Vec<u8> {
        self.0.send(0, &encoded(words));
        self.0.run();
        self.0.receive(0).unwrap()
    }

    /// The reply as words, without the lengths of strings and arrays.
    pub fn ask(&mut self, line: &str) -> String {
        let reply = self.call(&words(line));
        let words = elements(&reply).map(|it| match it.string {
            Some(_) => it.text(),
            None => it.line,
        });
        words.collect::<Vec<_>>().join(" ")
    }

    /// Sends commands that must succeed.
    pub fn run(&mut self, lines: &[&str]) {
        for line in lines {
            let reply = self.call(&words(line));
            assert!(reply[0] != b'-', "{line}: {}", reply.escape_ascii());
        }
    }

    pub fn log_len(&self) -> usize {
        self.0.log().len()
    }
}
