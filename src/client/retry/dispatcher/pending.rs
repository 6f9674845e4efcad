//! One request in flight, and the command that its next attempt carries.

use std::time::Duration;

use bytes::Bytes;

use crate::client::retry::call::Call;
use crate::client::retry::session::{PoolTicket, SessionPool, Ticket};
use crate::client::transport::LARGE_REQUEST;
use crate::kv::Op;
use crate::kv::redis::request::Request;
use crate::users::Principal;
use crate::wire::client::Ask;
use crate::wire::codec;

/// How long the outcome of a pop is sought. Blocked clients stay as long at a node without a
/// leader.
const LONGEST_POP: Duration = Duration::from_secs(120);

pub(super) struct Pending<T> {
    pub client: usize,
    pub call: Call,
    pub work: Work,
    pub waits: Waits,
    /// Its share of `large_bytes`.
    pub large_bytes: usize,
    /// `None` if the dispatcher made the request itself, to open a session.
    pub context: Option<T>,
}

impl<T> Pending<T> {
    /// Puts the session's current `lowest_unanswered` into a numbered write. A full session makes
    /// room only when a command raises that bound, so the same command would be refused again.
    pub(super) fn raise_lowest_unanswered(&mut self, sessions: &SessionPool) {
        if let Work::Write(principal, write, Some((issued, ask))) = &mut self.work
            && let Some(fresh) = sessions.refreshed(issued)
        {
            *issued = fresh;
            *ask = write.submission(*principal, fresh.ticket);
        }
    }

    /// Turns scripts into an ordinary Redis request. An earlier copy may be in the log, so the next
    /// one must not claim to be the sole copy.
    pub(super) fn unmark_sole_copy(&mut self) {
        if let Work::Write(principal, write, Some((issued, ask))) = &mut self.work
            && let Write::Scripts(body) = &*write
        {
            *write = Write::Redis(body.clone());
            *ask = write.submission(*principal, issued.ticket);
        }
    }

    /// Stops retrying overdue pops: their client may have left unnoticed, and the elements would be
    /// lost. An empty request with the same number gets the reply of an earlier copy, if one ran.
    pub(super) fn replace_pops_by_inquiry(&mut self) {
        if let Work::Write(principal, write @ Write::Pops(_), Some((issued, ask))) = &mut self.work
        {
            *write = Write::Inquiry;
            *ask = write.submission(*principal, issued.ticket);
            self.call.last_for(LONGEST_POP);
        }
    }
}

pub(super) enum Waits {
    Answer,
    Pause,
    Number,
}

pub(super) enum Work {
    Open(Ask),
    /// A write, with its ticket and encoded command once it is numbered.
    Write(Principal, Write, Option<(PoolTicket, Ask)>),
    Other(Ask),
}

pub(super) enum Write {
    Op(Op),
    /// The body of a Redis request.
    Redis(Bytes),
    /// The same, sent as the [sole copy](crate::kv::redis::request::SOLE) until it is in doubt.
    Scripts(Bytes),
    /// The same, with commands that take elements.
    Pops(Bytes),
    /// The body of an etcd request.
    #[cfg(feature = "cli")]
    Etcd(Bytes),
    #[cfg(feature = "cli")]
    Roles(Box<crate::users::roles::RoleChange>),
    /// An empty Redis request in the place of a withdrawn one, or of overdue pops.
    Inquiry,
}

impl Write {
    pub(super) fn submission(&self, principal: Principal, ticket: Ticket) -> Ask {
        Ask::Submit(principal.with_header(&self.command(ticket)))
    }

    fn command(&self, ticket: Ticket) -> Bytes {
        let numbers = ticket.numbers();
        match self {
            Self::Op(op) => ticket.command(op.clone()),
            Self::Redis(body) | Self::Pops(body) => numbers.command(body),
            Self::Scripts(body) => numbers.sole_copy(body),
            #[cfg(feature = "cli")]
            Self::Etcd(body) => crate::kv::etcd::request::command(numbers, body),
            #[cfg(feature = "cli")]
            Self::Roles(change) => {
                crate::kv::Administration::ChangeRoles(numbers, (**change).clone()).to_bytes()
            }
            Self::Inquiry => {
                let empty: Request = Request { unix_us: 0, seed: 0, jobs: Vec::new() };
                numbers.command(&empty.encode())
            }
        }
    }
}

impl Work {
    /// The size of a large write; otherwise 0.
    pub(super) fn large_bytes(&self) -> usize {
        let bytes = match self {
            Self::Write(_, Write::Op(op), _) => codec::encoded_len(op),
            Self::Write(_, Write::Redis(body) | Write::Scripts(body) | Write::Pops(body), _) => {
                body.len()
            }
            #[cfg(feature = "cli")]
            Self::Write(_, Write::Etcd(body), _) => body.len(),
            #[cfg(feature = "cli")]
            Self::Write(_, Write::Roles(_), _) => 0,
            Self::Other(Ask::Submit(command)) => command.len(),
            Self::Write(_, Write::Inquiry, _) | Self::Open(_) | Self::Other(_) => 0,
        };
        if bytes > LARGE_REQUEST { bytes } else { 0 }
    }
}
