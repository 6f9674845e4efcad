//! `SAVE`, `BGSAVE`, `BGREWRITEAOF` and `LASTSAVE`, on this node's snapshots.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;

use crate::net::{ReplyTo, Service};
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::saves::Save;
use crate::redis::server::Server;
use crate::resp::{SYNTAX, Value};
use crate::wire::client::Ask;

/// `SAVE`
pub fn save(client: &mut ClientState, _: &[Bytes]) -> Plan {
    request(client, None)
}

/// `BGSAVE [SCHEDULE]`
pub fn save_in_background(client: &mut ClientState, args: &[Bytes]) -> Plan {
    match &args[1..] {
        [] => {}
        [option] if option.eq_ignore_ascii_case(b"SCHEDULE") => {}
        _ => return Value::error(SYNTAX).into(),
    }
    request(client, Some("Background saving started"))
}

/// `BGREWRITEAOF`: a snapshot is what compacts the log.
pub fn compact(client: &mut ClientState, _: &[Bytes]) -> Plan {
    request(client, Some("Background append only file rewriting started"))
}

/// `LASTSAVE`
pub fn last_save(client: &mut ClientState, _: &[Bytes]) -> Plan {
    let status = client.server.context.api.status();
    Value::Int(client.server.saves.last_save_s(&status)).into()
}

fn request(client: &ClientState, started: Option<&'static str>) -> Plan {
    let server = client.server.clone();
    let who = client.info.who();
    Plan::handoff(move |responder| {
        let save = Save { who, responder, started };
        server.saves.requested.lock().push(save);
    })
}

/// Passes the requests of this round of the event loop to the node, which authorizes them.
pub fn flush(server: &Arc<Server>, node: &mut dyn Service) {
    let requested = mem::take(&mut *server.saves.requested.lock());
    for save in requested {
        let shared = server.clone();
        let who = save.who;
        let reply = ReplyTo::function(move |answer, replies| {
            shared.saves.answered(save, answer, replies);
            shared.upkeep.wake();
        });
        server.frontend.forwarder.ask_node(Ask::Snapshot, node, reply.made_for(who));
    }
}
