//! One client of a node that has no sockets and no threads, and the same for an old store.

use raftkv::kv::Limits;
use raftkv::testkit::RedisNode;

use super::store::Store;
use crate::common::resp::{elements, encoded, words};

pub struct Socketless(RedisNode);

impl Socketless {
    pub fn new() -> Self {
        let mut node = RedisNode::new(Limits::default()).unwrap();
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
        flatten(&self.call(&words(line)))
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

/// A [`Store`] that takes lines and replies as a [`Socketless`] does.
pub struct OldStore(Store);

impl OldStore {
    pub fn at_cluster_version(version: u32) -> Self {
        Self(Store::at_cluster_version(Limits::default(), version))
    }

    pub fn ask(&mut self, line: &str) -> String {
        flatten(self.0.log(&words(line)).as_bytes())
    }

    /// Applies commands that must succeed.
    pub fn run(&mut self, lines: &[&str]) {
        for line in lines {
            let reply = self.ask(line);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
    }
}

fn flatten(reply: &[u8]) -> String {
    let words = elements(reply).map(|it| match it.string {
        Some(_) => it.text(),
        None => it.line,
    });
    words.collect::<Vec<_>>().join(" ")
}
