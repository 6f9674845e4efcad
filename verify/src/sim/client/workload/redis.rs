//! Draws [Redis operations](crate::sim::redis). They use a database of their own, so that scans,
//! watches and the model of database 0 do not see them.

use crate::sim::redis::{Op, QUEUE, Variant};
use crate::sim::world::random::Random;
use raftkv::testkit::RedisRequest;

/// The first cluster version with Redis requests.
pub(crate) const CLUSTER_VERSION: u32 = 5;
/// The first cluster version in which a script without writes needs no log entry.
pub(crate) const SOLE_COPIES: u32 = 8;
/// The first cluster version in which the store accepts a write within a query. Below that version
/// the store would refuse a poll that the client sends as a query.
pub(crate) const TENTATIVE_WRITES: u32 = 10;

pub(crate) const DATABASE: u8 = 1;
const LISTS: [&str; 2] = ["list:0", "list:1"];
/// All scripts contend for this key.
const JOURNAL: &str = "journal";

pub(crate) fn draw(random: &mut Random, reads_mostly: bool, element: String) -> Op {
    let key = random.pick(&LISTS).to_string();
    match random.below(if reads_mostly { 6 } else { 34 }) {
        0..3 => Op::Read(key),
        3 => Op::Read(JOURNAL.into()),
        4 => script(element, Variant::Never),
        5 => script(element, Variant::ReadOnly),
        6..9 => Op::Push { key, element },
        9..14 => Op::Push { key: QUEUE.into(), element },
        14..17 => Op::Pop,
        17..19 => Op::Move,
        19..22 => script(element, Variant::IfEven),
        22..24 => script(element, Variant::IfExpired),
        24..26 => script(element, Variant::ThenFail),
        26..30 => script(element, Variant::Always),
        _ => Op::Poll,
    }
}

fn script(element: String, variant: Variant) -> Op {
    Op::Count { key: JOURNAL.into(), element, variant }
}

pub(crate) fn request(op: &Op) -> RedisRequest {
    RedisRequest::new(DATABASE, &op.words()).expect("the store knows the workload's commands")
}
