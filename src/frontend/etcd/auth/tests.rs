use super::*;
use crate::frontend::etcd::tests::FrontEnd;
use crate::kv::{Command, Op};
use crate::users::{Change, Grant, Right};

impl FrontEnd {
    /// Returns the revision of the change, which is the id of an added user.
    fn change(&self, change: Change) -> UserId {
        let execute = |command: Command| {
            self.node.execute(Principal::Node.with_header(&command.to_bytes()));
            self.node.last_index()
        };
        let (session, op) = (execute(Command::OpenSession), Op::ChangeUsers(change));
        execute(Command::Execute { session, seq: 1, lowest_unanswered: 1, op })
    }

    fn add(&self, name: &str, right: Right, prefix: &'static str) -> UserId {
        let grants = vec![Grant { right, prefix: prefix.into() }];
        self.change(Change::Add { name: name.into(), password: "hash".into(), grants })
    }

    fn authenticate(&mut self, password: &str) -> Result<String, Status> {
        let request = pb::AuthenticateRequest { name: "ann".into(), password: password.into() };
        let response: pb::AuthenticateResponse =
            self.call("/etcdserverpb.Auth/Authenticate", &request)?;
        Ok(response.token)
    }

    /// A call that only the front end authorizes.
    fn status(&mut self) -> Result<(), Status> {
        self.call("/etcdserverpb.Maintenance/Status", &())
    }
}

/// A client with an unused token of ann, who may write `a/`; and the id of an administrator.
fn with_token() -> (FrontEnd, UserId) {
    let mut front = FrontEnd::new(false);
    let admin = front.add("admin", Right::Admin, "");
    front.node.login = Some(ConnectionIdentity::User(front.add("ann", Right::Write, "a/")));
    front.credentials.token = Some(front.authenticate("secret").unwrap());
    (front, admin)
}

#[test]
fn a_token_has_the_rights_of_its_user_even_beside_a_certificate() {
    let (mut front, admin) = with_token();
    front.credentials.certificate = Some(admin);
    // Only the first call verifies the token.
    let denied = || Err(status::PERMISSION_DENIED);
    assert_eq!(["b", "a/k", "b"].map(|key| front.put(key, 1)), [denied(), Ok(()), denied()]);
    front.credentials.token = Some("invalid".into());
    assert_eq!(front.put("b", 1), Err(status::INVALID_TOKEN));
    front.credentials.token = None;
    assert_eq!(front.put("b", 1), Ok(()));
    front.credentials.certificate = Some(404);
    assert_eq!(front.status(), Err(status::USER_EMPTY));
}

#[test]
fn a_node_that_has_received_no_users_does_not_call_a_token_invalid() {
    let mut replacement = FrontEnd::new(true);
    replacement.credentials = with_token().0.credentials.clone();
    let read = replacement.call::<()>("/etcdserverpb.KV/Range", &());
    assert_eq!(read, Err(status::STARTING));
    assert_eq!(replacement.put("a/k", 1), Err(status::STARTING));
}

#[test]
fn a_node_that_has_received_no_users_does_not_call_a_certificate_anonymous() {
    let mut replacement = FrontEnd::new(true);
    replacement.credentials.has_certificate = true;
    assert_eq!(replacement.put("a/k", 1), Err(status::STARTING));
}

#[test]
fn a_verified_token_ends_with_its_password_or_its_user() {
    let (name, password) = (|| "ann".into(), "new hash".into());
    for change in [Change::Password { name: name(), password }, Change::Remove { name: name() }] {
        let (mut front, _) = with_token();
        assert_eq!(front.status(), Ok(()));
        front.change(change);
        assert_eq!(front.status(), Err(status::INVALID_TOKEN), "a revoked token works");
    }
}

#[test]
fn a_verification_is_remembered_only_until_the_token_expires() {
    let (mut front, _) = with_token();
    assert_eq!(front.status(), Ok(()));
    // Under the text of a forged token, only the remembered verification makes it valid.
    let remembered = front.server.tokens.verified.lock().drain().next().unwrap().1;
    front.server.tokens.verified.lock().insert("forged".into(), remembered);
    front.credentials.token = Some("forged".into());
    assert_eq!(front.status(), Ok(()));
    for verified in front.server.tokens.verified.lock().values_mut() {
        verified.expires_s = 0;
    }
    assert_eq!(front.status(), Err(status::INVALID_TOKEN));
}

