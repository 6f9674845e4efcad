//! Authorization. The node checks requests about the node itself. Others get a principal header, by
//! which the state machine checks them ([`users`](crate::users)).
//!
//! | request | checked against |
//! | --- | --- |
//! | command, query | the leader's state machine |
//! | status, members, snapshot | this node's users, stale or not |
//! | login, and all others | this node's users, once [confirmed](super::confirmation) |

use std::sync::Arc;
use std::time::Duration;

use super::confirmation::{Stale, Subject};
use super::confirmer;
use crate::machine::StateMachine;
use crate::net::{ConfirmTimeout, LoginError};
use crate::node::shared::Shared;
use crate::users::{ConnectionIdentity, LOG_IN, Principal, User};
use crate::wire::client::{Answer, Ask};
use crate::wire::handshake::Login;

/// How long a native request waits for a confirmation at most. Its client can try another node.
const MAX_WAIT: Duration = Duration::from_secs(2);

const REPLACED: &str = "the login of this connection is no longer valid: log in again";

/// What [`Shared::authorize`] has decided.
#[derive(Debug)]
#[non_exhaustive]
pub struct Authorized {
    /// The request to serve, with a principal header if it needs one, or the refusal.
    pub request: Result<Ask, Answer>,
    /// The client's identity from now on; `None` closes its connection.
    pub who: Option<ConnectionIdentity>,
}

/// Whether the node is exposed to unauthenticated remote clients (`--insecure`).
pub(crate) fn is_open<S: StateMachine>(shared: &Shared<S>) -> bool {
    let danger = shared.config.danger.as_ref();
    let has_users = shared.known_users.are_any();
    danger.is_some_and(|danger| !(danger.ends_with_users && has_users))
}

/// Whether anonymous clients are refused.
pub(crate) fn requires_login<S: StateMachine>(shared: &Shared<S>) -> bool {
    shared.config.requires_login || shared.known_users.are_any()
}

/// Whether clients must log in, but a caller that says it is a node need not prove that.
pub(crate) fn is_open_to_nodes<S: StateMachine>(shared: &Shared<S>) -> bool {
    requires_login(shared) && !shared.config.authenticates_nodes()
}

/// Whether a client may use a reserved connection. That grants no access, so stale users will do.
pub(crate) fn is_administrator<S: StateMachine>(
    shared: &Shared<S>,
    who: ConnectionIdentity,
) -> bool {
    let known = &shared.known_users;
    let users = known.newest();
    match known.resolve(who, &users).unwrap_or(who) {
        _ if !requires_login(shared) => true,
        ConnectionIdentity::User(id) => users.allow_all(Principal::User(id)).is_ok(),
        who => who == ConnectionIdentity::Node,
    }
}

/// Implements [`Shared::identify`].
pub fn identify<S: StateMachine>(
    shared: &Shared<S>,
    login: &Login,
    confirmed: Result<(), Stale>,
    is_password: impl FnOnce(Option<&User>) -> bool,
) -> Option<ConnectionIdentity> {
    let known = &shared.known_users;
    let is_current = confirmed.is_ok() || S::revision_query().is_none();
    if !is_current && !requires_login(shared) {
        // Nothing can be verified, but anonymous clients get diagnostics too. No user has the
        // empty name, so this login is never confirmed.
        return Some(known.provisional("", None));
    }

    let users = if is_current { known.applied() } else { known.newest() };
    let user = users.named(&login.user);
    let has_password = !login.password.is_empty();
    if has_password && !is_password(user) {
        return None;
    }

    let user = user?;
    Some(if is_current {
        ConnectionIdentity::User(user.id)
    } else {
        known.provisional(&user.name, has_password.then_some(&user.password))
    })
}

/// A client's identity after an attempt to confirm the users.
pub(crate) fn confirmed_as<S: StateMachine>(
    shared: &Shared<S>,
    who: ConnectionIdentity,
    confirmed: Result<(), Stale>,
) -> Result<ConnectionIdentity, LoginError> {
    confirmed.map_err(|stale| LoginError::NotNow(stale.refusal()))?;
    if !who.is_provisional() {
        return Ok(who);
    }
    let user = shared.known_users.resolve(who, &shared.known_users.applied());
    user.ok_or_else(|| LoginError::Wrong(REPLACED.into()))
}

/// Whether [`check_rights`] alone decides this request.
pub(crate) fn decides_at_once<S: StateMachine>(
    shared: &Shared<S>,
    ask: &Ask,
    who: ConnectionIdentity,
) -> bool {
    match ask {
        _ if who.is_provisional() => false,
        Ask::Submit(_) | Ask::Query(_) | Ask::Status | Ask::Members | Ask::Snapshot => true,
        _ if S::revision_query().is_none() => true,
        _ if who == ConnectionIdentity::Anonymous && requires_login(shared) => true,
        // Neither a cluster without users nor a node's own watch pays a read for each poll.
        Ask::Watch(_) => {
            !matches!(who, ConnectionIdentity::User(_)) && was_confirmed_recently(shared)
        }
        _ => who == ConnectionIdentity::Node,
    }
}

