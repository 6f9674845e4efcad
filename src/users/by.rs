//! Who asks for something, as it stands in front of a command or a question.

use bytes::{BufMut, Bytes, BytesMut};

use super::UserId;

/// Who asks for something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum By {
    /// Nobody has proved who he is.
    #[default]
    Nobody,
    /// A node for itself.
    Node,
    /// A user.
    User(UserId),
    /// A node that asks for a user, such as a client of Redis. The store checks the user's rights,
    /// but the session belongs to the node, which shares it among its clients.
    NodeFor(UserId),
}

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Who {
    /// Nobody has logged in.
    #[default]
    Nobody,
    /// A user who has proved who he is.
    User(UserId),
    /// Another node, or this one itself.
    Node,
}

/// Marks the id of a provisional login. The ids of users are revisions, which stay below 2^53.
const PROVISIONAL: UserId = 1 << 63;

impl Who {
    pub(crate) fn provisional(credential: u64) -> Self {
        Self::User(PROVISIONAL | credential)
    }

    /// Whether the login was verified by users that may be stale. It gets diagnostics only, until
    /// the node confirms it. Its id belongs to no user, so it passes no check of rights.
    pub fn is_provisional(self) -> bool {
        matches!(self, Self::User(id) if id & PROVISIONAL != 0)
    }
}

/// The first byte of what is signed. Commands and questions of the store begin with the number of a
/// variant, and there will never be so many. It is the largest number that the codec writes as one
/// byte.
const SIGNED: u8 = 250;

/// The length of a signature: the first byte, the kind, and the id.
const LEN: usize = 10;

impl By {
    /// The user, if there is one.
    pub fn user(self) -> Option<UserId> {
        match self {
            Self::Nobody | Self::Node => None,
            Self::User(id) | Self::NodeFor(id) => Some(id),
        }
    }

    /// Who owns the sessions that the asker opens and uses; 0 for nobody and for nodes.
    pub fn owner(self) -> UserId {
        match self {
            Self::Nobody | Self::Node | Self::NodeFor(_) => 0,
            Self::User(id) => id,
        }
    }

    /// Puts the signature in front of a command or a question. Nobody has none.
    pub fn sign(self, asked: &Bytes) -> Bytes {
        let (kind, id) = match self {
            Self::Nobody => return asked.clone(),
            Self::User(id) => (0, id),
            Self::NodeFor(id) => (1, id),
            Self::Node => (2, 0),
        };
        let mut signed = BytesMut::with_capacity(LEN + asked.len());
        signed.put_u8(SIGNED);
        signed.put_u8(kind);
        signed.put_u64_le(id);
        signed.put_slice(asked);
        signed.freeze()
    }

    /// Whether this has a signature in front, be it a right one or not.
    pub fn has_signed(asked: &[u8]) -> bool {
        asked.first() == Some(&SIGNED)
    }

    /// Takes the signature off.
    ///
    /// # Errors
    /// A sentence, if it is none.
    pub fn read(asked: &[u8]) -> Result<(Self, &[u8]), String> {
        if !Self::has_signed(asked) {
            return Ok((Self::Nobody, asked));
        }
        let signature = asked.split_first_chunk::<LEN>();
        let read = signature.and_then(|([_, kind, id @ ..], rest)| {
            let id = u64::from_le_bytes(*id);
            match kind {
                0 => Some((Self::User(id), rest)),
                1 => Some((Self::NodeFor(id), rest)),
                2 => Some((Self::Node, rest)),
                _ => None,
            }
        });
        read.ok_or_else(|| "its signature is none".into())
    }
}
