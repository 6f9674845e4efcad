//! Generated commands of several users, compared with a list that drops expired sessions at once.

use std::collections::BTreeMap;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;
use crate::testkit::scaled;

struct PlainSession {
    id: SessionId,
    owner: Principal,
    used: At,
    bound: u64,
    replies: BTreeMap<u64, Reply>,
}

impl PlainSession {
    fn bytes(&self) -> u64 {
        self.replies.values().map(bytes_of).sum()
    }

    fn admit(&self, seq: u64, limits: &Limits) -> Admission {
        let is_full = self.bytes() >= limits.max_session_reply_bytes;
        let is_in_window = (self.bound..self.bound + limits.max_in_flight).contains(&seq);
        match self.replies.get(&seq) {
            Some(reply) => Admission::Repeated(reply.clone()),
            None if seq < self.bound => Admission::Refused(Reply::AnswerDropped),
            None if seq == self.bound || is_in_window && !is_full => Admission::Execute,
            None => Admission::Refused(Reply::TooManyInFlight),
        }
    }
}

/// The table and its model. Each method gives a command to both, and compares their replies.
struct Pair {
    table: Sessions,
    /// The least recently used session comes first.
    model: Vec<PlainSession>,
    duplicates: u64,
    now: At,
    limits: Limits,
}

impl Pair {
    fn advance(&mut self, ms: u64) {
        self.now = at(self.now.index + 1, self.now.time_ms + ms);
        self.model.retain(|session| self.now.time_ms <= session.used.time_ms + TTL_MS);
    }

    fn find(&self, user: Principal, id: SessionId) -> Option<usize> {
        self.model.iter().position(|session| session.id == id && session.owner == user)
    }

    fn use_session(&mut self, user: Principal, numbers: SessionSeq) -> Option<&mut PlainSession> {
        let mut session = self.model.remove(self.find(user, numbers.session)?);
        session.used = self.now;
        session.bound = session.bound.max(numbers.lowest_unanswered);
        session.replies = session.replies.split_off(&session.bound);
        self.model.push(session);
        self.model.last_mut()
    }

    fn kept(&self) -> ReplyUsage {
        ReplyUsage {
            replies: self.model.iter().map(|session| session.replies.len() as u64).sum(),
            bytes: self.model.iter().map(PlainSession::bytes).sum(),
        }
    }

    fn open(&mut self, owner: Principal) -> SessionId {
        if self.model.len() == self.limits.max_sessions {
            self.model.remove(0);
        }
        let id = self.now.index;
        let replies = BTreeMap::new();
        self.model.push(PlainSession { id, owner, used: self.now, bound: 1, replies });

        assert_eq!(self.table.open(self.now, owner, &self.limits), Reply::Opened(id));
        id
    }

    fn close(&mut self, user: Principal, id: SessionId) {
        let closed = self.find(user, id).map(|place| self.model.remove(place));
        let expected = closed.map_or(Reply::NoSession(id), |_| Reply::Done);

        assert_eq!(self.table.close(self.now, user, id, &self.limits), expected);
    }

    fn keep_alive(&mut self, user: Principal, numbers: SessionSeq) {
        let SessionSeq { session: id, lowest_unanswered, .. } = numbers;
        let expected =
            self.use_session(user, numbers).map_or(Reply::NoSession(id), |_| Reply::Done);

        let reply = self.table.keep_alive(self.now, user, id, lowest_unanswered, &self.limits);
        assert_eq!(reply, expected);
    }

    fn admission(&self, user: Principal, numbers: SessionSeq) -> Admission {
        match self.find(user, numbers.session) {
            Some(place) => self.model[place].admit(numbers.seq, &self.limits),
            None => Admission::Refused(Reply::NoSession(numbers.session)),
        }
    }

