//! A call from its start until its transport drops it.

use std::net::SocketAddr;
use std::sync::{Arc, Once};

use bytes::Bytes;
use parking_lot::Mutex;

use super::auth::{self, Identity};
use super::call::{Credentials, Sink};
use super::caller::{Caller, Permits, decode};
use super::leases::KeepAlive;
use super::methods::{self, Handler, Method};
use super::server::Server;
use super::{starting, status, watch};
use crate::frontend::grpc::{Code, Status};
use crate::memory::Claim;
use crate::net::{LongCall, UserRefusal};
use crate::users::Principal;

/// The largest message of the Watch service, which holds at most two keys.
const MAX_WATCH_REQUEST: usize = 256 << 10;

const TOO_MANY_STREAMS: &str = "raftkv: too many watch and keep-alive streams for this connection \
    or for the node's memory: close some, or let watches share a stream";

/// Takes a call's input, on any thread and without blocking. Dropping it cancels the call.
pub(crate) struct OpenCall {
    sink: Arc<dyn Sink>,
    state: State,
}

enum State {
    Unary(Caller, Handler),
    Authenticate(Caller, Option<SocketAddr>),
    Watch {
        stream: watch::Stream,
        _call: Option<LongCall>,
        _permits: Vec<Claim>,
    },
    KeepAlive {
        stream: Arc<KeepAlive>,
        _leader_check: Option<watch::Stream>,
        _call: Option<LongCall>,
        _permits: Vec<Claim>,
    },
    Waiting(Caller, Arc<Mutex<Backlog>>),
    /// Takes no more input.
    Started {
        _cancel: Option<Box<dyn Send>>,
    },
}

const DONE: State = State::Started { _cancel: None };

/// The input of a call that waits for its token check or for the first leader, and later
/// the call itself.
#[derive(Default)]
struct Backlog {
    messages: Vec<(Bytes, Permits)>,
    is_half_closed: bool,
    call: Option<OpenCall>,
}

impl Server {
    /// Begins a call of the method with this gRPC path.
    pub fn open(&self, path: &str, credentials: Credentials, sink: Arc<dyn Sink>) -> OpenCall {
        let mut call = OpenCall { sink, state: DONE };
        let begun = methods::find(path).and_then(|index| {
            call.sink = self.counts.start(index, call.sink.clone());
            let method = methods::METHODS[index].1;
            let needs_leader =
                matches!(method, Method::Private(_) | Method::Watch | Method::KeepAlive);
            // Clients repeat a read at another node, and a local read needs no leader.
            if needs_leader && path != methods::RANGE && self.holds_calls() {
                call.hold(self, method, credentials)
            } else {
                call.begin(self, method, credentials)
            }
        });

        if let Err(status) = begun {
            call.fail(status);
        }
        call
    }
}

impl State {
    fn new(method: Method, caller: Caller, credentials: &Credentials) -> Self {
        let requires_leader = credentials.requires_leader;
        match method {
            Method::Private(handler) | Method::Diagnostic(handler) | Method::Public(handler) => {
                Self::Unary(caller, handler)
            }
            Method::Authenticate => Self::Authenticate(caller, credentials.address),
            Method::KeepAlive | Method::Watch => {
                let own = caller.sink.connection().map(|connection| &connection.loads);
                let Some(_permits) = caller.server.loads.admit_stream(own) else {
                    static WARNING: Once = Once::new();
                    WARNING.call_once(|| {
                        log::warn!("an etcd client is refused with \"{TOO_MANY_STREAMS}\"")
                    });
                    caller.sink.finish(Status::new(Code::ResourceExhausted, TOO_MANY_STREAMS));
                    return DONE;
                };

                let is_watch = matches!(method, Method::Watch);
                let _call = begin_long_call(&caller.sink, caller.principal, is_watch);
                let hub = &caller.server.hub;
                let sink = caller.sink.clone();
                match method {
                    Method::Watch => Self::Watch {
                        stream: hub.open(caller.principal, requires_leader, sink),
                        _call,
                        _permits,
                    },
                    _ => Self::KeepAlive {
                        _leader_check: requires_leader.then(|| hub.end_without_leader(sink)),
                        stream: KeepAlive::new(caller),
                        _call,
                        _permits,
                    },
                }
            }
        }
    }
}

/// Ends a call that may last indefinitely when its user loses the connection.
fn begin_long_call(sink: &Arc<dyn Sink>, principal: Principal, is_watch: bool) -> Option<LongCall> {
    let ended = sink.clone();
    sink.connection()?.client.begin_long_call(principal, move |refusal| {
        // Without access, each watch of a stream is cancelled with etcd's own reason.
        if !is_watch || matches!(refusal, UserRefusal::TooMany { .. }) {
            ended.finish(status::status_of_user(refusal));
        }
    })
}

impl OpenCall {
    /// Begins the call after the node's [start](starting).
    fn hold(
        &mut self,
        server: &Server,
        method: Method,
        credentials: Credentials,
    ) -> Result<(), Status> {
        // The node's users are those of its snapshot, so a refusal must not be final.
        let identity = auth::identify(server, &credentials, true).or(Err(status::STARTING))?;
        identity.admit(&*self.sink).or(Err(status::STARTING))?;

        let caller = Caller::anonymous(server, &self.sink);
        let backlog = Arc::new(Mutex::new(Backlog::default()));
        // The call owns the backlog, so a call that is dropped meanwhile never begins.
        let weak_backlog = Arc::downgrade(&backlog);
        self.state = State::Waiting(caller.clone(), backlog);

        let token_bytes = credentials.token.as_ref().map_or(0, String::len);
        starting::hold(caller, token_bytes, move |Caller { server, sink, .. }| {
            if let Some(backlog) = weak_backlog.upgrade() {
                let mut call = Self { sink, state: DONE };
                if let Err(status) = call.begin(&server, method, credentials) {
                    call.fail(status);
                }
                backlog.lock().resume(call);
            }
        })
    }

