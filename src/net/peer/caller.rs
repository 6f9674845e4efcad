//! Where the responses to a calling peer go, and which of its messages count.

use crate::raft::{DirectoryId, Envelope, Index};
use crate::wire::handshake::PeerHello;

/// How a caller relates to the contact with its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerIs {
    /// There is no such contact, or it has another data directory.
    Unknown,
    /// It gives the contact's address, or `--reach` says where it is.
    There,
    /// It gives another address: it has moved, has another name, or runs on a copy.
    Elsewhere,
}

impl CallerIs {
    /// `contact` is the data directory and the address that this node has for the caller's id.
    pub fn of(
        hello: &PeerHello,
        contact: Option<(Option<DirectoryId>, &str)>,
        has_override: bool,
    ) -> Self {
        match contact {
            Some((dir, address)) if dir.is_none_or(|dir| dir == hello.dir) => {
                if has_override || address == hello.address { Self::There } else { Self::Elsewhere }
            }
            _ => Self::Unknown,
        }
    }

    /// Whether responses go to the address in the hello. `newest` is the index of this node's
    /// newest configuration. If the caller's is newer, only its entries can tell this node of its
    /// move. Committed ones do not compare, since a restarted node knows only its snapshot's.
    pub fn is_called_back(self, hello: &PeerHello, newest: Index) -> bool {
        match self {
            Self::Unknown => true,
            Self::There => false,
            Self::Elsewhere => hello.configuration > newest,
        }
    }

    /// Whether a message of the caller counts. A node at an unrecorded address may follow, but not
    /// campaign or lead: if it is a copy, the votes and acknowledgements would reach its original.
    pub fn accepts(self, hello: &PeerHello, envelope: &Envelope) -> bool {
        self != Self::Elsewhere || !hello.is_unrecorded() || envelope.message.is_response()
    }
}
