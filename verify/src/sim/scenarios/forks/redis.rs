//! Redis clients, which push to lists in the databases 1 to 15, and their checks.

use raftkv::kv::{Kv, Reply};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisRequest;
use raftkv::users::Principal;

use super::Site;
use super::clients::EXECUTED;
use super::ledger::Position;
use crate::sim::Failure;
use crate::sim::check::redis::outcome;
use crate::sim::redis::{Op, Outcome, Resp};

const KEY: &str = "list";
const DATABASES: [u8; 3] = [1, 8, 15];

/// An `RPUSH` of a unique element.
#[derive(Clone, Debug)]
pub(super) struct Push {
    database: u8,
    op: Op,
}

impl Push {
    pub fn request(&self) -> RedisRequest {
        RedisRequest::new(self.database, &self.op.words()).expect("the store knows RPUSH")
    }
}

fn query(state: &Kv, database: u8, words: &[impl AsRef<[u8]>]) -> Reply {
    let query = RedisRequest::new(database, words).and_then(|request| request.query());
    let query = query.expect("it only reads");
    state.query(0, &Principal::Node.with_header(&query))
}

/// The revision of the list's last change; `None` if there is no list.
fn revision(state: &Kv, database: u8) -> Option<u64> {
    let reply = RedisRequest::reply(&query(state, database, &["preview", KEY, "0"]))?;
    match Resp::read(&mut &reply[..]).ok()? {
        Resp::Array(fields) if let Resp::Int(revision) = fields[4] => Some(revision as u64),
        _ => None,
    }
}

impl Site {
    pub(super) fn draw_push(&mut self) -> Push {
        let (key, element) = (KEY.into(), self.last_id.to_string());
        Push { database: *self.random.pick(&DATABASES), op: Op::Push { key, element } }
    }

    /// The history that acknowledged a push holds its element once, at the position of the reply.
    pub(super) fn check_push(
        &mut self,
        push: &Push,
        reply: &Reply,
        at: Position,
    ) -> Result<(), Failure> {
        let state = self.ledger.lock().state(at).clone();
        let read = Op::Read(push.op.key().into());
        let stored = outcome(&read, &query(&state, push.database, &read.words()));
        let is_executed = match (outcome(&push.op, reply), &stored) {
            (Outcome::Pushed(length), Outcome::Elements(all)) => {
                let places =
                    (1..).zip(all).filter(|(_, it)| push.op.element() == Some(it.as_str()));
                places.map(|(place, _)| place).eq([length])
            }
            _ => false,
        };
        if !is_executed {
            let detail = format!("{push:?} gets {reply:?}, and the list is {stored:?}");
            return Err(Failure::new(EXECUTED, detail));
        }
        self.count("Redis push");
        self.check_revisions(&state, at)
    }

    /// A `WATCH` from the discarded history must not match, so a fork changes every key's revision.
    fn check_revisions(&mut self, state: &Kv, at: Position) -> Result<(), Failure> {
        let initial = self.ledger.lock().histories[at.history].initial.clone();
        for database in DATABASES {
            let Some(before) = revision(&initial, database) else {
                continue;
            };
            if revision(state, database) <= Some(before) {
                let detail = format!("database {database} keeps revision {before} at {at:?}");
                return Err(Failure::new("a fork covers all databases", detail));
            }
            self.count("Redis list kept across a fork");
        }
        Ok(())
    }
}
