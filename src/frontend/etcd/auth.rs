//! Decides on whose behalf a call runs, and serves the Auth service.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::SystemTime;

use bytes::Bytes;

use super::call::{Credentials, Sink};
use super::caller::{Caller, Started, decode};
use super::server::Server;
use super::token::{self, Signed, Signer, Verified};
use super::{cluster, pb, status};
use crate::audit::ETCD;
use crate::client::RequestKind;
use crate::frontend::access::{Client, Scope, Verdict};
use crate::frontend::forwarder::Outgoing;
use crate::frontend::grpc::{Code, Status};
use crate::kv::Administration;
use crate::net::{LoginClient, LoginError};
use crate::users::{ConnectionIdentity, Principal, TokenKey, User, UserId, Users};
use crate::wire::handshake::Login;

/// Some clients never log in again, and rely on etcd to extend a token while it is used.
const TOKEN_LIFETIME_S: u64 = 24 * 3600;
const MAX_TOKENS: usize = 8192;

pub(super) enum Identity {
    Known(Principal),
    /// A token that is valid by this node's users, which may be outdated.
    Token(Box<Token>),
}

pub(super) struct Token {
    claim: Verified,
    /// The token's text and the key of its signature. Anyone with a backup can sign a token, so the
    /// node checks once that the cluster knows the key. `None` if it has cached the result.
    unverified: Option<(String, TokenKey)>,
}

impl Identity {
    /// Counts the call's connection for this user, if there is one.
    pub fn admit(&self, sink: &dyn Sink) -> Result<(), Status> {
        let user = match self {
            Self::Known(principal) => principal.user(),
            Self::Token(token) => Some(token.claim.user),
        };
        sink.connection().zip(user).map_or(Ok(()), |(connection, user)| connection.admit(user))
    }

    /// Accepts a cached token by this node's users alone. A confirmation would need a quorum, and
    /// diagnostics must work without one.
    pub fn by_own_users(self) -> Self {
        match self {
            Self::Token(token) if token.unverified.is_none() => {
                Self::Known(Principal::NodeFor(token.claim.user))
            }
            identity => identity,
        }
    }
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs())
}

/// A token takes precedence over a certificate. Without users, both are ignored.
pub(super) fn identify(
    server: &Server,
    credentials: &Credentials,
    needs_login: bool,
) -> Result<Identity, Status> {
    let users = server.context.api.users();
    if users.is_empty() && !server.context.requires_login {
        return Ok(Identity::Known(Principal::Anonymous));
    }

    let names_user = credentials.token.is_some() || credentials.has_certificate;
    // A node that has yet to receive the client's user must let the client try another node.
    let refuse = |refusal: Status| {
        if server.is_starting() || users.is_empty() && names_user {
            status::STARTING
        } else {
            refusal
        }
    };

    let Some(token) = credentials.token.as_deref().filter(|token| !token.is_empty()) else {
        return match credentials.certificate.and_then(|id| users.get(id)) {
            Some(user) => Ok(Identity::Known(Principal::NodeFor(user.id))),
            None if needs_login => Err(refuse(status::USER_EMPTY)),
            None => Ok(Identity::Known(Principal::Anonymous)),
        };
    };

    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    let now_s = now_s();
    if let Some(cached) = server.tokens.verified.lock().get(token)
        && now_s < cached.expires_s
        && cached.has_password_of(&users)
    {
        return Ok(Identity::Token(Box::new(Token { claim: cached.clone(), unverified: None })));
    }

    let signed = token::verify(token, |id| users.get(id), now_s);
    let Signed { user, expires_s, key } = signed.ok_or_else(|| refuse(status::INVALID_TOKEN))?;
    Ok(Identity::Token(Box::new(Token {
        unverified: Some((token.into(), key)),
        claim: Verified { user: user.id, hash: user.password.clone(), expires_s },
    })))
}

impl Token {
    /// Checks the token against confirmed users. `then` gets the caller as the token's user.
    pub fn verify(
        self,
        caller: Caller,
        address: Option<SocketAddr>,
        outlasts_outages: bool,
        then: impl FnOnce(Caller) + Send + 'static,
    ) -> Result<(), Status> {
        let Self { claim, unverified } = self;
        let (text, key) = unverified.unzip();
        let permits = caller.admit(|loads| &loads.tokens, text.as_ref().map_or(0, String::len))?;

        let user = claim.user;
        let checked = move |mut caller: Caller, user: Result<Option<UserId>, Status>| {
            drop(permits);
            let users = caller.server.context.api.users();
            let is_current = claim.has_password_of(&users)
                && key.is_none_or(|key| users.token_keys().contains(&key));
            match user {
                Ok(Some(user)) if user == claim.user && is_current => {
                    caller.principal = Principal::NodeFor(user);
                }
                Ok(_) => return caller.sink.finish(status::INVALID_TOKEN),
                Err(status) => return caller.sink.finish(status),
            }

            if let Some(text) = text {
                let mut tokens = caller.server.tokens.verified.lock();
                // Verifying a token again is cheap.
                if tokens.len() >= MAX_TOKENS {
                    tokens.clear();
                }
                tokens.insert(text, claim);
            }
            then(caller);
        };

        let frontend = caller.server.frontend.clone();
        let client = client_of(&caller, address);
        let then = resume(caller, outlasts_outages, checked);
        frontend.confirm(Scope::Login, client, ConnectionIdentity::User(user), None, then);
        Ok(())
    }
}

