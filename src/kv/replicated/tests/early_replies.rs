//! An early reply equals the one that its command gets when it is applied, whatever precedes it.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::client::{Client, leased};
use super::*;
use crate::kv::api::administration::{Administration, DatabaseOp};
use crate::kv::api::logged::user_command;
use crate::kv::etcd::import;
use crate::kv::etcd::request::Request;
use crate::kv::{Condition, SessionSeq, Step, Transaction};
use crate::users::pending::{PendingChanges, UserCommand};
use crate::users::roles::RoleChange;
use crate::users::{Change, Grant, LimitChange, Range, Right, Users};

const ADMIN: Principal = Principal::NodeFor(1);
/// May write database 0, and no other.
const OWNER: Principal = Principal::NodeFor(2);
const OTHER: Principal = Principal::NodeFor(3);
const WITHOUT_GRANTS: Principal = Principal::NodeFor(4);

/// The etcd id of a lease that has no owner, because it was granted before any user existed.
const OWNERLESS: i64 = 700;
/// An etcd id that names no lease at the start.
const MISSING: i64 = 701;

#[derive(Clone, Debug)]
enum Action {
    Etcd(Request),
    Native(Op),
    InDatabase(u8, Change),
    Roles(RoleChange),
    Limit(LimitChange),
    Import(import::Step),
    ExpireAfter(u64),
    Begin,
}

fn encode(client: &mut Client, (sender, action): &(Principal, Action)) -> Bytes {
    let numbers = client.numbers();
    sender.with_header(&match action.clone() {
        Action::Etcd(request) => crate::kv::etcd::request::command(numbers, &request.encode()),
        Action::Native(op) => numbered(numbers.session, numbers.seq, numbers.seq, op).to_bytes(),
        Action::InDatabase(database, change) => Administration::Execute {
            session: numbers.session,
            seq: numbers.seq,
            lowest_unanswered: numbers.seq,
            database,
            op: DatabaseOp::ChangeUsers(change),
        }
        .to_bytes(),
        Action::Roles(change) => Administration::ChangeRoles(numbers, change).to_bytes(),
        Action::Limit(change) => Administration::Limit(numbers, change).to_bytes(),
        Action::Import(step) => Administration::Import(numbers, import::encode(&[step])).to_bytes(),
        Action::ExpireAfter(ms) => {
            client.replica.at.time_ms += ms;
            Command::Expire.to_bytes()
        }
        Action::Begin => {
            Command::Begin { name: "first".into(), password: "hash".into() }.to_bytes()
        }
    })
}

/// Returns how many of the actions are answered early.
fn compare(mut client: Client, actions: &[&(Principal, Action)]) -> usize {
    let mut early = client.replica.kv.early_replies().unwrap();
    let mut count = 0;
    for (place, action) in actions.iter().enumerate() {
        let command = encode(&mut client, action);
        let real = client.replica.apply_encoded(&command);
        if let Some(reply) = early(client.replica.at, &command) {
            assert_eq!(reply, real, "a wrong early reply: {:?}", &actions[..=place]);
            count += 1;
        }
    }
    count
}

fn on_all_keys(right: Right) -> Grant {
    Grant { right, prefix: Bytes::new() }
}

fn grant(name: &str, right: Right) -> Change {
    Change::Grant { name: name.into(), grant: on_all_keys(right) }
}

fn add_admin() -> Action {
    Action::Native(Op::ChangeUsers(Change::Add {
        name: "new".into(),
        password: String::new(),
        grants: vec![on_all_keys(Right::Admin)],
    }))
}

fn transact(conditions: Vec<Condition>, then: Vec<Step>, otherwise: Vec<Step>) -> Action {
    Action::Native(Op::Transact(Transaction {
        conditions,
        then,
        otherwise,
        ..Transaction::default()
    }))
}

/// What can end the lease `id` of [`OWNER`], or change the reply to a renewal.
fn threats(id: i64) -> Vec<Action> {
    let lease = id as u64;
    let name = || "user2".to_string();
    vec![
        Action::Etcd(Request::Revoke(id)),
        Action::Etcd(Request::Revoke(OWNERLESS)),
        Action::Etcd(Request::Grant { id: MISSING, ttl_s: 5 }),
        transact(vec![], vec![Step::Renew { lease }, Step::Revoke { lease }], vec![]),
        transact(
            vec![Condition::missing("k")],
            vec![Step::Renew { lease }],
            vec![Step::Revoke { lease }],
        ),
        Action::Native(Op::ChangeUsers(Change::Remove { name: name() })),
        Action::InDatabase(0, Change::Revoke { name: name(), grant: on_all_keys(Right::Write) }),
        // A first grant in database 1 ends the access of user4 to database 0, and so to its leases.
        Action::InDatabase(1, grant("user4", Right::Read)),
        Action::Roles(RoleChange::RemoveUser { name: name() }),
        Action::Limit(LimitChange { name: name(), share: Some(Some(0)), connections: None }),
        Action::Import(import::Step::Compact(9000)),
    ]
}

