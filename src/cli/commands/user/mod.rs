//! `kvcli user`: manages users and permissions. `args` parses the command; `list` formats users.

pub mod args;
pub mod list;

use std::io;
use std::path::{Path, PathBuf};

use list::Listing;

use crate::cli::batch::say;
use crate::cli::dispatch::{Failure, exit};
use crate::cli::login;
use crate::cli::output::Answer;
use crate::client::Clerk;
use crate::users::{Change, Grant, Right, User, hash};

/// A subcommand of `user`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// List users.
    List,
    /// Add a user.
    Add {
        /// The name.
        name: String,
        /// The permissions.
        grants: Vec<Grant>,
        /// How the user logs in.
        proof: Proof,
    },
    /// Change how a user logs in.
    Password {
        /// The name; `None`: the current user.
        name: Option<String>,
        /// How the user logs in from now on.
        proof: Proof,
    },
    /// Another change.
    Change(Change),
}

/// How a user logs in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// With a certificate for the user's name.
    Certificate,
    /// With a password: the first line of this file if there is one.
    Password(Option<PathBuf>),
}

/// Runs a subcommand. If `is_piped`, standard input carries commands and cannot supply a password.
pub fn execute(clerk: &Clerk, order: &Order, is_piped: bool) -> Result<Answer, Failure> {
    let change = match order {
        Order::List => return Ok(Answer::Of(std::rc::Rc::new(Listing(clerk.users()?)))),
        Order::Add {
            name,
            grants,
            proof,
        } => {
            let users = clerk.users()?;
            if users.iter().any(|user| user.name == *name) {
                return Err(no(format!("user \"{name}\" already exists")));
            }
            if users.is_empty() {
                begin(clerk, name, grants, proof)?;
            }
            Change::Add {
                name: name.clone(),
                password: hashed(name, proof, is_piped)?,
                grants: grants.clone(),
            }
        }
        Order::Password { name, proof } => {
            let name = name.clone().or_else(|| own_name(clerk));
            let name = name
                .ok_or_else(|| Failure::Input("NAME is missing: you are not logged in".into()))?;
            let is_it = |user: &User| user.name == name;
            if !clerk.users()?.iter().any(is_it) {
                return Err(no(format!(
                    "there is no user \"{name}\" that you may change"
                )));
            }
            let password = hashed(&name, proof, is_piped)?;
            Change::Password { name, password }
        }
        Order::Change(change) => change.clone(),
    };
    clerk.change_user(change)?;
    Ok(Answer::Done)
}

/// A reminder to log in again, for users who changed their own password.
pub fn note(clerk: &Clerk, order: &Order) -> Option<String> {
    let Order::Password { name, .. } = order else {
        return None;
    };
    let own = own_name(clerk)?;
    name.as_ref().is_none_or(|name| *name == own).then(|| {
        "restart kvcli and log in again: this session cannot reconnect with the old password".into()
    })
}

fn own_name(clerk: &Clerk) -> Option<String> {
    let login = clerk.options().login.as_ref();
    login.map(|login| login.user.clone())
}

/// Refuses a first user that would lock everyone out, and warns that it enables authentication.
fn begin(clerk: &Clerk, name: &str, grants: &[Grant], proof: &Proof) -> Result<(), Failure> {
    if !grants.iter().any(|grant| grant.right == Right::Admin) {
        return Err(no(format!(
            "there are no users yet, and the first one must be an administrator: user add {name} \
             --admin"
        )));
    }
    let tls = clerk.options().tls.as_ref();
    let files = tls.and_then(|tls| tls.settings());
    let has_certificate = files.is_some_and(|files| files.own.is_some());
    if *proof == Proof::Certificate && !has_certificate {
        return Err(no(
            "the first user would be locked out without a matching certificate: pass one with \
             --tls-cert, or give the user a password"
                .into(),
        ));
    }
    let text = format!("\"{name}\" is the first user: all clients must now log in");
    say(&mut io::stderr(), &text);
    Ok(())
}

fn no(sentence: String) -> Failure {
    let code = exit::NO;
    Failure::Unfinished { sentence, code }
}

/// The password hash to store; empty for certificate authentication.
fn hashed(name: &str, proof: &Proof, is_piped: bool) -> Result<String, Failure> {
    let Proof::Password(file) = proof else {
        return Ok(String::new());
    };
    if is_piped && file.as_deref() == Some(Path::new("-")) {
        return Err(Failure::Input(
            "--new-password-file - works for a single command only: here, commands come from \
             standard input"
                .into(),
        ));
    }
    let password = match login::given(file.as_deref(), "RAFTKV_NEW_PASSWORD")? {
        Some(password) => password,
        None => ask_twice(name)?,
    };
    hash(&password).map_err(Failure::Input)
}

fn ask_twice(name: &str) -> Result<String, Failure> {
    let missing = || {
        Failure::Input(
            "the new password is missing: give --new-password-file, or set RAFTKV_NEW_PASSWORD"
                .into(),
        )
    };
    let password = login::ask(&format!("New password for {name}: "))?.ok_or_else(missing)?;
    let again = login::ask("Retype password: ")?.ok_or_else(missing)?;
    match password == again {
        true => Ok(password),
        false => Err(Failure::Input(
            "the passwords do not match: try again".into(),
        )),
    }
}
