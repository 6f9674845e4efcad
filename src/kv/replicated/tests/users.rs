//! Users: what each may do is judged when a command is executed, by the users as they are then.

use super::transactions::{copy, rename};
use super::*;
use crate::kv::{Condition, Life, Step, Transaction, Watch};
use crate::machine::Events;
use crate::users::{Change, Grant, LOG_IN, Principal, Right, UserId};

/// A replica with an administrator, and with "ann", who may write what begins with `a/`.
struct Guarded {
    replica: Replica,
    admin: UserId,
    ann: UserId,
    seq: u64,
}

fn grant(right: Right, prefix: &'static str) -> Grant {
    let prefix = prefix.into();
    Grant { right, prefix }
}

impl Guarded {
    fn new() -> Self {
        let mut replica = Replica::new(Limits::default());
        replica.apply(&Command::Raise { cluster_version: 2 });
        let begin = Command::Begin { name: "admin".into(), password: "hash".into() };
        assert_eq!(replica.apply(&begin), Reply::Done);
        let admin = replica.at.index;
        let mut guarded = Self { replica, admin, ann: 0, seq: 0 };
        let session = guarded.open(Principal::User(admin));
        let add = Op::ChangeUsers(Change::Add {
            name: "ann".into(),
            password: String::new(),
            grants: vec![grant(Right::Write, "a/")],
        });
        assert_eq!(guarded.execute(Principal::User(admin), session, add), Reply::Done);
        guarded.ann = guarded.replica.at.index;
        guarded
    }

    fn apply(&mut self, by: Principal, command: &Command) -> Reply {
        self.replica.at.index += 1;
        let bytes = by.with_header(&command.to_bytes());
        assert_eq!(self.replica.kv.gate()(&bytes), Ok(()));
        self.replica.kv.apply(self.replica.at, &bytes)
    }

    fn open(&mut self, by: Principal) -> u64 {
        match self.apply(by, &Command::OpenSession) {
            Reply::Opened(session) => session,
            other => panic!("a session must open: {other:?}"),
        }
    }

    fn execute(&mut self, by: Principal, session: u64, op: Op) -> Reply {
        self.seq += 1;
        self.apply(by, &numbered(session, self.seq, self.seq, op))
    }

    /// The reply to an operation in a session of the user's own.
    fn by(&mut self, user: UserId, op: Op) -> Reply {
        let by = Principal::User(user);
        let session = self.open(by);
        self.execute(by, session, op)
    }

    fn query(&self, by: Principal, query: &Query) -> Reply {
        self.replica.kv.query(0, &by.with_header(&query.to_bytes()))
    }
}

fn put(key: &'static str) -> Op {
    Op::Put { key: key.into(), value: "v".into() }
}

fn transaction(steps: impl IntoIterator<Item = Step>) -> Op {
    Op::Transact(Transaction { then: steps.into_iter().collect(), ..Transaction::default() })
}

fn step(key: &'static str, life: Life) -> Step {
    Step::Put { key: key.into(), value: "v".into(), life }
}

fn is_denied(reply: &Reply) -> bool {
    matches!(reply, Reply::Denied(_))
}

#[test]
fn anonymous_clients_are_denied_once_a_user_exists() {
    let mut guarded = Guarded::new();
    let session = guarded.open(Principal::Anonymous);
    let denied = Reply::Denied(LOG_IN.into());
    assert_eq!(guarded.execute(Principal::Anonymous, session, put("k")), denied);
    let size = guarded.query(Principal::Anonymous, &Query::Size);
    assert_eq!(size, denied);
    assert_eq!(guarded.query(Principal::Anonymous, &Query::Get { key: "k".into() }), denied);
}