#[test]
fn no_change_of_leases_or_rights_makes_an_early_reply_wrong() {
    let mut client = Client::newest();
    client.grant(OWNERLESS).unwrap();
    client.run(leased("k", "v", OWNERLESS)).unwrap();
    for grants in [&[(Right::Admin, "")][..], &[], &[(Right::Write, "")], &[]] {
        client.add_user(grants);
    }
    let limit = encode(&mut client, &(ADMIN, Action::InDatabase(0, grant("user2", Right::Write))));
    assert_eq!(client.replica.apply_encoded(&limit), Reply::Done);
    client.principal = WITHOUT_GRANTS;
    let keyless = client.grant(0).unwrap();
    client.principal = OWNER;
    let id = client.grant(0).unwrap();
    let renew = |id| Action::Etcd(Request::Renew(vec![id, MISSING]));
    let native = transact(vec![], vec![Step::Renew { lease: id as u64 }], vec![]);
    let renewals = [
        (OWNER, renew(id)),
        (OWNER, native.clone()),
        (OWNER, renew(OWNERLESS)),
        (WITHOUT_GRANTS, renew(keyless)),
        (OTHER, renew(id)),
        (OTHER, native),
    ];
    assert_eq!(compare(client.clone(), &renewals.each_ref()), 4);

    let nothing = Action::ExpireAfter(0);
    for (preparation, sender) in [
        (nothing.clone(), ADMIN),
        (nothing.clone(), OWNER),
        (nothing, OTHER),
        (Action::Native(Op::ChangeUsers(grant("user3", Right::Admin))), OTHER),
        (Action::Roles(RoleChange::GrantRole { name: "user3".into(), role: "root".into() }), OTHER),
        (add_admin(), Principal::NodeFor(client.revision() + 1)),
    ] {
        for threat in threats(id) {
            let before = [(ADMIN, preparation.clone()), (sender, threat)];
            compare(client.clone(), &Vec::from_iter(before.iter().chain(&renewals)));
        }
    }
}

#[test]
fn a_refused_import_or_change_of_roles_delays_no_renewal() {
    let mut client = Client::newest();
    client.grant(OWNERLESS).unwrap();
    client.add_user(&[(Right::Admin, "")]);
    let user = client.add_user(&[(Right::Write, "")]);
    let actions = [
        (user, Action::Roles(RoleChange::Enable)),
        (user, Action::Import(import::Step::Compact(9000))),
        (ADMIN, Action::Etcd(Request::Renew(vec![OWNERLESS]))),
    ];
    assert_eq!(compare(client, &actions.each_ref()), 1);
}

#[test]
fn an_anonymous_renewal_is_early_until_its_lease_runs_out_or_a_user_exists() {
    let mut client = Client::newest();
    let id = client.grant(0).unwrap();
    let renewal = (Principal::Anonymous, Action::Etcd(Request::Renew(vec![id])));
    for (action, expected) in [
        (Action::ExpireAfter(10_000), 2),
        (Action::ExpireAfter(10_001), 0),
        (Action::Begin, 0),
        (add_admin(), 0),
    ] {
        let before = (Principal::Node, action);
        let count = compare(client.clone(), &[&before, &renewal, &before, &renewal]);
        assert_eq!(count, expected, "{before:?}");
    }
}

/// A replica with a lease and a 200-byte value.
fn with_lease(limits: Limits) -> (Replica, i64) {
    let mut client = Client::of(Replica::new(limits));
    let cluster_version = cluster_version::NEWEST;
    client.replica.apply(&Command::Raise { cluster_version });
    let lease = client.grant(0).unwrap();
    let session = client.replica.open();
    let (key, value) = ("k".into(), vec![b'v'; 200].into());
    client.replica.apply(&numbered(session, 1, 1, Op::Append { key, value }));
    (client.replica, lease)
}

/// A native or an etcd renewal.
fn renewal(is_etcd: bool, id: i64, (session, seq, lowest_unanswered): (u64, u64, u64)) -> Bytes {
    if is_etcd {
        let numbers = SessionSeq { session, seq, lowest_unanswered };
        return crate::kv::etcd::request::command(numbers, &Request::Renew(vec![id]).encode());
    }
    let transaction =
        Transaction { then: vec![Step::Renew { lease: id as u64 }], ..Transaction::default() };
    numbered(session, seq, lowest_unanswered, Op::Transact(transaction)).to_bytes()
}

