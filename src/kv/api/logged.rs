//! The kinds of commands in the log, which their first byte tells apart.

use super::administration::{self, Administration};
use super::command::{CommandOf, OpOf};
use super::maintenance::{self, Maintenance};
use crate::kv::keyspace::read_sample::{self, Read};
use crate::kv::policy::cluster_version;
use crate::kv::{SessionSeq, etcd, redis};
use crate::users::Principal;
use crate::users::pending::UserCommand;
use crate::wire::codec;

/// A command, decoded as far as is cheap.
pub(in crate::kv) enum Logged<'a> {
    /// A [`Command`](crate::kv::Command), or bytes that are no command at all.
    Native,
    Redis(redis::request::Envelope<'a>),
    Etcd(etcd::request::Envelope<'a>),
    Maintenance(Principal, Maintenance),
    Administration(Principal, Administration),
    /// A sample of reads, for eviction.
    Reads(Vec<Read<'a>>),
}

impl<'a> Logged<'a> {
    pub fn open(command: &'a [u8]) -> Self {
        let Ok((_, [prefix, ..])) = Principal::read(command) else {
            return Self::Native;
        };

        let opened = match *prefix {
            redis::request::PREFIX | redis::request::EVALUATED | redis::request::SOLE => {
                redis::request::Envelope::open(command).map(Self::Redis)
            }
            etcd::request::PREFIX => etcd::request::Envelope::open(command).map(Self::Etcd),
            maintenance::PREFIX => Maintenance::decode(command)
                .map(|(principal, command)| Self::Maintenance(principal, command)),
            administration::PREFIX => Administration::decode(command)
                .map(|(principal, command)| Self::Administration(principal, command)),
            read_sample::PREFIX => read_sample::decode(command).map(Self::Reads),
            _ => None,
        };
        opened.unwrap_or(Self::Native)
    }

    /// The session and the numbers of the opened `command`, if a session executes it.
    pub fn numbers(&self, command: &[u8]) -> Option<SessionSeq> {
        let (session, seq, lowest_unanswered) = match self {
            Self::Native => {
                let (_, command) = Principal::read(command).ok()?;
                let (variant, numbers): (u32, _) = codec::decode_prefix(command).ok()?;
                (variant == cluster_version::EXECUTE).then_some(numbers)?
            }
            Self::Redis(envelope) => return Some(envelope.numbers),
            Self::Etcd(envelope) => return Some(envelope.numbers),
            Self::Administration(_, command) => return command.numbers(),
            Self::Maintenance(..) | Self::Reads(_) => return None,
        };
        Some(SessionSeq { session, seq, lowest_unanswered })
    }
}

/// Decodes a [native](Logged::Native) command without its principal; `None` if it is malformed.
pub(in crate::kv) fn native_command(command: &[u8]) -> Option<CommandOf<&[u8]>> {
    let (_, body) = Principal::read(command).ok()?;
    CommandOf::decode(body).ok()
}

/// The sender of a command and its change of the user table; `None` if it cannot make one.
pub(in crate::kv) fn user_command(command: &[u8]) -> Option<(Principal, UserCommand)> {
    let (sender, body) = Principal::read(command).ok()?;
    let found = match Logged::open(command) {
        Logged::Native => match CommandOf::decode(body).ok()? {
            CommandOf::Begin { .. } => UserCommand::Begin,
            CommandOf::Execute { op: OpOf::ChangeUsers(change), .. } => UserCommand::Change(change),
            _ => return None,
        },
        Logged::Administration(Principal::Node, Administration::AddTokenKey(key)) => {
            UserCommand::AddTokenKey(key)
        }
        Logged::Administration(_, Administration::ChangeRoles(_, change)) => {
            UserCommand::Roles(change)
        }
        Logged::Administration(_, Administration::Limit(_, change)) => UserCommand::Limits(change),
        Logged::Administration(_, other) => UserCommand::Change(other.user_change()?.1.clone()),
        Logged::Redis(_) | Logged::Etcd(_) | Logged::Maintenance(..) | Logged::Reads(_) => {
            return None;
        }
    };
    Some((sender, found))
}
