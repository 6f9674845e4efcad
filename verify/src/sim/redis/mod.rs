//! The Redis workload that the simulator and the soak test share: appends to lists, a queue, and a
//! script that increments a counter. Every element is unique, so a reply tells who wrote it.
//!
//! Below cluster version 5 there are only strings, so the soak test also keeps lists in strings.

mod check;

use serde::{Deserialize, Serialize};

pub use check::check;
pub use raftkv::testkit::resp::Resp;

/// The list that is pushed to and popped from.
pub const QUEUE: &str = "queue";
/// The list to which [`Op::Move`] moves elements.
pub const TAKEN: &str = "taken";
/// The TTL that the script gives its counter. It is longer than any run.
pub const COUNTER_TTL_MS: i64 = 1_000_000_000;
/// The TTL of the lock that each write of the script sets. It often ends between two scripts.
pub const LOCK_TTL_MS: i64 = 150;

/// Increments a counter by reading and writing it, and appends to a list. After a lost update the
/// count differs from the element's position. The rest of the reply shows the cluster time and the
/// state that the script has seen. The last argument names the [`Variant`].
const SCRIPT: &str = "\
local count, left = (redis.call('GET', KEYS[2]) or 0) + 1, redis.call('PTTL', KEYS[2])
local locked, queued = redis.call('EXISTS', KEYS[4]), redis.call('LLEN', KEYS[3])
local reads = {Never = true, ReadOnly = true, IfEven = count % 2 == 0, IfExpired = locked == 1}
if reads[ARGV[4]] then return {count - 1, locked, redis.call('LINDEX', KEYS[1], -1) or ''} end
redis.call('SET', KEYS[4], 1, 'PX', ARGV[3])
redis.call('SET', KEYS[2], count, 'PX', ARGV[2])
redis.call('RPUSH', KEYS[1], ARGV[1])
if ARGV[4] == 'ThenFail' then error(string.format('counted %d %d %d ', count, left, queued)) end
return {count, left, queued}";

/// When the script writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Variant {
    /// In every call.
    #[default]
    Always,
    /// In every call, after which it raises an error. As in Redis, the writes stay.
    ThenFail,
    /// If the list has an even length. A later copy of the request may therefore decide otherwise.
    IfEven,
    /// If the lock of the last write has expired.
    IfExpired,
    /// Never, which the store learns only by running it.
    Never,
    /// Never, which `EVAL_RO` declares.
    ReadOnly,
}

impl Variant {
    /// Every variant.
    pub const ALL: [Self; 6] =
        [Self::Always, Self::ThenFail, Self::IfEven, Self::IfExpired, Self::Never, Self::ReadOnly];
}

/// An operation of the workload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// `RPUSH` to a list that is never popped, or to the [`QUEUE`].
    Push {
        /// The list.
        key: String,
        /// Unique in the run.
        element: String,
    },
    /// `EVAL` of the script.
    Count {
        /// A list that only the script writes.
        key: String,
        /// Unique in the run.
        element: String,
        /// When it writes.
        #[serde(default)]
        variant: Variant,
    },
    /// `LRANGE` of a whole list.
    Read(String),
    /// `BLPOP` from the [`QUEUE`].
    Pop,
    /// `LPOP` from the [`QUEUE`]. If that is empty, the command may need no log entry.
    Poll,
    /// `BLMOVE` from the [`QUEUE`] to [`TAKEN`].
    Move,
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The length of the list after a push.
    Pushed(i64),
    /// The new count, and the TTL and the length of the queue that the script found.
    Counted(i64, (i64, i64)),
    /// The script has not written.
    Saw {
        count: usize,
        /// The last element of the list; empty if there is none.
        last: String,
        is_locked: bool,
    },
    /// The whole list.
    Elements(Vec<String>),
    /// `None` if the queue was empty.
    Popped(Option<String>),
    /// It has not been executed, and never will be.
    Refused(String),
    /// It may take effect at any time after its call, or never.
    Unknown(String),
    /// A reply that is never valid for the command.
    Wrong(String),
}

/// One operation of one client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    pub client: usize,
    pub called_us: u64,
    pub returned_us: u64,
    pub op: Op,
    pub outcome: Outcome,
}

