//! The clients of `WAIT` and `WAITAOF`, which wait at the leader for more copies than a majority.
//!
//! A wait does not count on followers that the leader no longer hears. Libraries ask for all the
//! replicas that `INFO` has shown, and would otherwise run into their timeout at every write.

use std::mem;
use std::time::Instant;

use parking_lot::Mutex;

use super::client::responder::Responder;
use crate::net::Replies;
use crate::resp::Value;

pub struct Wait {
    pub responder: Responder,
    /// The commit index when the command arrived, which covers the client's writes.
    pub index: u64,
    pub wanted: usize,
    /// The other copies that every committed entry has.
    pub at_least: usize,
    pub deadline: Option<Instant>,
    pub to_reply: fn(usize) -> Value,
}

impl Wait {
    /// The number of other copies, if the wait is over. `followers` is `None` except at a leader.
    fn result(&self, followers: Option<&[u64]>, now: Instant) -> Option<usize> {
        let followers = followers.unwrap_or_default();
        let copies = followers.iter().filter(|index| **index >= self.index).count();
        let copies = copies.max(self.at_least);
        let is_over = copies >= self.wanted.min(followers.len())
            || self.deadline.is_some_and(|deadline| deadline <= now)
            || self.responder.connection().is_closed();
        is_over.then_some(copies)
    }
}

/// Each client has at most one wait here.
#[derive(Default)]
pub struct Waits(Mutex<Vec<Wait>>);

impl Waits {
    pub fn add(&self, wait: Wait) {
        self.0.lock().push(wait);
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Answers the clients whose wait is over.
    pub fn poll(&self, follower_indexes: impl FnOnce() -> Option<Vec<u64>>) {
        let waits = mem::take(&mut *self.0.lock());
        if waits.is_empty() {
            return;
        }

        let followers = follower_indexes();
        let now = Instant::now();
        let mut replies = Replies::new();
        for wait in waits {
            match wait.result(followers.as_deref(), now) {
                Some(copies) => wait.responder.send(&[(wait.to_reply)(copies)], &mut replies),
                None => self.add(wait),
            }
        }
        replies.flush();
    }

    /// Drops all waits, which closes their clients' connections.
    pub fn stop(&self) {
        let waits = mem::take(&mut *self.0.lock());
        drop(waits);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::redis::router::tests::{unflushed_acceptor, waiting_client};
    use crate::testkit::FakeNode;

    /// Waits without a deadline for copies of entry 10.
    fn wait_for(responder: Responder, wanted: usize, at_least: usize) -> Wait {
        Wait { responder, index: 10, wanted, at_least, deadline: None, to_reply: Value::count }
    }

    #[test]
    fn a_wait_ends_with_the_wanted_copies_or_those_of_all_followers_that_answer() {
        let acceptor = unflushed_acceptor(&FakeNode::new());
        for (wanted, at_least, followers, expected) in [
            (1, 0, Some(&[9, 9][..]), None),
            (1, 0, Some(&[9, 10]), Some(1)),
            (1, 0, Some(&[9, 11]), Some(1)),
            (0, 0, Some(&[9, 9]), Some(0)),
            (1, 0, Some(&[10, 10]), Some(2)),
            (2, 1, Some(&[9, 10]), None),
            (2, 1, Some(&[10, 10]), Some(2)),
            (3, 1, Some(&[9, 10]), None),
            (3, 1, Some(&[10, 10]), Some(2)),
            // A committed entry has these copies, even if their followers no longer answer.
            (1, 1, Some(&[9, 9]), Some(1)),
            (2, 1, Some(&[9, 9]), None),
            (2, 1, Some(&[9]), Some(1)),
            (2, 1, Some(&[]), Some(1)),
            (2, 1, None, Some(1)),
        ] {
            let (_client, responder) = waiting_client(&acceptor);
            let result = wait_for(responder, wanted, at_least).result(followers, Instant::now());
            assert_eq!(result, expected, "{wanted} wanted, {at_least} committed, {followers:?}");
        }
    }

    #[test]
    fn a_wait_ends_with_fewer_copies_at_its_deadline_or_when_its_connection_is_closed() {
        let acceptor = unflushed_acceptor(&FakeNode::new());
        let (_client, responder) = waiting_client(&acceptor);
        let start = Instant::now();
        let at = |nanos| start + Duration::from_nanos(nanos);
        let wait = Wait { deadline: Some(at(1000)), ..wait_for(responder, 2, 0) };
        let result = |nanos| wait.result(Some(&[9, 10]), at(nanos));
        assert_eq!([999, 1000, 1001].map(result), [None, Some(1), Some(1)]);

        wait.responder.connection().cut("it has left");
        assert_eq!(result(999), Some(1));
    }

    #[test]
    fn a_poll_answers_the_waits_that_are_over_and_keeps_the_others() {
        let acceptor = unflushed_acceptor(&FakeNode::new());
        let waits = Waits::default();
        let mut clients = [2, 1, 2].map(|wanted| {
            let (client, responder) = waiting_client(&acceptor);
            waits.add(wait_for(responder, wanted, 0));
            client
        });

        for (followers, expected) in
            [([9, 9], [""; 3]), ([9, 10], ["", ":1\r\n", ""]), ([10, 10], [":2\r\n", "", ":2\r\n"])]
        {
            waits.poll(|| Some(followers.into()));
            let replies = clients.each_mut().map(|client| client.receive().unwrap());
            assert_eq!(replies, expected.map(str::as_bytes), "{followers:?}");
        }
        assert!(waits.is_empty());
        waits.poll(|| unreachable!("nobody needs the followers' indexes"));
    }
}
