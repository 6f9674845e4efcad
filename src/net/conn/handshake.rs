//! The opening of an accepted connection: finds out whether the other side is a client or a peer,
//! and whether it is welcome.
//!
//! A client whose first bytes are not the magic speaks another protocol: the first of the node's
//! [hosts](crate::net::client::handler::Host) that knows it receives the client.

use std::sync::Arc;

use parking_lot::Mutex;

use super::protocol::{Called, Next, Protocol, Refused, Stage, Turn};
use super::read_buffer::Input;
use crate::net::client::handler::Host;
use crate::net::client::protocol::{ClientSide, GuestSide};
use crate::net::error::Close;
use crate::net::peer::directory::MAX_STRANGERS;
use crate::net::peer::protocol::PeerSide;
use crate::net::service::Denial;
use crate::tls::{self, Credentials};
use crate::users::{LOG_IN, Who};
use crate::wire::frame;
use crate::wire::handshake::{
    Caller, Hello, HelloError, MAGIC, MAX_HELLO, PeerHello, Standing, Welcome,
};
use crate::wire::spoken::Version;

/// If a connection speaks another protocol, how many of its first bytes the line in the diagnostic
/// log shows.
const SHOWN: usize = 32;

/// The answer to a caller without TLS, if the node accepts TLS only.
const ENCRYPTED_ONLY: &str = "this node takes encrypted connections only: use TLS (https://, \
                              rediss://), and name the authority of its certificate (--tls-ca)";

/// The answers to callers at the wrong one of two ports.
const OPERATORS_ONLY: &str = "this port serves HTTP only (--admin-listen): clients and other nodes \
                              use the node's own address";
const NO_OPERATORS: &str = "this node serves HTTP at an address of its own: see its --admin-listen";

/// The answer to another node without TLS, if the node lets only those in that prove who they are.
const NODES_ENCRYPTED: &str = "only nodes that prove that they belong to the cluster are let in: \
                               start them with its certificates, or with its --cluster-secret-file";

/// The protocol of a connection that has just been accepted: waits for the magic and the hello.
#[derive(Default)]
pub(crate) struct Opening {
    magic_seen: bool,
    /// The hello, kept while the service cannot decide yet whether the client or peer is welcome.
    hello: Option<Hello>,
    /// The login of a client, once it has begun.
    login: Option<Arc<Mutex<Option<Proved>>>>,
}

/// Who a client has proved to be, or why it has not.
type Proved = Result<Who, Denial>;

