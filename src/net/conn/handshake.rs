//! The server side of the handshake: detects TLS and the protocol, then authenticates the caller.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::protocol::{AcceptedPeer, Draining, Next, Port, Protocol, Refused, Slot, Stage, Turn};
use super::read_buffer::ReadBuffer;
use crate::audit::{NATIVE, Record};
use crate::net::client::handler::ProtocolServer;
use crate::net::client::login::LoginClient;
use crate::net::client::protocol::{Admitted, ClientProtocol, PluginProtocol};
use crate::net::error::Close;
use crate::net::event_loop::user_slots::UserRefusal;
use crate::net::peer::directory::MAX_UNKNOWN_PEERS;
use crate::net::peer::protocol::InboundPeer;
use crate::net::service::LoginError;
use crate::tls;
use crate::users::{ConnectionIdentity, LOG_IN};
use crate::wire::frame;
use crate::wire::handshake::{
    Caller, FULL, Hello, HelloError, MAGIC, MAX_HELLO, PeerHello, RESERVED, TUNNEL,
    UPGRADE_TOGETHER, VERSION, Welcome,
};

/// How many leading bytes of an unknown protocol are logged.
const SHOWN: usize = 32;

/// The response to a caller without TLS, if the node accepts TLS only.
const ENCRYPTED_ONLY: &str = "this node takes encrypted connections only: use TLS (https://, \
                              rediss://), and pass the CA certificate (--tls-ca)";

/// The responses to callers at the wrong one of two ports.
const OPERATORS_ONLY: &str = "this port serves HTTP only (--admin-listen): clients and other nodes \
                              use the node's own address";
const METRICS_ONLY: &str = "this port serves only probes and metrics (--metrics-listen)";
pub(crate) const NO_OPERATORS: &str =
    "this node serves HTTP at an address of its own: see its --admin-listen";

/// The refusal of a peer without TLS, if peers must authenticate.
const NODES_ENCRYPTED: &str = "peers must authenticate: start them with the cluster's \
                               certificates, or with its --cluster-secret-file";

/// The protocol of a connection that has just been accepted: waits for the magic and the hello.
#[derive(Default)]
pub(crate) struct Handshake {
    magic_seen: bool,
    /// Whether the caller has asked for a reserved connection, and needs one.
    is_reserved: bool,
    /// The hello, kept while the service cannot decide yet whether the client or peer is welcome.
    hello: Option<Hello>,
    /// Receives the result of the client's login; `None` until that login has begun.
    login: Option<Arc<Mutex<Option<LoginResult>>>>,
}

/// The result of authentication.
type LoginResult = Result<ConnectionIdentity, LoginError>;

impl Protocol for Handshake {
    fn on_bytes(&mut self, input: &mut ReadBuffer, turn: &mut Turn<'_>) -> Result<Next, Close> {
        if !self.magic_seen {
            let bytes = input.bytes();
            if bytes.first() == Some(&tls::FIRST_BYTE) && !turn.is_encrypted {
                return start_tls(bytes, turn);
            }
            if bytes.starts_with(&TUNNEL) && !turn.is_encrypted && turn.port == Port::Main {
                return tunnel(input, turn);
            }

            let len = bytes.len().min(MAGIC.len());
            let asks_for_reserve = bytes.starts_with(&RESERVED);
            if bytes[..len] != MAGIC[..len] && !asks_for_reserve {
                for (index, server) in turn.local.servers.iter().enumerate() {
                    match server.knows(bytes) {
                        Some(true) => return Ok(Next::Become(start_plugin(index, bytes, turn))),
                        Some(false) => {}
                        None => return Ok(Next::Read),
                    }
                }
                let shown = &bytes[..bytes.len().min(SHOWN)];
                return Err(Close::Magic(shown.escape_ascii().to_string()));
            }

            if len < MAGIC.len() {
                return Ok(Next::Read);
            }
            input.consume(MAGIC.len());
            self.magic_seen = true;
            self.is_reserved = asks_for_reserve && !turn.room_for_client;
        }

        let hello = match self.hello.take() {
            Some(hello) => Ok(hello),
            None => {
                let Some((payload, len)) = frame::split(input.bytes(), MAX_HELLO)? else {
                    return Ok(Next::Read);
                };
                let hello = Hello::decode(payload);
                input.consume(len);
                hello
            }
        };

        match hello {
            Ok(hello) => match self.decide(&hello, turn) {
                Some(protocol) => Ok(Next::Become(protocol)),
                None => {
                    self.hello = Some(hello);
                    Ok(Next::Suspend)
                }
            },
            Err(error @ HelloError::Version { theirs }) => {
                let why = if theirs < VERSION {
                    format!("{error}: upgrade the caller. {UPGRADE_TOGETHER}")
                } else {
                    error.to_string()
                };
                Ok(Next::Become(refuse("a caller", Welcome::Refused(why), turn)))
            }
            Err(error) => Err(Close::Hello(error)),
        }
    }

