//! Recognizes HTTP/2 connections, and gives each a service.

use std::sync::Arc;
use std::time::Instant;

use super::Service;
use super::connection::Connection;
use super::frame::{self, MAX_STREAM, PREFACE, Reason};
use super::limits::Limits;
use super::link::Link;
use super::session::Session;
use crate::net::{ConnectionHandle, ConnectionHandler, ProtocolServer};

struct Acceptor<F> {
    limits: Arc<Limits>,
    new_service: F,
}

/// Creates the plug-in. Register it before the HTTP/1 plug-in, which would claim the preface.
///
/// A service may keep the handle to learn about its client, but must neither write to it nor pause
/// it.
pub(crate) fn acceptor(
    limits: Limits,
    new_service: impl Fn(&ConnectionHandle) -> Box<dyn Service> + Send + Sync + 'static,
) -> Box<dyn ProtocolServer> {
    Box::new(Acceptor { limits: Arc::new(limits), new_service })
}

impl<F: Fn(&ConnectionHandle) -> Box<dyn Service> + Send + Sync> ProtocolServer for Acceptor<F> {
    fn name(&self) -> &'static str {
        self.limits.name
    }

    fn knows(&self, first: &[u8]) -> Option<bool> {
        let is_known = first.starts_with(PREFACE);
        (is_known || !PREFACE.starts_with(first)).then_some(is_known)
    }

    fn receive(&self, conn: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        let service = (self.new_service)(&conn);
        let session = Session::new(self.limits.clone(), Instant::now());
        Box::new(Connection::new(Link::new(conn, session), service))
    }

    fn turn_away(&self) -> Vec<u8> {
        // This can follow a login, so it must not promise that no call was processed.
        refusal(MAX_STREAM, "max number of clients reached")
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        refusal(0, why)
    }
}

fn refusal(last_stream: u32, why: &str) -> Vec<u8> {
    let mut out = Vec::new();
    frame::put_settings(&mut out, &[]);
    frame::put_goaway(&mut out, last_stream, Reason::RefusedStream, why);
    out
}
