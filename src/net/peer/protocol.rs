//! The [`Protocol`]s for the inbound and outbound ends of a peer connection.

use crate::net::conn::protocol::{AcceptedPeer, Next, Protocol, Stage, Turn};
use crate::net::conn::read_buffer::ReadBuffer;
use crate::net::error::Close;
use crate::raft::{DirectoryId, Envelope, NodeId};
use crate::wire::handshake::{MAX_HELLO, PeerWelcome, Welcome};
use crate::wire::{codec, frame};

/// A connection between nodes, at the node that was dialled: it receives messages and sends none.
pub(crate) struct InboundPeer {
    pub(crate) called: AcceptedPeer,
}

impl Protocol for InboundPeer {
    fn on_bytes(&mut self, input: &mut ReadBuffer, turn: &mut Turn<'_>) -> Result<Next, Close> {
        let hello = &self.called.hello;
        while turn.messages_left > 0 {
            let Some(envelope) = input.next::<Envelope>("peer's message")? else {
                return Ok(Next::Read);
            };

            let (from, to) = (envelope.from, envelope.to);
            let peer = hello.from;
            if from != peer || envelope.from_dir != hello.dir || to != turn.local.id {
                return Err(Close::Misrouted { peer, from, to });
            }

            turn.count_message();
            // The peer may learn or forget our data directory. Only a poll may address another.
            // The peer repeats polls, so closing would lose its later messages every time.
            if envelope.to_dir.is_none_or(|dir| dir == turn.local.dir) {
                let is_ignored = hello.is_unrecorded()
                    && !turn.local.directory.contact_of(hello).accepts(hello, &envelope);
                if !is_ignored {
                    turn.service.peer(envelope);
                }
            } else if !envelope.message.is_poll() {
                return Err(Close::WrongDirectory(peer));
            }
        }
        Ok(Next::Yield)
    }

    fn stage(&self) -> Stage {
        Stage::Peer
    }

    fn caller(&self) -> Option<&AcceptedPeer> {
        Some(&self.called)
    }
}

/// A connection between nodes, at the node that dialled: it receives one welcome and nothing else.
pub(crate) struct OutboundPeer {
    peer: NodeId,
    /// The data directory that the configuration has for the peer, if it has one.
    dir: Option<DirectoryId>,
    /// Where the peer was dialled.
    address: String,
    welcomed: bool,
    /// Whether this is the second connection, whose welcome tells the node nothing new.
    pub(crate) is_bulk: bool,
}

impl OutboundPeer {
    pub(crate) fn new(peer: NodeId, dir: Option<DirectoryId>, address: String) -> Self {
        Self { peer, dir, address, welcomed: false, is_bulk: false }
    }

    /// Whether the node that has responded is the one that was dialled.
    fn check(&self, welcome: Welcome, cluster: &str) -> Result<PeerWelcome, Close> {
        let welcome = match welcome {
            Welcome::Peer(welcome) => welcome,
            Welcome::Refused(why) | Welcome::Denied(why) => return Err(Close::Refused(why)),
            Welcome::Accepted { .. } => return Err(Close::NotAsPeer),
        };

        let id = welcome.id;
        if id != self.peer || welcome.cluster != cluster {
            return Err(Close::WrongNode { id, cluster: welcome.cluster });
        }
        match self.dir {
            Some(dir) if dir != welcome.dir => Err(Close::OtherDirectory(id)),
            _ => Ok(welcome),
        }
    }
}

impl Protocol for OutboundPeer {
    fn on_bytes(&mut self, input: &mut ReadBuffer, turn: &mut Turn<'_>) -> Result<Next, Close> {
        if !self.welcomed {
            let Some((payload, len)) = frame::split(input.bytes(), MAX_HELLO)? else {
                return Ok(Next::Read);
            };
            let what = "welcome";
            let decoded = codec::decode(payload).map_err(|error| Close::Decode { what, error })?;
            if let Welcome::Refused(why) = &decoded {
                turn.service.refused(self.peer, why);
            }
            let welcome = self.check(decoded, &turn.local.cluster)?;
            turn.service.check_peer(&welcome).map_err(Close::Unsupported)?;

            self.welcomed = true;
            if !self.is_bulk {
                turn.service.welcomed(&welcome, &self.address);
            }
            input.consume(len);
        }

        match input.bytes().len() {
            0 => Ok(Next::Read),
            surplus => Err(Close::Unexpected(surplus)),
        }
    }

    fn stage(&self) -> Stage {
        if self.welcomed { Stage::Peer } else { Stage::Handshake }
    }
}
