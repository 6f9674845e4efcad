//! Translation to and from protocol version 3, which release 0.1.0 speaks.
//!
//! It serves old clients, and old peers during an upgrade. Remove it with support for 0.1.0.
//!
//! | | in version 3 |
//! | --- | --- |
//! | hello of a peer | from, to, identity of the state machine, number of the data directory |
//! | welcome to a peer | as to a client |
//! | message between nodes | from, to, term, message |
//! | heartbeat | without the cluster time |
//! | answer to a heartbeat | its round alone |
//! | members in the message with a part of a snapshot | three sets of ids: voters, voters before a change, learners |
//! | request | without the index of the member list |
//! | response | without a member list; a status without learners, levels and disk |
//!
//! All else has the same bytes. So this file encodes and decodes what differs, and leaves the rest
//! to the current types: a struct and a tuple of its fields have the same encoding, and so have an
//! enum and the number of its variant with the fields.
//!
//! # Why votes and acknowledgements count for the right directory
//!
//! In version 3 a message names no directory, and the connection names only that of its caller.
//! That is enough, because it is spoken only while the cluster is bootstrapping for the current
//! version: no member's directory is in the log, and a node counts if its directory is *admitted*.
//! Both versions admit a directory by the same rule: each node records the first directory that it
//! meets of each other one, before it welcomes it, and a directory counts once [`welcomes_needed`]
//! others have welcomed it. So the argument at the top of `storage/voter/peers.rs` holds for any
//! mixture of the two, in clusters of 3, 4, 5 and 7 nodes as it stands there: no two directories of
//! one node are ever both admitted. What follows for each message:
//!
//! - A vote or an acknowledgement *from* a node of 0.1.0 is of the directory that the connection
//!   names, and an unadmitted directory sends none.
//! - A vote or an acknowledgement *to* a node of 0.1.0 may reach another directory than the one
//!   that asked, if the node has lost that one. It counts for nothing there: the other directory is
//!   not admitted, so it neither stands for election nor leads.
//! - A request of a node of 0.1.0 names no directory of this node, and is answered only if this
//!   node's directory is admitted ([`Common::may_respond`]).
//!
//! [`welcomes_needed`]: crate::storage::welcomes_needed
//! [`Common::may_respond`]: crate::raft

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::{AccessStatus, Answer, Ask, DiskStatus, Request, Response, Stage, Status};
use super::codec::{self, DecodeError};
use super::frame;
use super::handshake::{self, PeerHello, PeerWelcome, Standing};
use crate::raft::{
    Configuration, EntryId, Envelope, FolderId, Index, LoggedConfiguration, Message, NodeId,
    Payload, RoleName, SnapshotMeta, Term,
};

/// The number of this version.
pub const VERSION: u16 = super::version::V3;

/// Below every real cluster version: such a node cannot read configurations in the log.
const LEVEL: u32 = 0;

/// Whether this is the text with which a version 3 node refuses the current version.
pub fn is_refusal(sentence: &str) -> bool {
    let theirs = handshake::VERSION;
    sentence == format!("the caller speaks version {theirs} of the protocol, this node version 3")
}

#[derive(Serialize, Deserialize)]
struct Hello {
    version: u16,
    cluster: String,
    caller: Caller,
}

#[derive(Serialize, Deserialize)]
enum Caller {
    Client,
    Peer { from: NodeId, to: NodeId, machine: String, folder: FolderId },
}

/// Reads a hello of this version.
pub(super) fn read_hello(payload: &[u8]) -> Result<handshake::Hello, DecodeError> {
    let hello: Hello = codec::decode(payload)?;
    Ok(handshake::Hello {
        version: hello.version,
        cluster: hello.cluster,
        caller: match hello.caller {
            Caller::Client => handshake::Caller::Client,
            Caller::Peer { from, to, machine, folder } => handshake::Caller::Peer(PeerHello {
                from,
                to,
                machine,
                folder,
                to_folder: None,
                address: String::new(),
                lineage: 0,
                configuration: 0,
                founding: 0,
                admitted: false,
            }),
        },
    })
}

/// The same hello in this version.
pub fn hello(hello: &handshake::Hello) -> impl Serialize + use<> {
    Hello {
        version: VERSION,
        cluster: hello.cluster.clone(),
        caller: match &hello.caller {
            handshake::Caller::Peer(peer) => Caller::Peer {
                from: peer.from,
                to: peer.to,
                machine: peer.machine.clone(),
                folder: peer.folder,
            },
            handshake::Caller::Client
            | handshake::Caller::Probe { .. }
            | handshake::Caller::User(_)
            | handshake::Caller::Node { .. } => Caller::Client,
        },
    }
}