#[test]
fn each_operation_and_query_requires_its_right() {
    let mut guarded = Guarded::new();
    let ann = guarded.ann;
    assert_eq!(guarded.by(ann, put("a/1")), Reply::Done);
    let cas = |key: &'static str| Op::Cas { key: key.into(), expected: None, value: "v".into() };
    let range = |end: &'static str| Step::DeleteRange { start: "a/".into(), end: Some(end.into()) };
    let beyond = [
        put("b"),
        cas("b"),
        Op::Get { key: "b".into() },
        Op::Delete { key: "b".into() },
        transaction([step("a/2", Life::UntilDeleted), step("b", Life::UntilDeleted)]),
        transaction([range("b")]),
        transaction([copy("b", "a/1")]),
        transaction([copy("a/1", "b")]),
        transaction([rename("b", "a/1")]),
        transaction([rename("a/1", "b")]),
        Op::Transact(Transaction {
            conditions: vec![Condition::version("b", 0)],
            ..Transaction::default()
        }),
    ];
    for op in beyond {
        let shown = format!("{op:?}");
        let reply = guarded.by(ann, op);
        assert!(is_denied(&reply), "{shown}: {reply:?}");
    }
    assert_eq!(guarded.replica.kv.keyspace.db0.len(), 1, "nothing of it was done");
    let swept = guarded.by(ann, transaction([range("a0")]));
    assert!(matches!(swept, Reply::Transacted(_)), "{swept:?}");

    let by = Principal::User(ann);
    let scan = |start: &str, end: Option<&str>| {
        let end = end.map(|end| Bytes::copy_from_slice(end.as_bytes()));
        Query::Scan(Scan::range(start.to_string(), end))
    };
    assert!(!is_denied(&guarded.query(by, &scan("a/", Some("a0")))));
    for query in [scan("", None), scan("a/", None), Query::Get { key: "b".into() }] {
        assert!(is_denied(&guarded.query(by, &query)), "{query:?}");
    }
}

/// Otherwise a user could read the answers to others, and make their numbers useless.
#[test]
fn a_user_cannot_use_the_session_of_another_user() {
    let mut guarded = Guarded::new();
    let (admin, ann) = (Principal::User(guarded.admin), Principal::User(guarded.ann));
    let session = guarded.open(admin);
    let read = numbered(session, 1, 1, Op::Get { key: "secret".into() });
    assert_eq!(guarded.apply(admin, &read), Reply::Value(None));
    let gone = Reply::NoSession(session);
    assert_eq!(guarded.apply(ann, &read), gone);
    for command in
        [Command::CloseSession { session }, Command::KeepAlive { session, lowest_unanswered: 9 }]
    {
        assert_eq!(guarded.apply(ann, &command), gone);
        assert_eq!(guarded.apply(Principal::NodeFor(guarded.ann), &command), gone);
    }
    assert_eq!(guarded.apply(admin, &read), Reply::Value(None), "still there");
}

#[test]
fn a_node_session_executes_each_request_with_the_rights_of_its_user() {
    let mut guarded = Guarded::new();
    let session = guarded.open(Principal::Anonymous);
    let (admin, ann) = (Principal::NodeFor(guarded.admin), Principal::NodeFor(guarded.ann));
    assert_eq!(guarded.execute(admin, session, put("b")), Reply::Done);
    assert!(is_denied(&guarded.execute(ann, session, put("b"))));
    assert_eq!(guarded.execute(ann, session, put("a/1")), Reply::Done);
}

#[test]
fn a_revoked_right_takes_effect_with_the_next_command() {
    let mut guarded = Guarded::new();
    let ann = Principal::User(guarded.ann);
    let session = guarded.open(ann);
    let write = numbered(session, 1, 1, put("a/1"));
    assert_eq!(guarded.apply(ann, &write), Reply::Done);
    let watch = Watch::prefix("a/", guarded.replica.at.index);
    let question = (ann, watch);
    let told = guarded.replica.kv.events().answer(&question, None);
    assert!(matches!(told, Some(Reply::Changes(_))), "{told:?}");
    let revoke =
        Op::ChangeUsers(Change::Revoke { name: "ann".into(), grant: grant(Right::Write, "a/") });
    assert_eq!(guarded.by(guarded.admin, revoke), Reply::Done);
    assert!(is_denied(&guarded.execute(ann, session, put("a/1"))));
    let told = guarded.replica.kv.events().answer(&question, None);
    assert!(matches!(told, Some(Reply::Denied(_))), "{told:?}");
}