fn client_of(caller: &Caller, address: Option<SocketAddr>) -> Client {
    let client = match caller.sink.connection() {
        Some(connection) => connection.client.login_client(),
        None => LoginClient::at(address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into())),
    };
    Client::Call(client.speaking(ETCD))
}

/// Returns a callback that continues a call with its user, or with `None` for a wrong password. The
/// verdict may arrive on the thread that applies the log, so the call moves to the event loop.
///
/// The Go client ends its watches permanently at "no leader", but resumes them after any other
/// `Unavailable`. A call therefore gets "no leader" only if the node has none, and never if the
/// call `outlasts_outages`.
fn resume(
    caller: Caller,
    outlasts_outages: bool,
    then: impl FnOnce(Caller, Result<Option<UserId>, Status>) + Send + 'static,
) -> impl FnOnce(Verdict) + Send + 'static {
    move |verdict| {
        let frontend = caller.server.frontend.clone();
        frontend.on_event_loop(move |_| {
            let user = match verdict {
                Ok(ConnectionIdentity::User(id)) => Ok(Some(id)),
                Ok(_) | Err(LoginError::Wrong(_)) => Ok(None),
                Err(LoginError::NotNow(why)) if outlasts_outages || caller.server.has_leader() => {
                    Err(Status::new(Code::Unavailable, format!("raftkv: {why}")))
                }
                Err(LoginError::NotNow(_)) => Err(caller.server.no_leader()),
            };
            then(caller, user);
        });
    }
}

pub(super) fn authenticate(caller: Caller, address: Option<SocketAddr>, message: Bytes) -> Started {
    let connection = caller.sink.connection().map(|connection| &connection.loads);
    let permits = caller.server.loads.admit_login(connection, message.len());
    let permits = permits.ok_or(status::TOO_MANY_REQUESTS)?;

    let pb::AuthenticateRequest { name, password } = decode(message)?;
    if !caller.server.context.refuses_anonymous() {
        return Err(status::AUTH_NOT_ENABLED);
    }
    // An empty password would be taken for a verified client certificate.
    if password.is_empty() {
        return Err(status::AUTH_FAILED);
    }

    let login = Login { user: name, password };
    let frontend = caller.server.frontend.clone();
    let client = client_of(&caller, address);
    let then = resume(caller, false, move |caller, user| {
        drop(permits);
        let users = caller.server.context.api.users();
        match user.and_then(|id| id.and_then(|id| users.get(id)).ok_or(status::AUTH_FAILED)) {
            Ok(user) => issue(caller, user, &users),
            Err(status) => caller.sink.finish(status),
        }
    });
    frontend.authenticate(client, login, then);
    Ok(None)
}

/// Answers a login with a token, once the cluster knows this node's key.
fn issue(caller: Caller, user: &User, users: &Users) {
    if let Err(status) = Identity::Known(Principal::NodeFor(user.id)).admit(&*caller.sink) {
        return caller.sink.finish(status);
    }
    let server = caller.server.clone();
    let expires_s = now_s() + TOKEN_LIFETIME_S;
    let (_, header) = cluster::overview(&caller);
    let respond = move |token: Result<String, Status>| match token {
        Ok(token) => caller.respond(&pb::AuthenticateResponse { header, token }),
        Err(status) => caller.sink.finish(status),
    };

    let Some(signer) = server.tokens.signer.get_or_init(Signer::generate) else {
        let why = "raftkv: the system provides no random numbers";
        return respond(Err(Status::new(Code::Internal, why)));
    };
    let token = signer.sign(user, expires_s);
    if users.token_keys().contains(&signer.key()) {
        return respond(Ok(token));
    }

    let command = Administration::AddTokenKey(signer.key()).to_bytes();
    let request = Outgoing::Native(RequestKind::Submit(command));
    server.frontend.forwarder.request(Principal::Node, request, move |reply, _| {
        let added = reply.map_err(|error| status::status_of_error(&error));
        respond(added.map(|_| token));
    });
    server.frontend.wake();
}

pub(super) fn auth_status(caller: Caller, message: Bytes) -> Started {
    let pb::AuthStatusRequest {} = decode(message)?;
    caller.respond(&pb::AuthStatusResponse {
        header: cluster::public_overview(&caller).1,
        enabled: caller.server.context.refuses_anonymous(),
        auth_revision: 1,
    });
    Ok(None)
}

#[cfg(test)]
mod tests;