/// The welcome that a version 3 node implies by accepting: it has recorded the peer's directory.
pub fn welcomed(cluster: String, id: NodeId) -> PeerWelcome {
    PeerWelcome {
        cluster,
        id,
        machine: String::new(),
        level: LEVEL,
        folder: 0,
        lineage: 0,
        is_blank: false,
        standing: Standing::Witness,
    }
}

/// The welcome to a peer in this version. A node accepts one only if it has recorded the peer's
/// directory.
pub(super) fn welcome(welcome: &handshake::Welcome) -> handshake::Welcome {
    match welcome {
        handshake::Welcome::Peer(peer) => {
            handshake::Welcome::Accepted { cluster: peer.cluster.clone(), id: peer.id }
        }
        handshake::Welcome::Denied(why) => handshake::Welcome::Refused(why.clone()),
        other => other.clone(),
    }
}

/// The numbers of the variants of [`Message`] that look different.
const HEARTBEAT: u32 = 7;
const HEARTBEAT_REPLY: u32 = 8;
const SNAPSHOT: u32 = 9;

/// Whom a message is from, whom it is to, the sender's term, and which variant it is.
type Head = (NodeId, NodeId, Term, u32);

/// A message with a part of a snapshot.
#[derive(Serialize, Deserialize)]
struct Part {
    head: Head,
    last: EntryId,
    time_ms: u64,
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    bytes: u64,
    offset: u64,
    data: Bytes,
}

/// Reads a message from the directory that the connection names.
///
/// # Errors
/// [`DecodeError`] if it is not valid in this version.
pub fn read_envelope(payload: &[u8], from_folder: FolderId) -> Result<Envelope, DecodeError> {
    let (from, to, term, kind): Head = codec::decode_prefix(payload)?;
    let message = match kind {
        HEARTBEAT => {
            let same: (Head, Index, Index, u64) = codec::decode(payload)?;
            let (_, commit, matched_by_all, round) = same;
            Message::Heartbeat {
                commit,
                matched_by_all,
                round,
                // Nothing that the follower does not know from the log.
                time_ms: 0,
            }
        }
        HEARTBEAT_REPLY => {
            let (_, round): (Head, u64) = codec::decode(payload)?;
            let level = LEVEL;
            Message::HeartbeatReply { round, level }
        }
        SNAPSHOT => {
            let part: Part = codec::decode(payload)?;
            let founders = part.voters.into_iter().map(|id| (id, String::new()));
            Message::Snapshot {
                meta: SnapshotMeta {
                    last: part.last,
                    time_ms: part.time_ms,
                    configuration: LoggedConfiguration::founding(Configuration::founding(founders)),
                },
                bytes: part.bytes,
                offset: part.offset,
                data: part.data,
            }
        }
        _ => {
            let same: (NodeId, NodeId, Term, Message) = codec::decode(payload)?;
            same.3
        }
    };

    Ok(Envelope { from, from_folder, to, to_folder: None, term, message })
}

/// Appends a message as a frame. Drops one with a configuration, which this version cannot encode:
/// the leader sends none while a member speaks version 3, and a downgraded node must be upgraded
/// again.
pub(super) fn put_envelope(envelope: &Envelope, out: &mut Vec<u8>) {
    let Envelope { from, to, term, .. } = *envelope;
    match &envelope.message {
        Message::Heartbeat { commit, matched_by_all, round, .. } => {
            let head: Head = (from, to, term, HEARTBEAT);
            frame::put(&(head, commit, matched_by_all, round), out);
        }
        Message::HeartbeatReply { round, .. } => {
            frame::put(&(from, to, term, HEARTBEAT_REPLY, round), out);
        }
        Message::Snapshot { meta, bytes, offset, data } if meta.configuration.index == 0 => {
            let configuration = &meta.configuration.configuration;
            let part = Part {
                head: (from, to, term, SNAPSHOT),
                last: meta.last,
                time_ms: meta.time_ms,
                voters: configuration.voters().map(|voter| voter.id).collect(),
                outgoing: BTreeSet::new(),
                learners: BTreeSet::new(),
                bytes: *bytes,
                offset: *offset,
                data: data.clone(),
            };
            frame::put(&part, out);
        }
        Message::Snapshot { .. } => {}
        Message::Append { entries, .. }
            if entries.iter().any(|entry| matches!(entry.payload, Payload::Configuration(_))) => {}
        same => frame::put(&(from, to, term, same), out),
    }
}

/// Reads a client's request.
///
/// # Errors
/// [`DecodeError`] if it is not valid in this version.
pub fn read_request(payload: &[u8]) -> Result<Request, DecodeError> {
    let (id, timeout_ms, ask): (u64, u32, Ask) = codec::decode(payload)?;
    Ok(Request {
        id,
        timeout_ms,
        // Version 3 responses cannot carry a member list.
        known: Index::MAX,
        ask,
    })
}