/// Implements [`Shared::authorize`].
pub fn authorize<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    mut ask: Ask,
    who: ConnectionIdentity,
    timeout: Duration,
    then: impl FnOnce(Authorized) + Send + 'static,
) {
    if decides_at_once(shared, &ask, who) {
        let request = check_rights(shared, ask, who);
        return then(Authorized { request, who: Some(who) });
    }

    let limit = timeout.min(MAX_WAIT);
    let confirm_timeout = match &mut ask {
        Ask::Status | Ask::Members | Ask::Snapshot => {
            return then(authorize_diagnostics(shared, ask, who));
        }
        // These requests read this node's files, so the client cannot try another node.
        Ask::Fetch { .. } | Ask::Replay(_) => ConfirmTimeout::AcrossElections(limit),
        // The bytes are dropped, so that large values do not pile up during the wait. The client
        // sends the request again.
        Ask::Submit(bytes) | Ask::Query(bytes) => {
            drop(std::mem::take(bytes));
            ConfirmTimeout::WhileLed(limit)
        }
        _ => ConfirmTimeout::WhileLed(limit),
    };

    let weak = Arc::downgrade(shared);
    // The state machine authorizes commands and queries, so only their login needs confirming.
    let subject = matches!(ask, Ask::Submit(_) | Ask::Query(_)).then_some(Subject::Identity(who));
    confirmer::confirm_for(shared, subject, confirm_timeout, move |confirmed| {
        if let Some(shared) = weak.upgrade() {
            then(authorize_after(&shared, ask, who, confirmed));
        }
    });
}

/// A provisional login gets diagnostics until this node learns that it is out of date.
fn authorize_diagnostics<S: StateMachine>(
    shared: &Shared<S>,
    ask: Ask,
    who: ConnectionIdentity,
) -> Authorized {
    let known = &shared.known_users;
    let users = known.newest();
    let resolved = known.resolve(who, &users);
    if requires_login(shared) && resolved.is_none() {
        return Authorized { request: Err(Answer::Denied(REPLACED.into())), who: None };
    }

    // Taking a snapshot exposes no data, and frees disk space also without a quorum.
    let allowed = match (&ask, resolved) {
        (Ask::Snapshot, Some(ConnectionIdentity::User(id))) => {
            users.allow_backup(Principal::User(id))
        }
        _ => Ok(()),
    };
    Authorized { request: allowed.map(|()| ask).map_err(Answer::Denied), who: Some(who) }
}

fn authorize_after<S: StateMachine>(
    shared: &Shared<S>,
    ask: Ask,
    who: ConnectionIdentity,
    confirmed: Result<(), Stale>,
) -> Authorized {
    let (request, who) = match confirmed_as(shared, who, confirmed) {
        Ok(who) if matches!(ask, Ask::Submit(_) | Ask::Query(_)) => (Err(Answer::Busy), Some(who)),
        Ok(who) => (check_rights(shared, ask, who), Some(who)),
        // Not a denial yet: the same password may have been set again, with another salt.
        Err(LoginError::Wrong(why)) => (Err(unconfirmed(shared, &ask, why)), None),
        Err(LoginError::NotNow(why)) => {
            // A client reports a denial only if every node that answers denies.
            let refusal = unconfirmed(shared, &ask, why);
            let denial = check_rights(shared, ask, who).err().filter(|_| !who.is_provisional());
            (Err(denial.unwrap_or(refusal)), Some(who))
        }
    };
    Authorized { request, who }
}

/// The refusal after which clients of every version try again, at another node if they can.
fn unconfirmed<S: StateMachine>(shared: &Shared<S>, ask: &Ask, why: String) -> Answer {
    if matches!(ask, Ask::Fetch { .. } | Ask::Replay(_)) {
        return Answer::Invalid(why);
    }
    let end = shared.replica().not_leader();
    shared.answer_to_end(end)
}

/// Authorizes a request, or returns the denial. Commands, queries and watches only get a principal
/// header: rights may change before the state machine executes them.
pub(crate) fn check_rights<S: StateMachine>(
    shared: &Shared<S>,
    ask: Ask,
    who: ConnectionIdentity,
) -> Result<Ask, Answer> {
    let principal = match who {
        ConnectionIdentity::Node => return Ok(ask),
        ConnectionIdentity::User(id) => Principal::User(id),
        ConnectionIdentity::Anonymous => Principal::Anonymous,
    };
    let denied = |why: &str| Err(Answer::Denied(why.to_string()));

    if principal != Principal::Anonymous {
        shared.known_users.applied().allow_any(principal).map_err(Answer::Denied)?;
    } else if requires_login(shared) {
        // The state machine would refuse too, but that would cost a log entry.
        return denied(LOG_IN);
    }

    let allowed = match &ask {
        // Only nodes may set the principal header.
        Ask::Submit(bytes) | Ask::Query(bytes) | Ask::Watch(bytes)
            if Principal::has_header(bytes) =>
        {
            return denied("a client cannot set the principal of a request");
        }
        Ask::Submit(_) | Ask::Query(_) | Ask::Watch(_) if principal == Principal::Anonymous => {
            return Ok(ask);
        }
        Ask::Submit(command) => return Ok(Ask::Submit(principal.with_header(command))),
        Ask::Query(query) => return Ok(Ask::Query(principal.with_header(query))),
        Ask::Watch(question) => return Ok(Ask::Watch(principal.with_header(question))),
        Ask::Status | Ask::Members => Ok(()),
        Ask::Snapshot | Ask::Fetch { .. } => shared.known_users.applied().allow_backup(principal),
        // The log holds deleted values and old password hashes, which no backup has.
        Ask::Replay(_) | Ask::Transfer(_) | Ask::Change { .. } | Ask::Join(_) => {
            shared.known_users.applied().allow_all(principal)
        }
    };
    allowed.map(|()| ask).map_err(Answer::Denied)
}

fn was_confirmed_recently<S: StateMachine>(shared: &Shared<S>) -> bool {
    let current_at = shared.confirmations.current_at();
    current_at.is_some_and(|at| shared.uptime() < at + shared.config.timing.election)
}
