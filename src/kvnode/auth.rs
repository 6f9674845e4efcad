//! Authentication options: the first administrator, and the refusal to expose an unprotected port.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::kv::{Command, Kv, Op, Reply};
use crate::machine::StateMachine;
use crate::node::{Config, Danger, Handle, Outcome};
use crate::raft::{Raft, RoleName};
use crate::users::{self, Change, Grant, MAX_PASSWORD, Principal, Right, hash};
use crate::util::input;

const ADMIN: &str = "admin";

/// Alternative to `--admin-password-file`.
pub(super) const PASSWORD: &str = "RAFTKV_ADMIN_PASSWORD";

/// Timeout of one attempt to create the first administrator.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long after its start a node may reset the administrator's password.
const RESET_TIME: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub(super) struct AuthArgs {
    /// Require authentication. If the cluster has no users yet, create the administrator `admin`
    /// with the password in the first line of this file (or in RAFTKV_ADMIN_PASSWORD). `kvcli user`
    /// adds others.
    #[arg(long, env = "RAFTKV_ADMIN_PASSWORD_FILE", value_name = "FILE")]
    admin_password_file: Option<PathBuf>,
    /// Reset a lost password: when this node leads, give `admin` the password of
    /// --admin-password-file, and make it an administrator. Set it on all nodes, for one start.
    #[arg(long, env = "RAFTKV_RESET_ADMIN_PASSWORD")]
    pub reset_admin_password: bool,
    /// Require authentication, in a cluster that already has users. A new cluster needs
    /// --admin-password-file.
    #[arg(long, env = "RAFTKV_REQUIRE_LOGIN")]
    require_login: bool,
    /// Answer SENTINEL address lookups without a login, for Redis clients that have a password only
    /// for the data. Anyone who reaches the port can then read the members' addresses.
    #[arg(long, env = "RAFTKV_OPEN_SENTINEL")]
    pub open_sentinel: bool,
    /// Allow a non-loopback address even if anyone on the network can then access all data, read
    /// passwords or impersonate a node.
    #[arg(long, env = "RAFTKV_INSECURE")]
    insecure: bool,
    #[arg(skip = std::env::var(PASSWORD).ok().filter(|password| !password.is_empty()))]
    pub admin_password: Option<String>,
}

impl AuthArgs {
    pub fn requires_login(&self) -> bool {
        self.require_login || self.admin_password_file.is_some() || self.admin_password.is_some()
    }

    /// Refuses a password variable that would count as unset, and so leave a new cluster open.
    pub fn check_variable(&self, is_first_start: bool) -> Result<(), String> {
        if is_first_start && !self.requires_login() && std::env::var_os(PASSWORD).is_some() {
            return Err(format!(
                "{PASSWORD} is empty, or not UTF-8: give it a password. To start without users, \
                 unset it"
            ));
        }
        Ok(())
    }

    /// The command that creates the first administrator, if a password is configured.
    pub fn first_administrator(&self) -> Result<Option<Command>, String> {
        let password = match &self.admin_password_file {
            None => self.admin_password.clone(),
            Some(path) => {
                let read = File::open(path).and_then(|file| input::password(file, MAX_PASSWORD));
                Some(read.map_err(|why| format!("cannot read {}: {why}", path.display()))?)
            }
        };
        if self.reset_admin_password && password.is_none() {
            return Err("--reset-admin-password needs --admin-password-file".into());
        }

        let begin = |password: String| {
            let password = hash(&password);
            let password = password.map_err(|why| format!("the administrator's password: {why}"));
            Ok::<_, String>(Command::Begin { name: ADMIN.into(), password: password? })
        };
        password.map(begin).transpose()
    }

    pub fn is_insecure(&self) -> bool {
        self.insecure
    }
}

/// What an attacker who reaches the port could do, and the remedy.
pub(super) fn danger(config: &Config) -> Option<Danger> {
    config.find_danger(
        "anyone who reaches this port has full access: enable authentication with \
         --admin-password-file (--require-login if users exist) or --tls-client-auth",
        "passwords would be readable on the network, and anyone who reaches this port could \
         impersonate a node: give the nodes certificates (`kvcli tls init`), or at least a \
         --cluster-secret-file",
    )
}