impl Protocol for Opening {
    fn on_bytes(&mut self, input: &mut Input, turn: &mut Turn<'_>) -> Result<Next, Close> {
        if !self.magic_seen {
            let bytes = input.bytes();
            if bytes.first() == Some(&tls::FIRST_BYTE) && !turn.is_encrypted {
                let credentials = turn.local.tls.as_ref().ok_or(Close::OnlyTls)?;
                turn.outlet
                    .encrypt(credentials.answer().map_err(Close::Tls)?);
                return Ok(Next::Decrypt);
            }
            let len = bytes.len().min(MAGIC.len());
            if bytes[..len] != MAGIC[..len] {
                for host in &turn.local.hosts {
                    match host.knows(bytes) {
                        Some(true) => return Ok(Next::Become(receive(&**host, turn))),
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
            Ok(hello) => match self.judge(&hello, turn) {
                Some(protocol) => Ok(Next::Become(protocol)),
                None => {
                    self.hello = Some(hello);
                    Ok(Next::Suspend)
                }
            },
            Err(error @ HelloError::Version { .. }) => {
                let refusal = Welcome::Refused(error.to_string());
                Ok(Next::Become(refuse("a caller", refusal, turn)))
            }
            Err(error) => Err(Close::Hello(error)),
        }
    }

    fn stage(&self) -> Stage {
        Stage::Opening
    }
}

/// Why the clients of a host are not served on a connection, if they are not.
fn is_wrong(host: &dyn Host, turn: &Turn<'_>) -> Option<&'static str> {
    let is_operator = host.is_for_operators();
    match (turn.is_admin, turn.local.has_admin) {
        _ if must_encrypt(true, turn) => Some(ENCRYPTED_ONLY),
        (true, _) if !is_operator => Some(OPERATORS_ONLY),
        (false, true) if is_operator => Some(NO_OPERATORS),
        _ => None,
    }
}

/// Receives a client that speaks another protocol, if it speaks TLS as it must, at the right port,
/// and there is room for one more.
fn receive(host: &dyn Host, turn: &Turn<'_>) -> Box<dyn Protocol> {
    let told = if let Some(why) = is_wrong(host, turn) {
        log::warn!("refused a client at {}: {why}", turn.address);
        host.refuse(why)
    } else if turn.room_for_client {
        return Box::new(GuestSide::new(host, turn));
    } else {
        let limit = turn.local.limits.max_clients;
        log::warn!(
            "refused a client at {}: {limit} clients are connected already, which is this node's \
             limit",
            turn.address
        );
        host.turn_away()
    };
    turn.outlet
        .queue_bytes(|buffer| buffer.extend_from_slice(&told));
    turn.outlet.finish();
    Box::new(Refused)
}

impl Opening {
    /// Decides how a connection goes on after its hello; `None` if that cannot be decided yet.
    fn judge(&mut self, hello: &Hello, turn: &mut Turn<'_>) -> Option<Box<dyn Protocol>> {
        let who = match &hello.caller {
            Caller::Client => "a client".to_string(),
            Caller::User(login) => format!("user \"{}\"", login.user.escape_debug()),
            Caller::Node { address } => format!("the node at {address}"),
            Caller::Peer(peer) => format!("node {}", peer.from),
            Caller::Probe { .. } => "a probe".to_string(),
        };
        if hello.caller.is_client() && !turn.room_for_client {
            let limit = turn.local.limits.max_clients;
            let why = format!("{limit} clients are connected already, which is this node's limit");
            return Some(refuse(&who, Welcome::Refused(why), turn));
        }
        turn.outlet.speak(hello.speaks());
        if turn.is_admin {
            return Some(refuse(&who, Welcome::Refused(OPERATORS_ONLY.into()), turn));
        }
        if let Err(why) = check_tls(hello, turn) {
            return Some(refuse(&who, Welcome::Refused(why), turn));
        }
        let known = match self.identify(&hello.caller, turn)? {
            Ok(known) => known,
            Err(Denial::Wrong(why)) => return Some(refuse(&who, Welcome::Denied(why), turn)),
            Err(Denial::NotNow(why)) => return Some(refuse(&who, Welcome::Refused(why), turn)),
        };
        if known == Who::Nobody && hello.caller.is_client() && turn.service.turns_strangers_away() {
            return Some(refuse(&who, Welcome::Denied(LOG_IN.into()), turn));
        }
        let mut welcome = turn.service.hello(hello, turn.address)?;
        if let (Caller::Peer(peer), Welcome::Peer(_)) = (&hello.caller, &welcome)
            && let Some(why) = cannot_answer(peer, turn).or_else(|| cannot_tell(hello, &welcome))
        {
            welcome = Welcome::Refused(why);
        }
        let protocol: Box<dyn Protocol> = match (welcome, &hello.caller) {
            (welcome @ (Welcome::Refused(_) | Welcome::Denied(_)), _) => {
                refuse(&who, welcome, turn)
            }
            (welcome @ Welcome::Accepted { .. }, _) => {
                turn.outlet.send([&welcome]);
                Box::new(ClientSide::new(turn, known, hello.speaks()))
            }
            (Welcome::Peer(welcome), Caller::Peer(peer)) => {
                let called = Called {
                    hello: peer.clone(),
                    speaks: hello.speaks(),
                    standing: welcome.standing.clone(),
                };
                turn.outlet.send([&Welcome::Peer(welcome)]);
                Box::new(PeerSide::new(called))
            }
            (welcome @ Welcome::Peer(_), _) => {
                turn.outlet.send([&welcome]);
                turn.outlet.finish();
                Box::new(Refused)
            }
        };
        Some(protocol)
    }

    /// Who the caller is; `None` as long as that is being found out. Then the event loop is woken
    /// when it is known.
    fn identify(&mut self, caller: &Caller, turn: &mut Turn<'_>) -> Option<Proved> {
        let login = match caller {
            Caller::User(login) => login,
            // Its certificate was checked, as that of a peer.
            Caller::Node { .. } => return Some(Ok(Who::Node)),
            Caller::Client | Caller::Peer(_) | Caller::Probe { .. } => {
                return Some(Ok(Who::Nobody));
            }
        };
        if let Some(begun) = &self.login {
            return begun.lock().take();
        }
        if login.password.is_empty()
            && let Err(why) = turn
                .outlet
                .check_user(turn.local.tls.as_deref(), &login.user)
        {
            return Some(Err(Denial::Wrong(why)));
        }
        let begun = Arc::new(Mutex::new(None));
        let (proved, signals) = (begun.clone(), turn.local.signals.clone());
        self.login = Some(begun);
        let tell = move |result| {
            *proved.lock() = Some(result);
            signals.wake();
        };
        let login = login.clone();
        turn.service.log_in(login, turn.address, Box::new(tell));
        None
    }
}

/// Whether the connection is one without TLS, and this node takes none from a client, or else from
/// a node.
fn must_encrypt(is_client: bool, turn: &Turn<'_>) -> bool {
    let tls = turn.local.tls.as_ref();
    !turn.is_encrypted && tls.is_some_and(|tls| !tls.takes_plain(is_client))
}

/// Whether the other side speaks TLS, if it must, and a node has shown that it is one: its
/// certificate names the host at which it says that it is reached.
fn check_tls(hello: &Hello, turn: &Turn<'_>) -> Result<(), String> {
    let is_client = matches!(hello.caller, Caller::Client | Caller::User(_));
    if must_encrypt(is_client, turn) {
        return Err(match is_client {
            true => ENCRYPTED_ONLY.into(),
            false => NODES_ENCRYPTED.into(),
        });
    }
    let has_secret = |tls: &Credentials| tls.settings().is_none();
    let tls = turn.local.tls.as_ref();
    let node = match &hello.caller {
        Caller::Peer(PeerHello { address, .. }) | Caller::Node { address } => Some(&**address),
        // A probe names no address. The certificates that follow from a secret name none, either.
        Caller::Probe { .. } if tls.is_some_and(|tls| has_secret(tls)) => Some(""),
        Caller::Client | Caller::User(_) | Caller::Probe { .. } => None,
    };
    match (tls, node) {
        (Some(tls), Some(address)) if turn.is_encrypted => {
            let checked = turn.outlet.check_node(tls, address);
            checked.map_err(|why| format!("a node must show a certificate of its own: {why}"))
        }
        _ => Ok(()),
    }
}

/// Why this node could not send anything to a peer, if it could not: the peer is no contact, and is
/// one too many.
fn cannot_answer(peer: &PeerHello, turn: &Turn<'_>) -> Option<String> {
    let local = turn.local;
    let is_full = !local.directory.has_room_for(peer, local.announced.newest());
    is_full.then(|| {
        format!(
            "{MAX_STRANGERS} nodes that node {} does not know are connected to it already, which \
             is the limit: stop those that are no members",
            local.id
        )
    })
}

/// Why a peer of version 0.1.0 is not let in, if it is not. It takes each welcome for the word that
/// its folder is written down, so it gets one only if that is so.
fn cannot_tell(hello: &Hello, welcome: &Welcome) -> Option<String> {
    let is_witness = matches!(welcome, Welcome::Peer(told) if told.standing == Standing::Witness);
    (hello.speaks() == Version::V3 && !is_witness).then(|| {
        "this node knows the caller with another data folder, or not at all. A node that lost its \
         folder has forgotten its votes and what it acknowledged: upgrade all nodes, and it is let \
         in again"
            .to_string()
    })
}

fn refuse(who: &str, refusal: Welcome, turn: &mut Turn<'_>) -> Box<dyn Protocol> {
    if let Welcome::Refused(why) | Welcome::Denied(why) = &refusal {
        log::warn!("refused {who} at {}: {why}", turn.address);
    }
    turn.outlet.send([&refusal]);
    turn.outlet.finish();
    Box::new(Refused)
}