/// The refusal of a request that version 3 does not have; otherwise `None`.
pub fn unknown(ask: &Ask) -> Option<Answer> {
    let is_known = match ask {
        Ask::Submit(_) | Ask::Query(_) | Ask::Status | Ask::Transfer(_) | Ask::Snapshot => true,
        Ask::Members | Ask::Change { .. } | Ask::Join(_) | Ask::Watch(_) | Ask::Fetch { .. } => {
            false
        }
    };
    (!is_known).then(|| {
        let sentence = "the server runs version 0.1.0, which cannot do this: upgrade all nodes";
        Answer::Invalid(sentence.to_string())
    })
}

/// Encodes a client's request.
pub fn request(request: &Request) -> Bytes {
    codec::to_bytes(&(request.id, request.timeout_ms, &request.ask))
}

/// Reads the response to a request.
///
/// # Errors
/// [`DecodeError`] if it is not valid in this version.
pub fn read_response(payload: &[u8]) -> Result<Response, DecodeError> {
    let (id, kind): (u64, u32) = codec::decode_prefix(payload)?;
    let answer = match kind {
        STATUS => {
            let (_, _, status): (u64, u32, OldStatus) = codec::decode(payload)?;
            Answer::Status(Box::new(status.into()))
        }
        _ => codec::decode::<(u64, Answer)>(payload)?.1,
    };

    let members = None;
    Ok(Response { id, answer, members })
}

/// The number of the variant [`Answer::Status`], and what it holds.
const STATUS: u32 = 5;

#[derive(Serialize, Deserialize)]
struct OldStatus {
    id: NodeId,
    cluster: String,
    role: RoleName,
    term: Term,
    leader: Option<NodeId>,
    members: Vec<(NodeId, String)>,
    active: Vec<NodeId>,
    commit: Index,
    applied: Index,
    last_index: Index,
    first_index: Index,
    log_bytes: u64,
    snapshot_index: Index,
    snapshot_bytes: u64,
    snapshot_age_ms: u64,
    sending: Vec<(NodeId, u64, u64)>,
    uptime_ms: u64,
    gauges: Vec<(String, u64)>,
    snapshot_pending: bool,
    snapshot_written: u64,
    stages: Vec<Stage>,
}

/// Appends a frame with the response to a request.
pub(super) fn put_response(response: &Response, out: &mut Vec<u8>) {
    let id = response.id;
    match &response.answer {
        Answer::Status(status) => frame::put(&(id, STATUS, OldStatus::from(&**status)), out),
        // Both answers tell the client to retry.
        Answer::NoSpace(_) => frame::put(&(id, Answer::Busy), out),
        Answer::Denied(why) => frame::put(&(id, Answer::Invalid(why.clone())), out),
        same => frame::put(&(id, same), out),
    }
}

impl From<&Status> for OldStatus {
    fn from(status: &Status) -> Self {
        let status = status.clone();
        Self {
            id: status.id,
            cluster: status.cluster,
            role: status.role,
            term: status.term,
            leader: status.leader,
            members: status.members,
            active: status.active,
            commit: status.commit,
            applied: status.applied,
            last_index: status.last_index,
            first_index: status.first_index,
            log_bytes: status.log_bytes,
            snapshot_index: status.snapshot_index,
            snapshot_bytes: status.snapshot_bytes,
            snapshot_age_ms: status.snapshot_age_ms,
            sending: status.sending,
            uptime_ms: status.uptime_ms,
            gauges: status.gauges,
            snapshot_pending: status.snapshot_pending,
            snapshot_written: status.snapshot_written,
            stages: status.stages,
        }
    }
}

impl From<OldStatus> for Status {
    fn from(status: OldStatus) -> Self {
        Self {
            id: status.id,
            cluster: status.cluster,
            role: status.role,
            term: status.term,
            leader: status.leader,
            members: status.members,
            learners: Vec::new(),
            active: status.active,
            commit: status.commit,
            applied: status.applied,
            last_index: status.last_index,
            first_index: status.first_index,
            log_bytes: status.log_bytes,
            snapshot_index: status.snapshot_index,
            snapshot_bytes: status.snapshot_bytes,
            snapshot_age_ms: status.snapshot_age_ms,
            sending: status.sending,
            level: 1,
            newest_level: 1,
            uptime_ms: status.uptime_ms,
            gauges: status.gauges,
            snapshot_pending: status.snapshot_pending,
            snapshot_written: status.snapshot_written,
            stages: status.stages,
            disk: DiskStatus::default(),
            access: AccessStatus::default(),
        }
    }
}