    fn begin(
        &mut self,
        server: &Server,
        method: Method,
        credentials: Credentials,
    ) -> Result<(), Status> {
        // The watches of a dead leader reconnect during the election, and "no leader" ends them.
        let may_wait = matches!(method, Method::Watch) && server.may_be_electing();
        if credentials.requires_leader && !may_wait && !server.has_leader() {
            let refusal = server.no_leader();
            // The first leader may have appeared just now, and ended the node's start.
            if !server.has_leader() {
                return Err(refusal);
            }
        }

        let mut caller = Caller::anonymous(server, &self.sink);
        let identity = match method {
            // Clients send their expired token along.
            Method::Authenticate => Identity::Known(Principal::Anonymous),
            Method::Public(_) => auth::identify(server, &credentials, false)?,
            _ => auth::identify(server, &credentials, true)?,
        };
        let identity = match method {
            Method::Public(_) | Method::Diagnostic(_) => identity.by_own_users(),
            _ => identity,
        };
        identity.admit(&*self.sink)?;

        self.state = match identity {
            Identity::Known(principal) => {
                caller.principal = principal;
                State::new(method, caller, &credentials)
            }
            Identity::Token(token) => {
                let backlog = Arc::new(Mutex::new(Backlog::default()));
                let weak_backlog = Arc::downgrade(&backlog);
                let outlasts_outages =
                    matches!(method, Method::Watch) && !credentials.requires_leader;
                token.verify(
                    caller.clone(),
                    credentials.address,
                    outlasts_outages,
                    move |caller| {
                        if let Some(backlog) = weak_backlog.upgrade() {
                            backlog.lock().resume(Self {
                                sink: caller.sink.clone(),
                                state: State::new(method, caller, &credentials),
                            });
                        }
                    },
                )?;
                State::Waiting(caller, backlog)
            }
        };
        Ok(())
    }

    /// Before the first message: whether the call has failed already.
    pub fn is_refused(&self) -> bool {
        matches!(self.state, State::Started { .. })
    }

    /// Takes an encoded request.
    pub fn message(&mut self, message: Bytes) {
        if let Err(status) = self.take(message) {
            self.fail(status);
        }
    }

    fn take(&mut self, message: Bytes) -> Result<(), Status> {
        match &mut self.state {
            State::Unary(..) | State::Authenticate(..) => {
                let _cancel = match std::mem::replace(&mut self.state, DONE) {
                    State::Unary(caller, handler) => {
                        let principal = caller.principal;
                        handler(caller, message)?.map(|cancel| {
                            let call = begin_long_call(&self.sink, principal, false);
                            Box::new((cancel, call)) as Box<dyn Send>
                        })
                    }
                    State::Authenticate(caller, from) => auth::authenticate(caller, from, message)?,
                    _ => None,
                };
                self.state = State::Started { _cancel };
            }
            State::Watch { .. } if message.len() > MAX_WATCH_REQUEST => {
                return Err(status::TOO_LARGE);
            }
            State::Watch { stream, .. } => stream.request(decode(message)?),
            State::KeepAlive { stream, .. } => stream.message(message)?,
            State::Waiting(caller, backlog) => {
                let backlog = &mut *backlog.lock();
                match &mut backlog.call {
                    Some(call) => call.message(message),
                    None => {
                        let permits = caller.admit(|loads| &loads.requests, message.len())?;
                        backlog.messages.push((message, permits));
                    }
                }
            }
            State::Started { .. } => {}
        }
        Ok(())
    }

    /// The client will send no more requests.
    pub fn half_close(&mut self) {
        match &self.state {
            State::Unary(..) | State::Authenticate(..) => {
                self.fail(Status::new(Code::Internal, "raftkv: the call has no request"));
            }
            State::KeepAlive { stream, .. } => stream.half_close(),
            State::Waiting(_, backlog) => {
                let backlog = &mut *backlog.lock();
                match &mut backlog.call {
                    Some(call) => call.half_close(),
                    None => backlog.is_half_closed = true,
                }
            }
            State::Watch { .. } | State::Started { .. } => {}
        }
    }

    /// For a planned stop: ends the call if it may last indefinitely.
    pub fn drain(&mut self) {
        match &self.state {
            State::Unary(..) | State::Authenticate(..) | State::Started { _cancel: None } => {}
            State::Waiting(_, backlog) => {
                if let Some(call) = &mut backlog.lock().call {
                    call.drain();
                }
            }
            _ => self.fail(status::STOPPED),
        }
    }

    fn fail(&mut self, status: Status) {
        self.state = DONE;
        self.sink.finish(status);
    }
}

impl Backlog {
    fn resume(&mut self, mut call: OpenCall) {
        for (message, permits) in self.messages.drain(..) {
            drop(permits);
            call.message(message);
        }
        if self.is_half_closed {
            call.half_close();
        }
        self.call = Some(call);
    }
}
