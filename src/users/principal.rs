//! Principals, and the header that names one in front of a command or query.
//!
//! The header involves no cryptography. The node that authenticated the client adds it.

use bytes::{BufMut, Bytes, BytesMut};

/// The revision that created a user. A user who is removed and added again gets a new id, so old
/// connections lose their access.
pub type UserId = u64;

/// The identity on whose behalf a command or query runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Principal {
    /// An anonymous client.
    #[default]
    Anonymous,
    /// A node, on its own behalf.
    Node,
    /// A user.
    User(UserId),
    /// A node that forwards for a user, such as a Redis client. The user's permissions apply, but
    /// the session is the node's, shared among its clients.
    NodeFor(UserId),
}

/// The authenticated identity of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConnectionIdentity {
    /// An anonymous client.
    #[default]
    Anonymous,
    /// An authenticated user.
    User(UserId),
    /// Another node, or this one itself.
    Node,
}

/// Marks the id of a provisional login. The ids of users are revisions, which stay below 2^53.
const PROVISIONAL: UserId = 1 << 63;

impl ConnectionIdentity {
    pub(crate) fn provisional(credential: u64) -> Self {
        Self::User(PROVISIONAL | credential)
    }

    /// Whether the login was verified by users that may be stale. It gets diagnostics only, until
    /// the node confirms it. Its id belongs to no user, so it passes no check of permissions.
    pub fn is_provisional(self) -> bool {
        matches!(self, Self::User(id) if id & PROVISIONAL != 0)
    }
}

/// The first byte of a principal header: the largest one-byte number of the codec, which no command
/// or query variant will reach.
const MARKER: u8 = 250;

/// The header's length: marker, kind and user id.
const LEN: usize = 10;

impl Principal {
    /// The user, if there is one.
    pub fn user(self) -> Option<UserId> {
        match self {
            Self::Anonymous | Self::Node => None,
            Self::User(id) | Self::NodeFor(id) => Some(id),
        }
    }

    /// The owner of this principal's sessions; 0 for anonymous clients and nodes.
    pub fn owner(self) -> UserId {
        match self {
            Self::Anonymous | Self::Node | Self::NodeFor(_) => 0,
            Self::User(id) => id,
        }
    }

    /// Prepends the principal header to a command or query. Anonymous requests have none.
    pub fn with_header(self, request: &Bytes) -> Bytes {
        let (kind, id) = match self {
            Self::Anonymous => return request.clone(),
            Self::User(id) => (0, id),
            Self::NodeFor(id) => (1, id),
            Self::Node => (2, 0),
        };

        let mut bytes = BytesMut::with_capacity(LEN + request.len());
        bytes.put_u8(MARKER);
        bytes.put_u8(kind);
        bytes.put_u64_le(id);
        bytes.put_slice(request);
        bytes.freeze()
    }

    /// Whether the request starts with a principal header, valid or not.
    pub fn has_header(request: &[u8]) -> bool {
        request.first() == Some(&MARKER)
    }

    /// Splits a request into its principal and its body.
    ///
    /// # Errors
    /// If the header is malformed.
    pub fn read(request: &[u8]) -> Result<(Self, &[u8]), String> {
        if !Self::has_header(request) {
            return Ok((Self::Anonymous, request));
        }

        let header = request.split_first_chunk::<LEN>();
        let read = header.and_then(|([_, kind, id @ ..], rest)| {
            let id = u64::from_le_bytes(*id);
            match kind {
                0 => Some((Self::User(id), rest)),
                1 => Some((Self::NodeFor(id), rest)),
                2 => Some((Self::Node, rest)),
                _ => None,
            }
        });
        read.ok_or_else(|| "malformed principal header".into())
    }
}