    fn stage(&self) -> Stage {
        Stage::Handshake
    }

    fn drain(&mut self, _: bool) -> Draining {
        Draining::Unused
    }

    fn has_pending_hello(&self) -> bool {
        self.hello.is_some()
    }

    /// Taken before the login, so that clients that keep reconnecting do not evict an operator.
    fn slot(&self) -> Slot {
        if self.is_reserved && self.login.is_some() { Slot::Reserved } else { Slot::Spare }
    }
}

/// Starts a TLS session once the first record is complete. A session costs time and memory, so
/// thousands of stalled callers would otherwise delay new clients.
fn start_tls(bytes: &[u8], turn: &Turn<'_>) -> Result<Next, Close> {
    let credentials = turn.local.tls.as_ref().ok_or(Close::OnlyTls)?;
    if !tls::has_first_record(bytes).map_err(Close::Tls)? {
        return Ok(Next::Read);
    }

    // This caller can never finish. If abandoned handshakes cost cryptography, clients that time
    // out and reconnect would keep the queue longer than their timeout for ever.
    if turn.writer.has_hung_up.load(Ordering::SeqCst) {
        return Err(Close::Ended);
    }

    // The etcd front end serves HTTP/2. Only in HTTP/1 is a probe recognized at the client limit.
    let mut servers = turn.local.servers.iter();
    let serves_http2 = turn.port == Port::Main
        && turn.room_for_client
        && servers.any(|server| server.name() == crate::audit::ETCD);

    let session = credentials.answer(bytes, serves_http2).map_err(Close::Tls)?;
    turn.writer.encrypt(session);
    Ok(Next::Decrypt)
}

/// Reads the request for a tunnel. What follows must be something that this node would accept
/// itself, and no further tunnel.
fn tunnel(input: &mut ReadBuffer, turn: &Turn<'_>) -> Result<Next, Close> {
    let bytes = &input.bytes()[TUNNEL.len()..];
    let Some((member, len)) = frame::split(bytes, MAX_HELLO)? else {
        return Ok(Next::Read);
    };
    let Some(first) = bytes[len..].first_chunk() else {
        return Ok(Next::Read);
    };

    let is_tls = first[0] == tls::FIRST_BYTE;
    if !is_tls && *first != MAGIC && *first != RESERVED {
        return Err(Close::Magic(first.escape_ascii().to_string()));
    }
    if !is_tls && must_encrypt(true, turn) {
        return Err(Close::Aborted(ENCRYPTED_ONLY.into()));
    }

    let member = String::from_utf8_lossy(member).into_owned();
    input.consume(TUNNEL.len() + len);
    let own = turn.local.announced.address();
    Ok(if member == *own.as_ref().unwrap_or(&turn.local.address) {
        Next::Become(Box::new(Handshake::default()))
    } else {
        Next::Tunnel(member)
    })
}

