//! The requests of `kv::api::administration`. Their types are private, so a variant is written as
//! a tuple of its number and its fields, which has the same encoding.

use bytes::Bytes;
use raftkv::kv::{Command, Maintenance, Op, Quota};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisRequest;
use raftkv::testkit::etcd::Request;
use raftkv::users::{Grant, Principal, Right};
use raftkv::wire::codec::to_bytes;

use super::redis::{Job, Mode};
use super::{Client, EPOCH_MS, Generator, Input};

pub const PREFIX: u8 = 245;

#[rustfmt::skip]
pub enum Kind { Execute, AddTokenKey, ChangeRoles, Import, Limit }

#[rustfmt::skip]
enum DatabaseOp { ChangeUsers, SetQuota }

#[rustfmt::skip]
enum Role {
    Enable, Disable, AddUser, RemoveUser, Password, Assign, Unassign, Add, Remove, Grant, Revoke,
}

#[rustfmt::skip]
enum Import { Lease, NewLease, Put, Delete, Compact }

impl Generator {
    pub fn administer(&mut self, kind: Kind, body: &[u8]) {
        let seq = self.next_index();
        let head = to_bytes(&(PREFIX, kind as u8, self.client.session, seq, seq));
        self.submit_with_retries(&[&head, body].concat().into());
    }

    /// Sends requests as one of the users, and then returns to the administrator.
    fn try_rights(&mut self, root: Client) {
        let ids: Vec<_> = self.store.users().iter().map(|user| user.id).collect();
        self.log_in(Principal::User(self.pick(&ids)));
        self.repeat(3, Self::any_request);
        match self.below(6) {
            0 => self.etcd(&Request::Compact(self.revision())),
            1 => self.administer(Kind::ChangeRoles, &self.role_change()),
            2 => {
                let restore = Maintenance::Restore { database: 1, keys: 2, revision: 3 };
                self.submit(&restore.to_bytes());
            }
            // The grants, the roles, and the first revision.
            _ => self.query(&self.pick(&[vec![PREFIX], vec![PREFIX, 1], vec![PREFIX, 2]]).into()),
        }
        let session = self.client.session;
        self.submit(&Command::CloseSession { session }.to_bytes());
        self.client = root;
    }

    pub fn database_grants(&mut self) {
        let begin = Command::Begin { name: "root".into(), password: "a hash".into() };
        self.apply(Principal::Node.with_header(&begin.to_bytes()));
        let root = self.log_in(Principal::User(self.store.revision()));
        for byte in [1_u8, 2, 1] {
            let command = to_bytes(&(PREFIX, Kind::AddTokenKey as u8, [byte; 32]));
            self.submit(&command);
            self.apply(Principal::Node.with_header(&command));
        }
        for _ in 0..60 {
            for database in [0_u8, 1] {
                let op = (database, DatabaseOp::ChangeUsers as u8, self.user_change());
                self.administer(Kind::Execute, &to_bytes(&op));
            }
            if self.one_in(4) {
                self.execute(Op::ChangeUsers(self.user_change()));
            }
            self.try_rights(root);
        }
    }

    fn set_database_quota(&mut self, database: u8, quota: Option<Quota>, policy: Option<u64>) {
        let op = (database, DatabaseOp::SetQuota as u8, quota, policy);
        self.administer(Kind::Execute, &to_bytes(&op));
    }

    pub fn database_quotas(&mut self) {
        let smallest = Quota::Bytes(1 << 16);
        self.set_quota(200_000);
        for policy in 0..8 {
            self.set_database_quota(1, Some(smallest), Some(policy));
            let quotas = [smallest, Quota::Automatic, Quota::Unlimited, Quota::Bytes(1 << 20)];
            self.set_database_quota(0, Some(quotas[policy as usize % 4]), None);
            let shared = self.pick(&["noeviction", "allkeys-lru"]);
            self.run(&format!("SETMEMORY maxmemory-policy {shared}"));
            for _ in 0..20 {
                self.pass_time();
                let key = self.below(12);
                let calls = vec![
                    self.words(&format!("SETRANGE {key} 15000 x")),
                    self.words(&self.pick(&[
                        format!("EXPIRE {key} {}", 1000 + key),
                        format!("EXPIRE {key} 900"),
                        format!("MOVE {key} 1"),
                        format!("DEL {key}"),
                    ])),
                ];
                self.redis(&[Job::new(Mode::Pipeline, self.pick(&[0, 1, 1, 2]), calls)]);
            }
            self.write(policy % 5, "k", 9000);
            self.run("SWAPDB 1 2");
        }
    }