/// Adds the first administrator as soon as this node leads, unless there are users by then.
pub(super) fn create_admin(node: &Handle<Kv>, begin: &Command) {
    let mut first = users::Users::default();
    if let Command::Begin { name, password } = begin
        && first.begin(1, name, password).is_ok()
    {
        node.expect_users(first);
    }

    let users = || node.with_machine(StateMachine::users);
    let leads = |raft: &Raft| raft.role() == RoleName::Leader;
    while !node.is_stopping() {
        // Read the index first, or the wait could miss the entry that adds a user.
        let applied = node.with_raft(Raft::applied_index);
        if !users().is_empty() {
            break;
        }
        if !node.with_raft(leads) {
            // A follower must return as soon as it has users: `reset_admin` runs next, and would
            // not notice a password that was changed during this wait.
            node.wait_until(Duration::MAX, |raft| leads(raft) || raft.applied_index() > applied);
            continue;
        }

        match node.start(begin.to_bytes(), TIMEOUT) {
            Ok(pending) => drop(pending.wait(TIMEOUT)),
            // The cluster version is still too low, or leadership was lost. Retry.
            Err(_) => drop(node.wait_until(Duration::from_millis(200), |_| false)),
        }
    }

    if let Some(admin) = users().named(ADMIN) {
        log::info!("this cluster has users; the first administrator is \"{}\"", admin.name);
    }
}

/// Gives the administrator of `begin` its password and rights as soon as this node leads.
///
/// A follower gives up once that user changes. After a failover it would otherwise replace the
/// password that was chosen since.
pub(super) fn reset_admin(node: &Handle<Kv>, begin: &Command) {
    let Command::Begin { name, password } = begin else {
        return;
    };
    log::warn!("the password of \"{name}\" will be reset if this node leads within {RESET_TIME:?}");
    let admin = || node.with_machine(StateMachine::users).named(name).cloned();

    let began = Instant::now();
    let mut before = None;
    while !node.is_stopping() {
        let leads =
            node.wait_until(Duration::from_millis(100), |raft| raft.role() == RoleName::Leader);
        if began.elapsed() > RESET_TIME
            || before.as_ref().is_some_and(|earlier| *earlier != admin())
        {
            return log::info!("this node will not reset the password of \"{name}\"");
        }

        if !leads {
            // While the node replays its log, the user may change for earlier reasons.
            let has_caught_up =
                |raft: &Raft| raft.leader().is_some() && raft.applied_index() >= raft.last().index;
            if before.is_none() && node.wait_until(Duration::from_millis(100), has_caught_up) {
                before = Some(admin());
            }
            continue;
        }

        // This node's own changes must not end its attempts.
        before = None;
        match try_reset(node, name, password) {
            Some(Reply::Done) => {
                log::warn!("the password of \"{name}\" is reset. Remove --reset-admin-password");
                return;
            }
            Some(Reply::Refused(why) | Reply::Denied(why)) => {
                return log::error!("cannot reset the password of \"{name}\": {why}");
            }
            _ => drop(node.wait_until(Duration::from_millis(200), |_| false)),
        }
    }
}

/// Returns the first reply that is no success, or else the last. Repeating it does no harm.
fn try_reset(node: &Handle<Kv>, name: &str, password: &str) -> Option<Reply> {
    let submit = |command: Command| {
        let command = Principal::Node.with_header(&command.to_bytes());
        match node.start(command, TIMEOUT).ok()?.wait(TIMEOUT) {
            Outcome::Reply(reply) => Some(reply),
            _ => None,
        }
    };

    // Once this is applied, so are all earlier changes of the users.
    let Reply::Opened(session) = submit(Command::OpenSession)? else {
        return None;
    };

    let (name, password) = (name.to_owned(), password.to_owned());
    let grant = Grant { right: Right::Admin, prefix: Default::default() };
    let changes = match node.with_machine(StateMachine::users).named(&name) {
        None => vec![Change::Add { name, password, grants: vec![grant] }],
        Some(user) => {
            let lacks_right = !user.grants.contains(&grant);
            let grant = lacks_right.then(|| Change::Grant { name: name.clone(), grant });
            [Change::Password { name, password }].into_iter().chain(grant).collect()
        }
    };

    let mut replies = (1..).zip(changes).map(|(seq, change)| {
        submit(Command::Execute {
            session,
            seq,
            lowest_unanswered: seq,
            op: Op::ChangeUsers(change),
        })
    });
    replies.find(|reply| *reply != Some(Reply::Done)).unwrap_or(Some(Reply::Done))
}

// The name must be one that the store takes.
const _: () = assert!(ADMIN.len() <= users::MAX_NAME);
