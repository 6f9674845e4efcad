//! Decides on whose behalf a call runs, and serves the Auth service.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;

use super::call::Credentials;
use super::caller::{Caller, decode};
use super::methods::Started;
use super::server::Server;
use super::{cluster, pb, status, token};
use crate::audit::ETCD;
use crate::frontend::access::{Client, Verdict};
use crate::grpc::{Code, Status};
use crate::net::{LoginClient, LoginError};
use crate::users::{ConnectionIdentity, Principal, UserId, Users};
use crate::wire::handshake::Login;

/// Some clients never log in again, and rely on etcd to extend a token while it is used.
const TOKEN_LIFETIME_S: u64 = 24 * 3600;
const MAX_TOKENS: usize = 8192;

/// The tokens whose passwords this node has verified.
#[derive(Default)]
pub(super) struct Tokens(Mutex<HashMap<String, Verified>>);

#[derive(Clone)]
struct Verified {
    user: UserId,
    /// The user's password hash at the time.
    hash: String,
    expires_s: u64,
}

pub(super) enum Identity {
    Known(Principal),
    /// A token that is valid by this node's users, which may be outdated.
    Token(Box<Token>),
}

pub(super) struct Token {
    claim: Verified,
    /// The token's text, and the login sealed in it. Anyone with a backup can seal a token, so the
    /// node must verify that password once. `None` if the node has done so and cached the result.
    unverified: Option<(String, Login)>,
}

impl Identity {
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

impl Verified {
    fn has_password_of(&self, users: &Users) -> bool {
        (users.get(self.user)).is_some_and(|user| user.password == self.hash)
    }
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |it| it.as_secs())
}

/// A token takes precedence over a certificate. Without users, both are ignored.
pub(super) fn identify(
    server: &Server,
    credentials: &Credentials,
    needs_login: bool,
) -> Result<Identity, Status> {
    let users = (server.context.users)();
    if users.is_empty() && !server.context.requires_login {
        return Ok(Identity::Known(Principal::Nobody));
    }
    let Some(token) = credentials.token.as_deref().filter(|it| !it.is_empty()) else {
        return match credentials.certificate.and_then(|id| users.get(id)) {
            Some(user) => Ok(Identity::Known(Principal::NodeFor(user.id))),
            None if needs_login => Err(status::USER_EMPTY),
            None => Ok(Identity::Known(Principal::Nobody)),
        };
    };
    let (token, now_s) = (token.strip_prefix("Bearer ").unwrap_or(token), now_s());
    if let Some(known) = server.tokens.0.lock().get(token)
        && now_s < known.expires_s
        && known.has_password_of(&users)
    {
        return Ok(Identity::Token(Box::new(Token {
            claim: known.clone(),
            unverified: None,
        })));
    }
    let opened = token::open(token, |id| users.get(id), now_s).ok_or(status::INVALID_TOKEN)?;
    let login = Login {
        user: opened.user.name.clone(),
        password: opened.password,
    };
    Ok(Identity::Token(Box::new(Token {
        unverified: Some((token.into(), login)),
        claim: Verified {
            user: opened.user.id,
            hash: opened.user.password.clone(),
            expires_s: opened.expires_s,
        },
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
        let (text, login) = unverified.unzip();
        let permits = caller.admit(|it| &it.tokens, text.as_ref().map_or(0, String::len))?;
        let user = claim.user;
        let checked = move |mut caller: Caller, user: Result<Option<UserId>, Status>| {
            drop(permits);
            let is_current = claim.has_password_of(&(caller.server.context.users)());
            match user {
                Ok(Some(user)) if user == claim.user && is_current => {
                    caller.principal = Principal::NodeFor(user);
                }
                Ok(_) => return caller.sink.finish(status::INVALID_TOKEN),
                Err(status) => return caller.sink.finish(status),
            }
            if let Some(text) = text {
                let mut tokens = caller.server.tokens.0.lock();
                // Verifying a token again is cheap, because the node remembers right passwords.
                if tokens.len() >= MAX_TOKENS {
                    tokens.clear();
                }
                tokens.insert(text, claim);
            }
            then(caller);
        };
        let (frontend, client) = (caller.server.frontend.clone(), client_of(&caller, address));
        let then = resume(caller, outlasts_outages, checked);
        match login {
            Some(login) => frontend.authenticate(client, login, then),
            None => frontend.confirm(client, ConnectionIdentity::User(user), None, then),
        }
        Ok(())
    }
}

fn client_of(caller: &Caller, address: Option<SocketAddr>) -> Client {
    let client = match caller.sink.connection() {
        Some(connection) => connection.client.clone(),
        None => LoginClient::at(address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into())),
    };
    Client::Call(client.speaking(ETCD))
}

/// Returns a callback that continues a call with its user, or with `None` for a wrong password. The
/// verdict may arrive on the thread that applies the log, so the call moves to the event loop.
///
/// The Go client ends its watches for good at "no leader", but resumes them after any other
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
                    Err(status::other(Code::Unavailable, format!("raftkv: {why}")))
                }
                Err(LoginError::NotNow(_)) => Err(status::NO_LEADER),
            };
            then(caller, user);
        });
    }
}

pub(super) fn authenticate(caller: Caller, address: Option<SocketAddr>, message: Bytes) -> Started {
    let connection = caller.sink.connection().map(|it| &it.loads);
    let permits = caller.server.loads.admit_login(connection, message.len());
    let permits = permits.ok_or(status::TOO_MANY_REQUESTS)?;
    let pb::AuthenticateRequest { name, password } = decode(message)?;
    if !caller.server.context.turns_strangers_away() {
        return Err(status::AUTH_NOT_ENABLED);
    }
    // An empty password would be taken for a verified client certificate.
    if password.is_empty() {
        return Err(status::AUTH_FAILED);
    }
    let login = Login {
        user: name,
        password: password.clone(),
    };
    let (frontend, client) = (caller.server.frontend.clone(), client_of(&caller, address));
    let then = resume(caller, false, move |caller, user| {
        drop(permits);
        let (users, expires_s) = ((caller.server.context.users)(), now_s() + TOKEN_LIFETIME_S);
        let seal = |id| token::seal(users.get(id)?, &password, expires_s);
        match user.and_then(|id| id.and_then(seal).ok_or(status::AUTH_FAILED)) {
            Ok(token) => {
                caller.sink.connection().inspect(|it| it.trust());
                let (_, header) = cluster::look(&caller);
                caller.respond(&pb::AuthenticateResponse { header, token });
            }
            Err(status) => caller.sink.finish(status),
        }
    });
    frontend.authenticate(client, login, then);
    Ok(None)
}

pub(super) fn auth_status(caller: Caller, message: Bytes) -> Started {
    let pb::AuthStatusRequest {} = decode(message)?;
    caller.respond(&pb::AuthStatusResponse {
        header: cluster::look(&caller).1,
        enabled: caller.server.context.turns_strangers_away(),
        auth_revision: 1,
    });
    Ok(None)
}

#[cfg(test)]
mod tests;