fn after_expiry(replica: &Replica, id: i64) -> At {
    let deadlines = &replica.kv.keyspace.db0.details().unwrap().deadlines;
    At { index: replica.at.index + 1, time_ms: deadlines.lease(id as u64).unwrap().ends_ms + 1 }
}

/// During a slow command, a copy of the state answers lease renewals. The copy skips `Get`, so a
/// large reply fills only the real session's reply cache. If only the copy then executed a retried
/// renewal, the lease would expire earlier than the client was told.
#[test]
fn retries_in_a_full_session_never_extend_a_lease_only_on_the_copy() {
    let (mut start, id) = with_lease(Limits { max_session_reply_bytes: 100, ..Limits::default() });
    let (session, other) = (start.open(), start.open());
    let logs = proptest::collection::vec((3..7_u64, 1..5_u64), 1..10);
    let mut runner = TestRunner::deterministic();
    for is_etcd in [false, true].repeat(1000) {
        let mut log = logs.new_tree(&mut runner).unwrap().current();
        log.sort_by_key(|(_, lowest)| *lowest);
        let mut replica = start.clone();
        let mut early = replica.kv.early_replies().unwrap();
        let renew = |&(seq, lowest)| renewal(is_etcd, id, (session, seq, u64::min(seq, lowest)));
        let fill = numbered(session, 1, 1, get()).to_bytes();
        for command in [fill].into_iter().chain(log.iter().map(renew)) {
            replica.at.time_ms += 1;
            replica.apply_encoded(&command);
            early(replica.at, &command);
        }
        let expired = after_expiry(&replica, id);
        let reply = early(expired, &renewal(is_etcd, id, (other, 1, 1)));
        assert_eq!(reply, None, "an expired lease is confirmed after {log:?}");
    }
}

/// Early replies come from a copy of the state that ignores `CloseSession`. The copy therefore
/// reaches `max_sessions`, and evicts the session that would recognise the retry.
#[test]
fn a_retry_in_a_session_that_only_the_copy_has_evicted_extends_no_lease() {
    let (mut replica, id) = with_lease(Limits { max_sessions: 2, ..Limits::default() });
    let retried = renewal(false, id, (replica.open(), 1, 1));
    replica.apply_encoded(&retried);
    let close = Command::CloseSession { session: replica.open() };
    let mut early = replica.kv.early_replies().unwrap();
    let replies = [close.to_bytes(), Command::OpenSession.to_bytes(), retried].map(|command| {
        replica.at.time_ms += 1;
        replica.apply_encoded(&command);
        early(replica.at, &command)
    });
    let [None, Some(Reply::Opened(other)), None] = replies else {
        panic!("only the new session must be answered early: {replies:?}");
    };
    assert_eq!(early(after_expiry(&replica, id), &renewal(false, id, (other, 1, 1))), None);
}

#[test]
fn a_renewal_and_its_retry_are_early_although_others_use_the_same_number() {
    for is_etcd in [false, true] {
        let (mut replica, id) = with_lease(Limits::default());
        let sessions = [replica.open(), replica.open()];
        let mut early = replica.kv.early_replies().unwrap();
        for session in sessions.repeat(2) {
            for seq in [1, 2] {
                let own = renewal(is_etcd, id, (session, seq, 1));
                let foreign = Principal::User(9).with_header(&own);
                for (command, is_early) in [(foreign, false), (own, true)] {
                    let real = replica.apply_encoded(&command);
                    assert_eq!(early(replica.at, &command), is_early.then_some(real));
                }
            }
        }
    }
}

/// Every kind of change to this user, and to the role `team`.
fn changes_of(user: &str) -> Vec<Action> {
    let name = || user.to_string();
    let role = || "team".to_string();
    let password = || "another hash".to_string();
    let native = |change| Action::Native(Op::ChangeUsers(change));
    let revoke = |right| Change::Revoke { name: name(), grant: on_all_keys(right) };
    let grants = vec![on_all_keys(Right::Admin)];
    let mut actions = vec![
        native(Change::Add { name: name(), password: password(), grants }),
        native(Change::Password { name: name(), password: password() }),
        native(Change::Remove { name: name() }),
        native(grant(user, Right::Admin)),
        native(revoke(Right::Admin)),
        native(revoke(Right::Write)),
        Action::InDatabase(0, revoke(Right::Write)),
        Action::InDatabase(1, grant(user, Right::Read)),
    ];
    let of_roles = [
        RoleChange::AddUser { name: name(), password: password() },
        RoleChange::Password { name: name(), password: password() },
        RoleChange::RemoveUser { name: name() },
        RoleChange::GrantRole { name: name(), role: "root".into() },
        RoleChange::GrantRole { name: name(), role: role() },
        RoleChange::RevokeRole { name: name(), role: role() },
        RoleChange::Grant { role: role(), grant: on_all_keys(Right::Read) },
        RoleChange::Revoke { role: role(), prefix: Bytes::new() },
        RoleChange::RemoveRole { role: role() },
    ];
    actions.extend(of_roles.map(Action::Roles));
    actions
}