/// Why this plug-in protocol is not allowed on the connection, if it is not.
fn plugin_refusal(server: &dyn ProtocolServer, turn: &Turn<'_>) -> Option<&'static str> {
    let is_operator = server.is_for_operators();
    match (turn.port, turn.local.has_admin) {
        (Port::Metrics, _) => (!is_operator).then_some(METRICS_ONLY),
        _ if must_encrypt(true, turn) => Some(ENCRYPTED_ONLY),
        (Port::Admin, _) if !is_operator => Some(OPERATORS_ONLY),
        (Port::Main, true) if is_operator => Some(NO_OPERATORS),
        _ => None,
    }
}

/// Hands the connection to a plug-in, after checking TLS, the port and the client limit.
fn start_plugin(index: usize, first: &[u8], turn: &Turn<'_>) -> Box<dyn Protocol> {
    let server = &*turn.local.servers[index];
    let admitted = if let Some(why) = plugin_refusal(server, turn) {
        log::warn!("refused a client at {}: {why}", turn.address);
        return end_with_bytes(&server.refuse(why), turn);
    } else if turn.room_for_client {
        Admitted::Candidate { server: index }
    } else if server.is_probe(first) {
        Admitted::Probe
    } else {
        return turn_away(server, turn);
    };
    Box::new(PluginProtocol::new(server, admitted, turn))
}

/// Refuses a plug-in's client at the client limit.
pub(crate) fn turn_away(server: &dyn ProtocolServer, turn: &Turn<'_>) -> Box<dyn Protocol> {
    let why = match turn.port {
        Port::Main => limit_message(turn),
        Port::Admin => "the admin port is at its connection limit".into(),
        Port::Metrics => "the metrics port is at its connection limit".into(),
    };
    log::warn!("refused a client at {}: {why}", turn.address);
    end_with_bytes(&server.turn_away(), turn)
}

fn end_with_bytes(bytes: &[u8], turn: &Turn<'_>) -> Box<dyn Protocol> {
    turn.writer.queue_bytes(|buffer| buffer.extend_from_slice(bytes));
    turn.writer.finish();
    Box::new(Refused)
}

fn describe(caller: &Caller) -> String {
    match caller {
        Caller::Client => "a client".to_string(),
        // Only the audit log has the name, which may be a password in the wrong field.
        Caller::User(_) => "a user".to_string(),
        Caller::Node { address } => format!("the node at {address}"),
        Caller::Peer(peer) => format!("node {}", peer.from),
        Caller::Probe { .. } => "a probe".to_string(),
    }
}

impl Handshake {
    /// Chooses the protocol that follows the hello; `None` while the decision is pending.
    fn decide(&mut self, hello: &Hello, turn: &mut Turn<'_>) -> Option<Box<dyn Protocol>> {
        let description = describe(&hello.caller);
        let slot = match hello.caller {
            Caller::Node { .. } | Caller::Peer(_) | Caller::Probe { .. } => Slot::Spare,
            _ if self.is_reserved => Slot::Reserved,
            _ if turn.room_for_client => Slot::Client,
            _ => return Some(refuse(&description, Welcome::Refused(limit_message(turn)), turn)),
        };

        if turn.port != Port::Main {
            let why = if turn.port == Port::Admin { OPERATORS_ONLY } else { METRICS_ONLY };
            return Some(refuse(&description, Welcome::Refused(why.into()), turn));
        }
        if let Err(why) = check_tls(hello, turn) {
            return Some(refuse(&description, Welcome::Refused(why), turn));
        }

        let identified = self.identify(&hello.caller, turn)?;
        // The audit log has this refusal.
        if let Err(LoginError::Wrong(why)) = identified {
            return Some(end_with(&Welcome::Denied(why), turn));
        }
        let identity = match admit(identified, slot, turn) {
            Ok(identity) => identity,
            Err(refusal) => return Some(refuse(&description, *refusal, turn)),
        };

        let mut welcome = turn.service.hello(hello, turn.address)?;
        if let (Caller::Peer(peer), Welcome::Peer(_)) = (&hello.caller, &welcome)
            && let Some(why) = refuse_unroutable(peer, turn)
        {
            welcome = Welcome::Refused(why);
        }

        let protocol: Box<dyn Protocol> = match (welcome, &hello.caller) {
            (welcome @ (Welcome::Refused(_) | Welcome::Denied(_)), _) => {
                refuse(&description, welcome, turn)
            }
            (welcome @ Welcome::Accepted { .. }, _) => {
                match ClientProtocol::new(turn, identity, slot) {
                    Ok(protocol) => {
                        turn.writer.send([&welcome]);
                        Box::new(protocol)
                    }
                    Err(UserRefusal::Withdrawn(why)) => {
                        refuse(&description, Welcome::Denied(why), turn)
                    }
                    // Not a denial, because another node may have room.
                    Err(full) => refuse(&description, Welcome::Refused(full.to_string()), turn),
                }
            }
            (Welcome::Peer(welcome), Caller::Peer(peer)) => {
                let accepted =
                    AcceptedPeer { hello: peer.clone(), standing: welcome.standing.clone() };
                turn.writer.send([&Welcome::Peer(welcome)]);
                Box::new(InboundPeer { called: accepted })
            }
            (welcome @ Welcome::Peer(_), _) => end_with(&welcome, turn),
        };
        Some(protocol)
    }

    /// Authenticates the caller. Returns `None` while that is pending; the result wakes the loop.
    fn identify(&mut self, caller: &Caller, turn: &mut Turn<'_>) -> Option<LoginResult> {
        let login = match caller {
            Caller::User(login) => login,
            // The node's certificate was checked like a peer's.
            Caller::Node { .. } => return Some(Ok(ConnectionIdentity::Node)),
            Caller::Client | Caller::Peer(_) | Caller::Probe { .. } => {
                return Some(Ok(ConnectionIdentity::Anonymous));
            }
        };

        if let Some(outcome) = &self.login {
            return outcome.lock().take();
        }

        if login.password.is_empty()
            && let Err(why) = turn.writer.check_user(turn.local.tls.as_deref(), &login.user)
        {
            let record =
                Record::failed_login_as(&login.user, false, "no certificate for this user");
            let record = record.client(turn.address, NATIVE);
            record.with("method", "certificate").write();
            return Some(Err(LoginError::Wrong(why)));
        }

        let outcome = Arc::new(Mutex::new(None));
        self.login = Some(outcome.clone());
        let tell = Box::new(move |result| *outcome.lock() = Some(result));
        let client = LoginClient::of(turn.address, NATIVE, turn.writer);
        client.log_in(turn.service, login.clone(), turn.signals, tell);
        None
    }
}

/// Checks that the authenticated caller may have this slot.
fn admit(
    identified: LoginResult,
    slot: Slot,
    turn: &Turn<'_>,
) -> Result<ConnectionIdentity, Box<Welcome>> {
    Err(Box::new(match identified {
        Err(LoginError::Wrong(why)) => Welcome::Denied(why),
        Err(LoginError::NotNow(why)) => Welcome::Refused(why),
        Ok(ConnectionIdentity::Anonymous)
            if slot != Slot::Spare && turn.service.refuses_anonymous() =>
        {
            Welcome::Denied(LOG_IN.into())
        }
        Ok(who) if slot == Slot::Reserved && !turn.service.is_administrator(who) => {
            let only = "only administrators get a reserved connection";
            Welcome::Refused(format!("{}, and {only}", limit_message(turn)))
        }
        Ok(who) => return Ok(who),
    }))
}

fn limit_message(turn: &Turn<'_>) -> String {
    let limit = turn.local.limits.max_clients;
    format!("{limit} {FULL}, which is this node's limit (--max-clients)")
}

/// Whether the connection is plaintext although this kind of caller requires TLS.
fn must_encrypt(is_client: bool, turn: &Turn<'_>) -> bool {
    let tls = turn.local.tls.as_ref();
    !turn.is_encrypted && tls.is_some_and(|tls| !tls.takes_plain(is_client))
}

/// Checks that TLS is used where required, and that a node's certificate matches its address.
fn check_tls(hello: &Hello, turn: &Turn<'_>) -> Result<(), String> {
    let is_client = matches!(hello.caller, Caller::Client | Caller::User(_));
    if must_encrypt(is_client, turn) {
        return Err(if is_client { ENCRYPTED_ONLY.into() } else { NODES_ENCRYPTED.into() });
    }

    let tls = turn.local.tls.as_ref();
    let node_address = match &hello.caller {
        Caller::Peer(PeerHello { address, .. }) | Caller::Node { address } => Some(&**address),
        // Neither probes nor certificates derived from the cluster secret carry an address.
        Caller::Probe { .. } if tls.is_some_and(|tls| tls.settings().is_none()) => Some(""),
        Caller::Client | Caller::User(_) | Caller::Probe { .. } => None,
    };

    match (tls, node_address) {
        (Some(tls), Some(address)) if turn.is_encrypted => {
            let checked = turn.writer.check_node(tls, address);
            if let Err(why) = &checked {
                let record = Record::refused_certificate(why);
                record.client(turn.address, NATIVE).write();
            }
            checked.map_err(|why| format!("a node must show a certificate of its own: {why}"))
        }
        _ => Ok(()),
    }
}

/// Refuses an unknown peer if there is no room for a route back to it.
fn refuse_unroutable(peer: &PeerHello, turn: &Turn<'_>) -> Option<String> {
    let local = turn.local;
    let is_full = !local.directory.has_room_for(peer, local.announced.logged());
    is_full.then(|| {
        format!(
            "{MAX_UNKNOWN_PEERS} nodes that node {} does not know are connected to it already, \
             which is the limit: stop those that are not members",
            local.id
        )
    })
}

fn refuse(description: &str, refusal: Welcome, turn: &mut Turn<'_>) -> Box<dyn Protocol> {
    if let Welcome::Refused(why) | Welcome::Denied(why) = &refusal {
        log::warn!("refused {description} at {}: {why}", turn.address);
    }
    end_with(&refusal, turn)
}

fn end_with(refusal: &Welcome, turn: &Turn<'_>) -> Box<dyn Protocol> {
    turn.writer.send([refusal]);
    turn.writer.finish();
    Box::new(Refused)
}
