//! Lets a query say which node answers it.
//!
//! Released requests cannot get a field, so this is the top byte of
//! [`Request::known`](super::client::Request::known), which no index reaches.

use crate::raft::{Index, Term};

const SHIFT: u32 = 56;
const REST: u64 = (1 << SHIFT) - 1;
const ANY_NODE: u64 = 0xa0;
const AWAIT_LEADER: u64 = 0xa1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// Only the leader answers.
    Leader,
    /// A follower answers too if it can, linearizably. Otherwise it names the leader.
    AnyNode,
    /// The node ignores the query. It answers `NotLeader` once it knows the leader of a term after
    /// this one, even if that is itself, or when the request times out.
    AwaitLeader(Term),
}

impl Routing {
    /// The `known` field for a client whose member list has this index.
    pub fn encode(self, known: Index) -> Index {
        match self {
            Self::Leader => known,
            Self::AnyNode => ANY_NODE << SHIFT | known & REST,
            Self::AwaitLeader(term) => AWAIT_LEADER << SHIFT | term.min(REST),
        }
    }

    /// Splits a `known` field into the routing and the index of the member list.
    pub fn decode(field: Index) -> (Self, Index) {
        match field >> SHIFT {
            ANY_NODE => (Self::AnyNode, field & REST),
            AWAIT_LEADER => (Self::AwaitLeader(field & REST), 0),
            _ => (Self::Leader, field),
        }
    }
}