/// Anyone with a backup can sign a token, but not with a key that the cluster knows.
#[test]
fn a_token_is_refused_unless_the_cluster_knows_its_key() {
    let (mut front, _) = with_token();
    let users = front.server.context.api.users();
    assert_eq!(front.status(), Ok(()));
    let forged = Signer::generate().unwrap().sign(users.named("ann").unwrap(), u64::MAX);
    front.credentials.token = Some(forged);
    assert_eq!(front.status(), Err(status::INVALID_TOKEN), "a forged token works");
}

#[test]
fn an_empty_or_wrong_password_gets_no_token() {
    let (mut front, _) = with_token();
    assert_eq!(front.authenticate(""), Err(status::AUTH_FAILED));
    front.node.login = None;
    assert_eq!(front.authenticate("wrong"), Err(status::AUTH_FAILED));
}

#[test]
fn anonymous_clients_get_only_the_member_list_without_a_revision() {
    for mut front in [with_token().0, FrontEnd::new(true)] {
        front.credentials.token = None;
        for (service, methods) in [
            ("etcdserverpb.KV", "Range Put Txn DeleteRange Compact"),
            ("etcdserverpb.Watch", "Watch"),
            (
                "etcdserverpb.Lease",
                "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases",
            ),
            ("etcdserverpb.Maintenance", "Status Alarm Defragment MoveLeader Snapshot"),
            (
                "etcdserverpb.Auth",
                "AuthEnable AuthDisable UserAdd UserGet UserList UserDelete UserChangePassword",
            ),
            (
                "etcdserverpb.Auth",
                "UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete",
            ),
            ("etcdserverpb.Auth", "RoleGrantPermission RoleRevokePermission"),
            ("v3lockpb.Lock", "Lock Unlock"),
            ("v3electionpb.Election", "Campaign Proclaim Leader Observe Resign"),
        ] {
            for method in methods.split(' ') {
                let result = front.call::<()>(&format!("/{service}/{method}"), &());
                assert_eq!(result, Err(status::USER_EMPTY), "{method}");
            }
        }
        let list: pb::MemberListResponse =
            front.call("/etcdserverpb.Cluster/MemberList", &()).unwrap();
        assert_eq!((list.members.len(), list.header.unwrap().revision), (1, 0));
    }
}

#[test]
fn a_leadership_transfer_is_requested_with_the_callers_rights() {
    let (mut front, _) = with_token();
    let result = front.call::<()>("/etcdserverpb.Maintenance/MoveLeader", &());
    assert_eq!(result, Err(status::BAD_TRANSFEREE));
    assert_eq!(front.node.requester, front.node.login);
}

#[test]
fn checking_their_tokens_takes_no_room_from_the_requests() {
    let (mut front, _) = with_token();
    assert_eq!(front.status(), Ok(()));
    let request = pb::RangeRequest { key: "a/k".into(), ..Default::default() };
    // More than half of the node's limit on requests.
    let calls =
        Vec::from_iter((0..17_000).map(|_| front.begin("/etcdserverpb.KV/Range", &request)));
    assert!(calls.iter().all(|(_, answer)| answer.is_empty()), "a call was refused");
}

#[test]
fn a_watch_whose_token_cannot_be_confirmed_gets_an_error_that_clients_retry() {
    let (mut front, _) = with_token();
    front.node.is_stale = true;
    assert_eq!(front.status(), Err(status::NO_LEADER), "an unverified token works");
    let refusal = front.call::<()>("/etcdserverpb.Watch/Watch", &()).unwrap_err();
    assert_eq!(refusal.code, Code::Unavailable);
    assert_ne!(refusal, status::NO_LEADER);
}

impl FrontEnd {
    /// A token of ann.
    fn token_until(&self, expires_s: u64) -> String {
        let users = self.server.context.api.users();
        let ann = users.named("ann").unwrap();
        let signer = self.server.tokens.signer.get().unwrap().as_ref().unwrap();
        signer.sign(ann, expires_s)
    }
}

#[test]
fn a_token_is_cached_with_its_own_expiry() {
    let (mut front, _) = with_token();
    let expires_s = now_s() + 3600;
    let token = front.token_until(expires_s);
    front.credentials.token = Some(token.clone());
    // The second call finds the token in the cache, and must not extend it.
    for _ in 0..2 {
        assert_eq!(front.put("a/k", 1), Ok(()));
        let cached_s = front.server.tokens.verified.lock()[&token].expires_s;
        assert_eq!(cached_s, expires_s, "a cached token outlives its expiry");
    }
}