    fn execute(&mut self, user: Principal, numbers: SessionSeq, result: Reply) {
        // `admission` judges by the session's present bound, `would_execute` by the raised one.
        let admission = self.table.admission(self.now.time_ms, user, numbers, &self.limits);
        assert_eq!(admission, self.admission(user, numbers));
        self.use_session(user, numbers);
        let admission = self.admission(user, numbers);
        let must_execute = admission == Admission::Execute;
        let prediction = self.table.would_execute(self.now.time_ms, user, numbers, &self.limits);
        assert_eq!(prediction, must_execute);

        let expected = match admission {
            Admission::Execute => {
                self.model.last_mut().unwrap().replies.insert(numbers.seq, result.clone());
                result.clone()
            }
            Admission::Repeated(reply) => {
                self.duplicates += 1;
                reply
            }
            Admission::Refused(reply) => reply,
        };
        while self.model.len() > 1 && self.kept().bytes > self.limits.max_reply_bytes {
            self.model.remove(0);
        }

        let mut is_executed = false;
        let reply = self.table.execute_once(self.now, user, numbers, &self.limits, || {
            is_executed = true;
            result
        });
        assert_eq!(reply, expected);
        assert_eq!(is_executed, must_execute);
    }

    /// Replaces the table as a snapshot does.
    fn restart(&mut self) {
        let mut copy = Sessions::with_duplicates(self.table.duplicates());
        for (id, old) in self.table.live(self.now.time_ms, TTL_MS) {
            let bound = old.lowest_unanswered();
            let mut new = SessionState::restored(old.owner, old.last_used, bound).unwrap();
            for (seq, reply) in old.replies() {
                new.restore(*seq, reply.clone(), &self.limits, false).unwrap();
            }
            copy.restore(id, new, self.now, &self.limits).unwrap();
        }
        copy.check_restored(&self.limits).unwrap();

        assert_eq!(digest_of(&copy, self.now.time_ms), digest_of(&self.table, self.now.time_ms));
        self.table = copy;
    }

    fn purge(&mut self) {
        self.table.purge_expired(self.now.time_ms, &self.limits);
        assert_eq!(self.table.len(), self.model.len());
        assert_eq!(self.table.kept(), self.kept());
    }

    fn compare(&self) {
        let live: BTreeSet<_> =
            self.table.live(self.now.time_ms, TTL_MS).map(|(id, _)| id).collect();
        assert_eq!(live, self.model.iter().map(|session| session.id).collect(), "{:?}", self.now);
        assert_eq!(self.table.duplicates(), self.duplicates);
    }
}

#[test]
fn sessions_match_a_plain_list_whenever_expired_ones_are_purged_or_a_snapshot_is_restored() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut below = |end: u64| random.next_u64() % end;
    let users = [Principal::Anonymous, Principal::User(7)];
    let empty = bytes_of(&Reply::Done);
    let mut pair = Pair {
        table: Sessions::default(),
        model: Vec::new(),
        duplicates: 0,
        now: at(1, 0),
        limits: limits(),
    };
    let mut opened = vec![(pair.open(users[0]), users[0])];

    for _ in 0..scaled(5_000, 100_000) {
        pair.advance(if below(8) == 0 { below(TTL_MS) } else { 0 });
        // Expired sessions stay in memory for a while, as they do if many expire together.
        match below(16) {
            0 | 1 => pair.purge(),
            2 => pair.restart(),
            _ => {}
        }

        let (session, owner) = opened[opened.len().saturating_sub(1 + below(5) as usize)];
        let user = if below(8) == 0 { users[below(2) as usize] } else { owner };
        let bound = pair.find(owner, session).map_or(1, |place| pair.model[place].bound);
        let numbers = SessionSeq {
            session,
            seq: bound - 1 + below(7),
            lowest_unanswered: if below(4) == 0 { bound + below(3) } else { below(bound + 1) },
        };
        match below(20) {
            0 | 1 => {
                let owner = users[below(2) as usize];
                opened.push((pair.open(owner), owner));
            }
            2 => pair.close(user, session),
            3 => pair.keep_alive(user, numbers),
            4 => pair.execute(user, numbers, Reply::Value(Some(data(empty * below(8))))),
            _ => pair.execute(user, numbers, Reply::Appended(pair.now.index)),
        }
        pair.compare();
    }
    assert!(pair.duplicates > 100, "only {} retries", pair.duplicates);
}