/// Whether a user has the same credential `after` as `before`, and no fewer rights.
fn is_login_kept(before: &Users, after: &Users, name: &str) -> bool {
    let (Some(old), Some(new)) = (before.named(name), after.named(name)) else {
        return before.named(name) == after.named(name);
    };
    let user = Principal::User(old.id);
    let rights = |users: &Users| {
        let write = users.allow(user, Right::Write, Range::one(b"k"));
        [users.allow_all(user), users.allow_database(user, 0), write].map(|it| it.is_ok())
    };
    let mut both = rights(before).into_iter().zip(rights(after));
    old.id == new.id && old.password == new.password && both.all(|(had, has)| has || !had)
}

#[test]
fn a_user_counts_as_unaffected_only_if_no_subset_of_the_pending_changes_affects_it() {
    const NAMES: [&str; 5] = ["user1", "user2", "user3", "user4", "new"];
    let mut start = Client::newest();
    start.grant(OWNERLESS).unwrap();
    for grants in [&[(Right::Admin, "")][..], &[], &[(Right::Write, "")], &[]] {
        start.add_user(grants);
    }
    let role = || "team".to_string();
    // Only a user who has a password may change it.
    let with_password =
        |name: &str| RoleChange::Password { name: name.into(), password: "a hash".into() };
    for change in [
        with_password("user2"),
        with_password("user3"),
        RoleChange::AddRole { role: role() },
        RoleChange::Grant { role: role(), grant: on_all_keys(Right::Write) },
        RoleChange::GrantRole { name: "user2".into(), role: role() },
    ] {
        let command = encode(&mut start, &(ADMIN, Action::Roles(change)));
        assert_eq!(start.replica.apply_encoded(&command), Reply::Done);
    }
    let added = Principal::NodeFor(start.revision() + 1);
    let senders = vec![ADMIN, ADMIN, ADMIN, OWNER, OTHER, WITHOUT_GRANTS, added];
    let renewals = [ADMIN, OWNER, OTHER, WITHOUT_GRANTS]
        .map(|user| (user, Action::Etcd(Request::Renew(vec![OWNERLESS]))));
    let changes = NAMES.map(changes_of).concat();
    let change = (proptest::sample::select(senders), proptest::sample::select(changes));
    let logs = proptest::collection::vec((change, proptest::bool::weighted(0.8)), 1..10);
    let mut runner = TestRunner::deterministic();
    let mut logins = 0;
    let mut early = 0;
    for _ in 0..400 {
        let log = logs.new_tree(&mut runner).unwrap().current();
        let mut client = start.clone();
        let mut pending = PendingChanges::after(client.replica.kv.users());
        for (change, is_executed) in &log {
            let command = encode(&mut client, change);
            let (sender, found) = user_command(&command).unwrap();
            pending.note(sender, &found);
            if *is_executed {
                client.replica.apply_encoded(&command);
            }
        }
        for name in NAMES.into_iter().filter(|name| pending.keeps_login(name)) {
            let is_kept = is_login_kept(pending.users(), &client.replica.kv.users(), name);
            assert!(is_kept, "an outdated login of {name} is confirmed: {log:?}");
            logins += 1;
        }
        let actions = Vec::from_iter(log.iter().map(|it| &it.0).chain(&renewals));
        early += compare(start.clone(), &actions);
    }
    assert!(logins > 1000 && early > 1000, "{logins} logins, {early} renewals");
}

/// A lagging node would otherwise deny etcd's snapshot call after the grant was acknowledged.
#[test]
fn a_login_waits_for_a_pending_administrative_grant() {
    let mut client = Client::newest();
    client.add_user(&[(Right::Admin, "")]);
    client.add_user(&[(Right::Read, "")]);
    for (grant, is_kept) in [
        (on_all_keys(Right::Write), true),
        (on_all_keys(Right::Admin), false),
        (Grant::backup(), false),
    ] {
        let mut pending = PendingChanges::after(client.replica.kv.users());
        let name = "user2".into();
        let command = UserCommand::Change(Change::Grant { name, grant });
        pending.note(ADMIN, &command);
        assert_eq!(pending.keeps_login("user2"), is_kept, "{command:?}");
    }
}