/// Otherwise he could end it, or hang a key on it that is in the owner's way.
#[test]
fn a_user_cannot_use_the_lease_of_another_user() {
    let mut guarded = Guarded::new();
    let made = transaction([
        Step::Grant { ttl_ms: 1000 },
        step("b", Life::Granted),
        step("a/leased", Life::Granted),
    ]);
    let made = guarded.by(guarded.admin, made);
    assert!(matches!(made, Reply::Transacted(_)));
    let lease = guarded.replica.at.index;
    let steps = [
        Step::Renew { lease },
        Step::Revoke { lease },
        step("a/1", Life::Lease(lease)),
        Step::Expire { key: "a/1".into(), life: Life::Lease(lease) },
        copy("a/leased", "a/1"),
    ];
    let keys = Query::LeaseKeys { lease, start: Bytes::new() };
    let denied = Reply::Denied(format!("lease {lease} belongs to another user"));
    let written = super::snapshots::written(&guarded.replica.kv);
    for is_restored in [false, true] {
        if is_restored {
            let restored = super::snapshots::restored(Limits::default(), &written).unwrap();
            guarded.replica.kv = restored;
        }
        for step in &steps {
            let reply = guarded.by(guarded.ann, transaction([step.clone()]));
            assert_eq!(reply, denied, "{step:?}");
        }
        assert_eq!(guarded.query(Principal::User(guarded.ann), &keys), denied);
    }
    let renewed = guarded.by(guarded.admin, transaction([Step::Renew { lease }]));
    assert!(matches!(renewed, Reply::Transacted(_)), "{renewed:?}");
}

/// It would be kept as the reply to the command, and no snapshot could be read any more.
#[test]
fn a_user_change_with_an_overlong_name_does_not_enter_the_log() {
    let kv = Guarded::new().replica.kv;
    let long = "x".repeat(10 << 20);
    let remove = Op::ChangeUsers(Change::Remove { name: long.clone() });
    let begin = Command::Begin { name: long.clone(), password: "hash".into() };
    let hash = Command::Begin { name: "admin".into(), password: long };
    for command in [numbered(1, 1, 1, remove), begin, hash] {
        let refusal = kv.gate()(&command.to_bytes()).unwrap_err();
        assert!(refusal.len() < 1000, "{} bytes", refusal.len());
    }
}

#[test]
fn the_user_list_hides_passwords_and_shows_non_administrators_only_themselves() {
    let guarded = Guarded::new();
    let told = |by| match guarded.query(by, &Query::Users) {
        Reply::Users(users) => users.into_iter().map(|it| (it.name, it.password)).collect(),
        other => panic!("{other:?}"),
    };
    let (admin, ann) = (("admin", "set"), ("ann", ""));
    let named = |(name, password): (&str, &str)| (name.to_string(), password.to_string());
    let all: Vec<_> = told(Principal::User(guarded.admin));
    assert_eq!(all, [named(admin), named(ann)]);
    let own: Vec<_> = told(Principal::User(guarded.ann));
    assert_eq!(own, [named(ann)]);
}

#[test]
fn a_snapshot_keeps_the_users_and_the_session_owners() {
    let mut guarded = Guarded::new();
    let ann = Principal::User(guarded.ann);
    let session = guarded.open(ann);
    let written = super::snapshots::written(&guarded.replica.kv);
    assert_eq!(written[8], 3);
    let restored = super::snapshots::restored(Limits::default(), &written).unwrap();
    assert_eq!(restored.digest(), guarded.replica.kv.digest());
    guarded.replica.kv = restored;
    let read = numbered(session, 1, 1, Op::Get { key: "a/1".into() });
    let admin = Principal::User(guarded.admin);
    assert_eq!(guarded.apply(admin, &read), Reply::NoSession(session));
    assert_eq!(guarded.apply(ann, &read), Reply::Value(None));
    for len in 20..written.len() {
        let cut = super::snapshots::restored(Limits::default(), &written[..len]);
        assert!(cut.is_err(), "{len} bytes");
    }
}
