//! Logins with passwords that may have been replaced, at nodes that may not know it yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftkv::kv::Query;
use raftkv::machine::StateMachine;
use raftkv::node::steps::{ConfirmTimeout, LeaderRead, Stale};
use raftkv::users::{ConnectionIdentity, User};
use raftkv::wire::client::{Answer, Ask};
use raftkv::wire::handshake::Login;

use super::server::{ATTEMPT, position};
use super::users::{REVOKED, USER};
use super::{Event, MS, Site};
use crate::sim::node::Waiter;
use crate::sim::{Failure, Time};

/// A connection that has sent its login.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    password: String,
    opened: Time,
}

impl Connection {
    fn proves(&self, user: Option<&User>) -> bool {
        user.is_some_and(|user| user.password == self.password)
    }
}

enum Decision {
    /// The node has tried to confirm its users, and the password is checked next.
    Confirmed(Result<(), Stale>),
    /// The node has authorized or denied a request of a provisional login.
    Authorized(Option<ConnectionIdentity>),
}

/// The logins in flight at one node.
#[derive(Default)]
pub(super) struct Logins {
    decided: Arc<Mutex<Vec<(Connection, Decision)>>>,
    reads: BTreeMap<u64, LeaderRead>,
}

impl Site {
    /// Logs in at any node, with the password that this node has.
    pub(super) fn log_in(&mut self) -> Result<(), Failure> {
        let n = self.any_node();
        let Some(shared) = self.servers[n].shared() else {
            return Ok(());
        };
        let Some(user) = shared.with_machine(StateMachine::users).named(USER).cloned() else {
            return Ok(());
        };
        let connection = Connection { password: user.password, opened: self.now };
        if !self.was_valid(n, &connection) {
            self.count("revoked password at a stale node");
        }
        let decided = self.process(n).logins.decided.clone();
        shared.confirm_login(USER, ConfirmTimeout::Brief, move |result| {
            decided.lock().push((connection, Decision::Confirmed(result)))
        });
        self.process_output(n)
    }

    /// Sends a read on a provisionally authenticated connection.
    pub(super) fn use_login(
        &mut self,
        n: usize,
        connection: Connection,
        who: ConnectionIdentity,
    ) -> Result<(), Failure> {
        let process = self.process(n);
        let decided = process.logins.decided.clone();
        let ask = Ask::Query(Query::Size.to_bytes());
        process.parts.shared.authorize(ask, who, ATTEMPT, move |result| {
            decided.lock().push((connection, Decision::Authorized(result.who)));
        });
        self.process_output(n)
    }

    /// Sends the read that waiting logins need, as the node's confirmer does.
    pub(super) fn ask_leader(&mut self, n: usize) {
        let Some(read) = self.process(n).parts.shared.begin_confirmation() else {
            return;
        };
        self.last_id += 1;
        let from = Waiter { client: n, attempt: self.last_id };
        let leader = read.leader as usize - 1;
        self.send(n, leader, &Event::Request(leader, from, Ask::Query(read.query.clone())));
        self.process(n).logins.reads.insert(from.attempt, read);
    }

    pub(super) fn hear_leader(&mut self, to: Waiter, answer: &Answer) -> Result<(), Failure> {
        let Some(process) = &mut self.servers[to.client].process else {
            return Ok(());
        };
        if let Some(read) = process.logins.reads.remove(&to.attempt) {
            process.parts.shared.finish_confirmation(&read, answer);
        }
        self.process_output(to.client)
    }

    fn was_valid(&self, n: usize, connection: &Connection) -> bool {
        let shared = self.servers[n].shared().expect("the node runs");
        let (from, cut) = (position(&shared), self.servers[n].cut);
        shared.with_raft(|raft| {
            let ledger = self.ledger.lock();
            let states = ledger.states_of_replica(from, cut, raft, connection.opened);
            states.iter().any(|state| connection.proves(state.users().named(USER)))
        })
    }

    /// A login succeeds only with a password that was valid at some moment since it was sent.
    pub(super) fn check_logins(&mut self, n: usize) -> Result<(), Failure> {
        let decided = std::mem::take(&mut *self.process(n).logins.decided.lock());
        for (connection, decision) in decided {
            let shared = self.process(n).parts.shared.clone();
            let login = Login { user: USER.into(), password: connection.password.clone() };
            let who = match decision {
                Decision::Confirmed(result) => {
                    shared.identify(&login, result, |user| connection.proves(user))
                }
                Decision::Authorized(who) => who,
            };
            match who {
                None => self.count("login refused"),
                Some(who) if who.is_provisional() => {
                    self.count("provisional login");
                    self.after(
                        200 * MS,
                        Event::UseLogin(n, self.servers[n].incarnation, connection, who),
                    );
                }
                Some(_) if self.was_valid(n, &connection) => {
                    self.count("login");
                    if self.process(n).runs_slow_command {
                        self.count("login during a slow command");
                    }
                }
                Some(who) => {
                    return Err(Failure::new(
                        REVOKED,
                        format!("node {} authenticated {connection:?} as {who:?}", n + 1),
                    ));
                }
            }
        }
        Ok(())
    }
}