#[test]
fn a_token_is_refused_from_the_second_of_its_expiry_even_if_it_is_cached() {
    let (mut front, _) = with_token();
    let expires_s = now_s();
    let user = front.server.context.api.users().named("ann").unwrap().id;
    let token = front.token_until(expires_s);
    front.credentials.token = Some(token.clone());
    assert_eq!(front.status(), Err(status::INVALID_TOKEN));
    let claim = Verified { user, hash: "hash".into(), expires_s };
    front.server.tokens.verified.lock().insert(token, claim);
    assert_eq!(front.status(), Err(status::INVALID_TOKEN));
}

#[test]
fn a_login_gets_a_token_for_one_day() {
    let before_s = now_s();
    let (front, _) = with_token();
    let users = front.server.context.api.users();
    let token = front.credentials.token.as_deref().unwrap();
    let signed = token::verify(token, |id| users.get(id), 0).unwrap();
    assert!((before_s..=now_s()).contains(&(signed.expires_s - 86_400)));
}

#[test]
fn a_token_is_refused_if_its_confirmation_reveals_a_new_password() {
    for is_cached in [false, true] {
        let (mut front, _) = with_token();
        if is_cached {
            assert_eq!(front.status(), Ok(()));
        }
        let (_call, answer) = front.begin("/etcdserverpb.Lease/LeaseLeases", &());
        front.change(Change::Password { name: "ann".into(), password: "new hash".into() });
        while front.server.flush(&mut front.node) {}
        assert_eq!(answer.try_recv().unwrap(), Err(status::INVALID_TOKEN));
    }
}

#[test]
fn a_role_gets_exactly_the_requested_permission_or_none() {
    use pb::PermissionType::{Read, ReadWrite, Write};

    let mut front = FrontEnd::new(false);
    for (key, end, prefix) in [
        ("a/", "a0", Some("a/")),
        ("\0", "\0", Some("")),
        ("", "\0", Some("")),
        ("a/", "", None),
        ("\0", "", None),
        ("a/", "a/z", None),
        ("a/", "a1", None),
        ("a/", "\0", None),
        ("\0", "a", None),
    ] {
        for (kind, right) in
            [(Read, Some(Right::Read)), (ReadWrite, Some(Right::Write)), (Write, None)]
        {
            let name = format!("{key:?} to {end:?} as {right:?}");
            let add = pb::AuthNameRequest { name: name.clone() };
            front.call::<()>("/etcdserverpb.Auth/RoleAdd", &add).unwrap();
            let grant = pb::AuthRoleGrantPermissionRequest {
                name: name.clone(),
                perm: Some(pb::Permission {
                    perm_type: kind as i32,
                    key: key.into(),
                    range_end: end.into(),
                }),
            };
            let result = front.call::<()>("/etcdserverpb.Auth/RoleGrantPermission", &grant);
            let expected = prefix.map(Bytes::from).zip(right);
            assert_eq!(result.is_ok(), expected.is_some(), "{name}");
            let role = front.server.context.api.users().roles().roles[&name].clone();
            assert_eq!(Vec::from_iter(role), Vec::from_iter(expected), "{name}");
        }
    }
}

#[test]
fn a_user_neither_sees_nor_changes_other_users_and_takes_no_snapshot() {
    let (mut front, _) = with_token();
    let named = |name: &str| pb::AuthNameRequest { name: name.into() };
    assert_eq!(front.call("/etcdserverpb.Auth/UserGet", &named("ann")), Ok(()));
    for (method, name) in [
        ("Auth/UserGet", "admin"),
        ("Auth/UserGet", "missing"),
        ("Auth/UserList", ""),
        ("Auth/UserAdd", "new"),
        ("Auth/UserDelete", "ann"),
        ("Auth/RoleGet", "root"),
        ("Auth/RoleList", ""),
        ("Auth/RoleAdd", "new"),
        ("Maintenance/Snapshot", ""),
    ] {
        let result = front.call::<()>(&format!("/etcdserverpb.{method}"), &named(name));
        assert_eq!(result, Err(status::PERMISSION_DENIED), "{method} {name}");
    }
}