    /// Commands of every kind while all shares are full, and their keys are read. Keys that are
    /// written together tie as victims.
    pub fn full_shares(&mut self) {
        self.set_quota(3 << 16);
        for _ in 0..6 {
            let shared = self.pick(&["noeviction", "allkeys-lru", "volatile-lru"]);
            self.run(&format!("SETMEMORY maxmemory-policy {shared}"));
            for database in [1, 2] {
                self.set_database_quota(database, Some(Quota::Bytes(1 << 16)), Some(self.below(8)));
            }
            self.repeat(12, |it| {
                let (database, other) = (it.pick(&[0, 1, 2]), it.pick(&[0, 1, 2]));
                let key = || "k".repeat(it.pick(&[1, 40])) + &it.below(20).to_string();
                let mut lines =
                    Vec::from_iter((0..12).map(|_| format!("SETRANGE {} 3000 x", key())));
                lines.extend([
                    format!("EXPIRE {} {}", key(), it.pick(&[1, 900])),
                    format!("COPY {} {} DB {other}", key(), key()),
                    format!("MOVE {} {other}", key()),
                ]);
                lines.extend((0..4).map(|_| format!("SET {} {}", key(), "v".repeat(900))));
                let read = RedisRequest::new(database, &["EXISTS", &key(), &key(), &key()]);
                let calls = lines.iter().map(|line| it.words(line)).collect();
                it.redis(&[Job::new(Mode::Pipeline, database, calls)]);
                it.query(&read.unwrap().query().unwrap());
                it.any_request();
            });
        }
    }

    fn role_change(&self) -> Bytes {
        let name = self.pick(&["ann", "ann", "bob", "bob", "root"]);
        let role = self.pick(&["app", "app", "web", "web", "root"]);
        let prefix = self.pick(&["", "a", "a/"]);
        match self.below(16) {
            0 => to_bytes(&(Role::Disable as u8)),
            1 | 2 => to_bytes(&(Role::AddUser as u8, name, "a hash")),
            3 => to_bytes(&(Role::RemoveUser as u8, name)),
            4 => to_bytes(&(Role::Password as u8, name, "another hash")),
            5..8 => to_bytes(&(Role::Assign as u8, name, role)),
            8 => to_bytes(&(Role::Unassign as u8, name, role)),
            9 | 10 => to_bytes(&(Role::Add as u8, role)),
            11 => to_bytes(&(Role::Remove as u8, role)),
            12 => to_bytes(&(Role::Revoke as u8, role, prefix)),
            _ => {
                let grant =
                    Grant { right: self.pick(&[Right::Read, Right::Write]), prefix: prefix.into() };
                to_bytes(&(Role::Grant as u8, role, grant))
            }
        }
    }

    pub fn roles(&mut self) {
        let change = |it: &mut Self| it.administer(Kind::ChangeRoles, &it.role_change());
        self.administer(Kind::ChangeRoles, &[Role::Enable as u8]);
        self.repeat(60, change);
        self.record(Input::Snapshot);
        for body in [
            to_bytes(&(Role::AddUser as u8, "root", "a hash")),
            to_bytes(&(Role::Assign as u8, "root", "root")),
            to_bytes(&(Role::Enable as u8)),
        ] {
            self.administer(Kind::ChangeRoles, &body);
        }
        let id = self.store.users().named("root").unwrap().id;
        let root = self.log_in(Principal::User(id));
        for _ in 0..40 {
            self.repeat(5, change);
            self.try_rights(root);
        }
    }

    fn import_step(&self) -> Bytes {
        let revision = self.revision() + self.pick(&[0, 0, 30]);
        let id = self.pick(&[7, -7, i64::MAX]);
        let lease = (id, 5000_u64, 1 + self.below(5000));
        match self.below(12) {
            0 | 1 => to_bytes(&(Import::Lease as u8, lease)),
            2 => to_bytes(&(Import::NewLease as u8, lease)),
            3 | 4 => to_bytes(&(Import::Delete as u8, self.key(), revision)),
            5 => to_bytes(&(Import::Compact as u8, revision)),
            _ => {
                let created = self.one_in(2).then(|| self.revision());
                let put = (self.key(), self.value(), revision, created, 1 + self.below(3));
                // Until it is deleted, with a lease, or with a TTL.
                let lives = [to_bytes(&0_u8), to_bytes(&(1_u8, id)), to_bytes(&(2_u8, 300_u64))];
                [to_bytes(&(Import::Put as u8, put)), self.pick(&lives)].concat().into()
            }
        }
    }

    pub fn imports(&mut self) {
        for round in 0..80 {
            let steps = self.up_to(4, || self.import_step());
            let body = [&to_bytes(&steps.len())[..], &steps.concat()].concat();
            self.administer(Kind::Import, &to_bytes(&body));
            self.repeat(2, Self::etcd_request);
            self.native_request();
            if round == 70 {
                self.maintain(Maintenance::ShortFork { unix_ms: EPOCH_MS });
                self.log_in(Principal::Anonymous);
            }
        }
    }
}