impl Op {
    /// The command.
    pub fn words(&self) -> Vec<String> {
        const WAIT_SECONDS: &str = "0.5";
        let own = |words: &[&str]| words.iter().map(|word| word.to_string()).collect();
        match self {
            Self::Push { key, element } => own(&["RPUSH", key, element]),
            Self::Count { key, element, variant } => own(&[
                if *variant == Variant::ReadOnly { "EVAL_RO" } else { "EVAL" },
                SCRIPT,
                "4",
                key,
                &format!("{key}:count"),
                QUEUE,
                &format!("{key}:lock"),
                element,
                &COUNTER_TTL_MS.to_string(),
                &LOCK_TTL_MS.to_string(),
                &format!("{variant:?}"),
            ]),
            Self::Read(key) => own(&["LRANGE", key, "0", "-1"]),
            Self::Pop => own(&["BLPOP", QUEUE, WAIT_SECONDS]),
            Self::Poll => own(&["LPOP", QUEUE]),
            Self::Move => own(&["BLMOVE", QUEUE, TAKEN, "LEFT", "RIGHT", WAIT_SECONDS]),
        }
    }

    /// The list that it reads, pushes to or pops from.
    pub fn key(&self) -> &str {
        match self {
            Self::Push { key, .. } | Self::Count { key, .. } | Self::Read(key) => key,
            Self::Pop | Self::Poll | Self::Move => QUEUE,
        }
    }

    /// The element that it pushes.
    pub fn element(&self) -> Option<&str> {
        match self {
            Self::Push { element, .. } | Self::Count { element, .. } => Some(element),
            Self::Read(_) | Self::Pop | Self::Poll | Self::Move => None,
        }
    }

    /// Interprets a reply to this operation.
    pub fn outcome(&self, reply: &Resp) -> Outcome {
        let wrong = || Outcome::Wrong(format!("{reply:?}"));
        match (self, reply) {
            (Self::Count { .. }, Resp::Error(text)) if text.contains("counted ") => {
                counted_before_error(text).unwrap_or_else(wrong)
            }
            (_, Resp::Error(text)) => match text.split(' ').next() {
                Some("TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "OOM") => {
                    Outcome::Refused(text.clone())
                }
                _ if text.starts_with("ERR the leader died") && text.ends_with("not executed") => {
                    Outcome::Refused(text.clone())
                }
                Some("UNKNOWN") => Outcome::Unknown(text.clone()),
                _ => wrong(),
            },
            (Self::Push { .. }, Resp::Int(length)) => Outcome::Pushed(*length),
            (Self::Count { .. }, Resp::Array(all)) => match all[..] {
                [Resp::Int(count), Resp::Int(left_ms), Resp::Int(queued)] => {
                    Outcome::Counted(count, (left_ms, queued))
                }
                [Resp::Int(count), Resp::Int(locked), Resp::Text(ref last)] => Outcome::Saw {
                    count: count as usize,
                    last: last.clone(),
                    is_locked: locked == 1,
                },
                _ => wrong(),
            },
            (Self::Read(_), Resp::Array(all)) => {
                let elements: Option<_> = all.iter().map(Resp::text).collect();
                elements.map_or_else(wrong, Outcome::Elements)
            }
            (Self::Pop | Self::Poll | Self::Move, Resp::Null) => Outcome::Popped(None),
            (Self::Pop, Resp::Array(pair)) => match &pair[..] {
                [Resp::Text(key), Resp::Text(element)] if key == QUEUE => {
                    Outcome::Popped(Some(element.clone()))
                }
                _ => wrong(),
            },
            (Self::Poll | Self::Move, Resp::Text(element)) => {
                Outcome::Popped(Some(element.clone()))
            }
            _ => wrong(),
        }
    }
}

impl Outcome {
    /// Whether the reply promises that the operation's element is never pushed.
    pub fn rules_out_a_push(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::Saw { .. })
    }
}

/// Parses the error of [`Variant::ThenFail`].
fn counted_before_error(text: &str) -> Option<Outcome> {
    let mut words = text.split_once("counted ")?.1.split(' ');
    let mut number = || words.next()?.parse::<i64>().ok();
    Some(Outcome::Counted(number()?, (number()?, number()?)))
}

/// The last reads that [`check`] needs, except those of [`QUEUE`] and [`TAKEN`].
pub fn last_reads(events: &[Event]) -> std::collections::BTreeSet<Op> {
    let reads = events.iter().map(|event| Op::Read(event.op.key().into()));
    reads.filter(|op| ![QUEUE, TAKEN].contains(&op.key())).collect()
}
