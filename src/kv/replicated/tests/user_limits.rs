//! Users' limits as replicated state.

use super::client::*;
use crate::kv::api::administration::Administration;
use crate::kv::etcd::request::Request;
use crate::kv::policy::cluster_version::{V10_OUTAGES, V11_BOUNDS};
use crate::kv::{Kv, Reply};
use crate::machine::StateMachine;
use crate::users::{Change, Grant, LimitChange, Principal, Right, UserLimits};

type Setting<T> = Option<Option<T>>;

impl Client {
    fn limit(&mut self, user: u64, share: Setting<u8>, connections: Setting<u32>) -> Reply {
        let change = LimitChange { name: format!("user{user}"), share, connections };
        let command = Administration::Limit(self.numbers(), change).to_bytes();
        assert_eq!(Kv::level_of(&command), V11_BOUNDS);
        self.replica.apply_encoded(&self.principal.with_header(&command))
    }

    fn limits(&self, user: u64) -> (Option<u8>, Option<u32>) {
        let UserLimits { share, connections } = self.replica.kv.users.limits(user);
        (share, connections)
    }

    fn change(&mut self, change: &Change) {
        self.replica.kv.users.change(0, Principal::Node, change).unwrap();
    }
}

/// The client of the administrator, user 1. Users 2 and up may write everything.
fn with_users(mut client: Client, others: usize) -> Client {
    (0..=others).for_each(|_| drop(client.redis("SET k v")));
    client.principal = client.add_user(&[(Right::Admin, "")]);
    (0..others).for_each(|_| _ = client.add_user(&[(Right::Write, "")]));
    client
}

#[test]
fn each_limit_is_set_and_lifted_by_itself_and_survives_a_snapshot() {
    let mut client = with_users(Client::newest(), 2);
    for (share, connections, expected) in [
        (Some(Some(20)), None, (Some(20), None)),
        (None, Some(Some(u32::MAX)), (Some(20), Some(u32::MAX))),
        (Some(Some(0)), None, (Some(0), Some(u32::MAX))),
        (Some(None), None, (None, Some(u32::MAX))),
        (Some(Some(100)), Some(None), (Some(100), None)),
        (Some(None), Some(None), (None, None)),
    ] {
        assert_eq!(client.limit(3, share, connections), Reply::Done);
        client.restart();
        assert_eq!([client.limits(2), client.limits(3)], [(None, None), expected]);
    }
}

#[test]
fn replicas_with_different_limits_have_different_digests() {
    let [one, other] = [10, 20].map(|share| {
        let mut client = with_users(Client::newest(), 1);
        client.limit(2, Some(Some(share)), None);
        client.replica.kv.digest()
    });
    assert_ne!(one, other);
}

#[test]
fn only_an_administrator_limits_and_only_others_and_only_from_cluster_version_11() {
    let suspend = |client: &mut Client, user| client.limit(user, Some(Some(0)), None);
    assert_eq!(suspend(&mut with_users(Client::at_version(V10_OUTAGES), 1), 2), Reply::NotYet);

    let mut client = with_users(Client::newest(), 2);
    assert!(
        matches!(suspend(&mut client, 1), Reply::Refused(why) if why.contains("administrator"))
    );
    assert_eq!(client.limit(1, Some(None), Some(None)), Reply::Done);
    assert!(matches!(suspend(&mut client, 9), Reply::Refused(why) if why.contains("no user")));
    assert!(matches!(suspend(&mut client.copy_as(Principal::NodeFor(2)), 3), Reply::Denied(_)));

    // Otherwise a cluster could end up with a suspended administrator alone.
    assert_eq!(suspend(&mut client, 2), Reply::Done);
    let grant = Grant { right: Right::Admin, prefix: "".into() };
    client.change(&Change::Grant { name: "user2".into(), grant });
    assert_eq!(client.copy_as(Principal::NodeFor(2)).redis("GET k"), "$1 v");
}

#[test]
fn a_suspended_user_is_denied_everything_until_its_share_is_lifted() {
    let mut client = with_users(Client::newest(), 1);
    let user = Principal::NodeFor(2);
    let admin = std::mem::replace(&mut client.principal, user);
    let lease = client.grant(0).unwrap();
    client.principal = admin;

    for (share, is_allowed) in [(Some(0), false), (Some(1), true), (Some(0), false), (None, true)] {
        assert_eq!(client.limit(2, Some(share), None), Reply::Done);
        let mut client = client.copy_as(user);
        for line in ["GET k", "SET k w", "DBSIZE", "KEYS *", "PUBLISH c m", "FLUSHDB"] {
            let reply = client.redis(line);
            assert_eq!(!reply.contains("is suspended"), is_allowed, "{line}: {reply}");
        }
        assert_eq!(client.run(put("k", "w")).is_ok(), is_allowed);
        assert_eq!(client.send(Request::Renew(vec![lease])).is_ok(), is_allowed);
        assert_eq!(client.grant(0).is_ok(), is_allowed);
        let password = Change::Password { name: "user2".into(), password: String::new() };
        assert_eq!(client.replica.kv.users.change(0, user, &password).is_ok(), is_allowed);
    }
}

#[test]
fn a_snapshot_holds_the_most_limits_and_a_removed_user_makes_room() {
    let mut client = with_users(Client::newest(), 257);
    for user in 2..=257 {
        assert_eq!(client.limit(user, None, Some(Some(user as u32))), Reply::Done);
    }
    assert!(matches!(client.limit(258, Some(Some(5)), None), Reply::Refused(_)));
    assert_eq!(client.limit(257, Some(Some(5)), None), Reply::Done);
    client.change(&Change::Remove { name: "user2".into() });
    assert_eq!(client.limit(258, Some(Some(5)), None), Reply::Done);

    client.restart();
    let limits = [2, 3, 257, 258].map(|user| client.limits(user));
    assert_eq!(limits, [(None, None), (None, Some(3)), (Some(5), Some(257)), (Some(5), None)]);
}
