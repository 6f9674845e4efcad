//! Who is let in: the first administrator, and where a node listens without users.

use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::time::Duration;

use crate::kv::{Command, Kv};
use crate::machine::StateMachine;
use crate::node::{Config, Danger, Handle};
use crate::raft::RoleName;
use crate::users::{self, hash};

/// The name of the first administrator.
const ADMIN: &str = "admin";

/// The variable with the first administrator's password, if it stands in no file.
const PASSWORD: &str = "RAFTKV_ADMIN_PASSWORD";

/// How long the first administrator may take into the log, before the node tries again.
const PATIENCE: Duration = Duration::from_secs(5);

/// The options of `kvnode` that say who is let in.
#[derive(clap::Args)]
pub(super) struct AccessArgs {
    /// Serve nobody who has not logged in. The administrator `admin` gets the password in the first
    /// line of this file, if the cluster has no users yet; `kvcli user` adds others. The variable
    /// RAFTKV_ADMIN_PASSWORD can have the password itself.
    #[arg(long, env = "RAFTKV_ADMIN_PASSWORD_FILE", value_name = "FILE")]
    admin_password_file: Option<PathBuf>,
    /// Serve nobody who has not logged in: for a cluster that has users already. A new one needs
    /// --admin-password-file.
    #[arg(long, env = "RAFTKV_REQUIRE_LOGIN")]
    require_login: bool,
    /// Let other machines reach this node although anybody there may do everything, read passwords,
    /// or pretend to be a node.
    #[arg(long, env = "RAFTKV_INSECURE")]
    insecure: bool,
}

impl AccessArgs {
    /// Whether nobody is served who has not logged in.
    pub fn requires_login(&self) -> bool {
        self.require_login || self.admin_password_file.is_some() || password_in_variable().is_some()
    }

    /// The command that adds the first administrator, if this node has the password.
    ///
    /// # Errors
    /// A sentence, if there is a file and no password in it.
    pub fn first_administrator(&self) -> Result<Option<Command>, String> {
        let password = match &self.admin_password_file {
            None => password_in_variable(),
            Some(path) => {
                let read = std::fs::read_to_string(path);
                let text = read.map_err(|why| format!("cannot read {}: {why}", path.display()))?;
                Some(text.lines().next().unwrap_or_default().to_string())
            }
        };
        let begin = |password: String| {
            let password = hash(&password);
            let password = password.map_err(|why| format!("the administrator's password: {why}"));
            Ok::<_, String>(Command::Begin {
                name: ADMIN.into(),
                password: password?,
            })
        };
        password.map(begin).transpose()
    }

    /// What strangers could do whom the network lets through, and what helps; `None` if nothing.
    pub fn danger(&self, config: &Config) -> Option<Danger> {
        let tls = config.tls.as_ref();
        let certificates = tls.and_then(|tls| tls.settings());
        let are_clients_known = certificates.is_some_and(|tls| tls.asks_clients);
        let are_nodes_known = tls.is_some_and(|tls| !tls.takes_plain(false));
        let what = if !self.requires_login() && !are_clients_known {
            "whoever reaches this port may read and change everything: give the password of an \
             administrator, with --admin-password-file (with --require-login if there is one), or \
             have clients show certificates, with --tls-client-auth"
        } else if !are_nodes_known {
            "passwords would be readable on the network, and whoever reaches this port could \
             pretend to be a node: give the nodes certificates (`kvcli tls init`), or at least a \
             --cluster-secret-file"
        } else {
            return None;
        };
        Some(Danger {
            what: what.into(),
            ends_with_users: are_nodes_known,
        })
    }

    /// Whether the node was told to listen for others all the same.
    pub fn is_insecure(&self) -> bool {
        self.insecure
    }
}

fn password_in_variable() -> Option<String> {
    std::env::var(PASSWORD).ok().filter(|it| !it.is_empty())
}

/// Refuses a node that would let in everybody, before its folder is touched. An address that only
/// the log knows is looked at when the node listens there.
///
/// # Errors
/// A sentence that says what to do.
pub(super) fn check(config: &Config) -> Result<(), String> {
    let listens = config.listens_at(None).into_iter();
    // One that cannot be looked up is refused when the node listens there.
    for listens in listens.chain(config.admin_listen.clone()) {
        for address in listens.to_socket_addrs().into_iter().flatten() {
            config.danger_at(address)?;
        }
    }
    Ok(())
}

/// Adds the first administrator as soon as this node leads, unless there are users by then.
pub(super) fn begin(node: &Handle<Kv>, begin: &Command) {
    let mut first = users::Users::default();
    if let Command::Begin { name, password } = begin
        && first.begin(1, name, password).is_ok()
    {
        node.expect_users(first);
    }
    let users = || node.with_machine(StateMachine::users);
    while users().is_empty() && !node.is_stopping() {
        if !node.wait_until(PATIENCE, |raft| raft.role() == RoleName::Leader) {
            continue;
        }
        match node.start(begin.to_bytes(), PATIENCE) {
            Ok(pending) => drop(pending.wait(PATIENCE)),
            // The level may not be in force yet, or leadership was lost: it goes on in a while.
            Err(_) => drop(node.wait_until(Duration::from_millis(200), |_| false)),
        }
    }
    if let Some(admin) = users().named(ADMIN) {
        log::info!(
            "this cluster has users; the first administrator is \"{}\"",
            admin.name
        );
    }
}

// The name must be one that the store takes.
const _: () = assert!(ADMIN.len() <= users::MAX_NAME);
