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
use crate::frontend::access::Client;
use crate::grpc::Status;
use crate::net::{LoginClient, LoginError};
use crate::users::{ConnectionIdentity, Principal, UserId};
use crate::wire::handshake::Login;

/// Some clients never log in again, and rely on etcd to extend a token while it is used.
const TOKEN_LIFETIME_S: u64 = 24 * 3600;
const MAX_TOKENS: usize = 8192;

/// The tokens whose passwords this node has verified.
#[derive(Default)]
pub(super) struct Tokens(Mutex<HashMap<String, Verified>>);

struct Verified {
    user: UserId,
    /// The user's password hash at the time.
    hash: String,
    expires_s: u64,
}

pub(super) enum Identity {
    Known(Principal),
    /// An intact token that this node sees for the first time.
    Unverified(Box<Unverified>),
}

pub(super) struct Unverified {
    token: String,
    login: Login,
    claim: Verified,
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
        && (users.get(known.user)).is_some_and(|user| user.password == known.hash)
    {
        return Ok(Identity::Known(Principal::NodeFor(known.user)));
    }
    let opened = token::open(token, |id| users.get(id), now_s).ok_or(status::INVALID_TOKEN)?;
    Ok(Identity::Unverified(Box::new(Unverified {
        token: token.into(),
        login: Login {
            user: opened.user.name.clone(),
            password: opened.password,
        },
        claim: Verified {
            user: opened.user.id,
            hash: opened.user.password.clone(),
            expires_s: opened.expires_s,
        },
    })))
}

impl Unverified {
    /// Verifies the token's password. If it is right, `then` gets the caller as that user.
    pub fn verify(
        self,
        caller: Caller,
        address: Option<SocketAddr>,
        then: impl FnOnce(Caller) + Send + 'static,
    ) -> Result<(), Status> {
        let Self {
            token,
            login,
            claim,
        } = self;
        let permits = caller.admit(|it| &it.requests, token.len())?;
        log_in(caller, address, login, move |mut caller, user| {
            drop(permits);
            match user {
                Ok(Some(user)) if user == claim.user => caller.principal = Principal::NodeFor(user),
                Ok(_) => return caller.sink.finish(status::INVALID_TOKEN),
                Err(status) => return caller.sink.finish(status),
            }
            let mut tokens = caller.server.tokens.0.lock();
            // Verifying a token again is cheap, because the node remembers right passwords.
            if tokens.len() >= MAX_TOKENS {
                tokens.clear();
            }
            tokens.insert(token, claim);
            drop(tokens);
            then(caller);
        });
        Ok(())
    }
}

/// Runs the node's login, which throttles and audits failures. `None`: the password is wrong.
fn log_in(
    caller: Caller,
    address: Option<SocketAddr>,
    login: Login,
    then: impl FnOnce(Caller, Result<Option<UserId>, Status>) + Send + 'static,
) {
    let client = match caller.sink.connection() {
        Some(connection) => connection.client.clone(),
        None => LoginClient::at(address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into())),
    };
    let frontend = caller.server.frontend.clone();
    frontend.authenticate(Client::Call(client.speaking(ETCD)), login, move |verdict| {
        let user = match verdict {
            Ok(ConnectionIdentity::User(id)) => Ok(Some(id)),
            Ok(_) | Err(LoginError::Wrong(_)) => Ok(None),
            Err(LoginError::NotNow(_)) => Err(status::NO_LEADER),
        };
        then(caller, user);
    });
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
    log_in(caller, address, login, move |caller, user| {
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
