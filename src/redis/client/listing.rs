//! Client ids, the lines of `CLIENT LIST`, and the filters that choose clients.

use std::collections::BTreeSet;
use std::fmt::Write;

use serde::{Deserialize, Serialize};

use super::info::{Attributes, ClientInfo};
use crate::raft::NodeId;
use crate::resp::Version;
use crate::users::name::name_as_field;
use crate::users::{UserId, Users};

/// A client id is its node's id times this, plus the number of the connection at that node.
const IDS_PER_NODE: u64 = 1_000_000_000_000;
/// A client id contains the node id modulo this number. That keeps client ids below 2^53, above
/// which JavaScript clients would round them.
const NODES: u64 = 9000;

/// The number after which a node's client ids begin.
pub fn id_base(node: NodeId) -> u64 {
    node % NODES * IDS_PER_NODE
}

/// The [`id_base`] of a client's node.
pub fn base_of(id: u64) -> u64 {
    id - id % IDS_PER_NODE
}

/// A condition by which `CLIENT LIST` and `CLIENT KILL` choose clients. Nodes send it to each
/// other, so new variants go last.
#[derive(Serialize, Deserialize)]
pub enum Filter {
    Ids(BTreeSet<u64>),
    Except(u64),
    Address(String),
    LocalAddress(String),
    Kind(Kind),
    /// User ids; 0 matches unauthenticated clients.
    Users(Vec<UserId>),
    /// Minimum connection age in seconds.
    Age(u64),
}

/// The argument of the `TYPE` filter.
#[derive(Serialize, Deserialize)]
pub enum Kind {
    Normal,
    PubSub,
    /// A master or replica link, which never exists here.
    Server,
}

impl Filter {
    pub fn matches(&self, client: &ClientInfo) -> bool {
        match self {
            Self::Ids(ids) => ids.contains(&client.id),
            Self::Except(id) => client.id != *id,
            Self::Address(address) => client.conn.address().to_string() == *address,
            Self::LocalAddress(address) => {
                client.conn.socket().is_some_and(|(local, _)| local.to_string() == *address)
            }
            Self::Kind(Kind::Normal) => !client.has_subscribed(),
            Self::Kind(Kind::PubSub) => client.has_subscribed(),
            Self::Kind(Kind::Server) => false,
            Self::Users(ids) => ids.contains(&client.principal().user().unwrap_or(0)),
            Self::Age(seconds) => client.since.elapsed().as_secs() >= *seconds,
        }
    }

    /// Whether the filter can match a client of this node.
    pub fn concerns(&self, node: NodeId) -> bool {
        match self {
            Self::Ids(ids) => {
                let base = id_base(node);
                ids.range(base..base + IDS_PER_NODE).next().is_some()
            }
            _ => true,
        }
    }
}

/// Appends a client's line, with the fields of Redis 7.4. Those about buffers that do not exist
/// here are 0. `is_running` says that the line is for the client's own command.
pub fn describe(client: &ClientInfo, users: &Users, is_running: bool, out: &mut String) {
    let attrs = client.attrs.lock().clone();
    let socket = client.conn.socket();
    let (local, fd) = socket.map_or((String::new(), -1), |(local, fd)| (local.to_string(), fd));
    let is_busy = is_running || client.conn.is_held();
    let input = if is_busy { attrs.input_bytes } else { 0 };
    let output = client.conn.queued();

    let watched = client.watched.lock();
    let watched_keys = watched.keys.len();
    let watched_bytes = watched.memory();
    drop(watched);

    let redirect = attrs.tracking.as_ref().map(|tracking| tracking.options().redirect);
    let command = attrs.last.map_or("NULL".into(), |last| match last.subcommand {
        Some(subcommand) => format!("{}|{}", last.name, subcommand.to_ascii_lowercase()),
        None => last.name.into(),
    });
    let idle_since = attrs.last.map_or(client.since, |last| last.at);

    // Writing into memory does not fail.
    let _ = writeln!(
        out,
        "id={} addr={} laddr={local} fd={fd} name={} age={} idle={} flags={} db={} sub={} psub={} \
         ssub={} multi={} watch={watched_keys} qbuf={input} qbuf-free=0 argv-mem=0 multi-mem={} \
         rbs=0 rbp=0 obl=0 oll=0 omem={output} tot-mem={} events={} cmd={command} user={} \
         redir={} resp={} lib-name={} lib-ver={}",
        client.id,
        client.conn.address(),
        String::from_utf8_lossy(&attrs.name),
        client.since.elapsed().as_secs(),
        idle_since.elapsed().as_secs(),
        flags(client, &attrs),
        client.database(),
        attrs.channels,
        attrs.patterns,
        attrs.shard_channels,
        attrs.queued.map_or(-1, |queued| queued as i64),
        attrs.queued_bytes,
        input + output + attrs.queued_bytes + watched_bytes,
        if output > 0 { "rw" } else { "r" },
        name_as_field(client.user_name(users)),
        redirect.map_or(-1, |redirect| redirect.map_or(0, |redirect| redirect.id as i64)),
        2 + u8::from(attrs.version == Version::Three),
        String::from_utf8_lossy(&attrs.library.0),
        String::from_utf8_lossy(&attrs.library.1),
    );
}

fn flags(client: &ClientInfo, attrs: &Attributes) -> String {
    let tracking = attrs.tracking.as_ref().map(|tracking| tracking.options());
    let redirect = tracking.as_ref().and_then(|options| options.redirect.as_ref());
    let flags = [
        ('O', attrs.is_monitor),
        ('P', client.has_subscribed()),
        ('x', attrs.queued.is_some()),
        ('b', client.is_blocked()),
        ('t', tracking.is_some()),
        ('R', redirect.is_some_and(|redirect| redirect.is_broken)),
        ('B', tracking.as_ref().is_some_and(|options| options.is_broadcast)),
        ('r', attrs.is_readonly),
        ('e', client.conn.is_protected()),
        ('T', attrs.is_no_touch),
    ];

    let set = flags.iter().filter(|(_, is_set)| *is_set);
    let set: String = set.map(|(flag, _)| flag).collect();
    if set.is_empty() { "N".into() } else { set }
}
