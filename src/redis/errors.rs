//! Error replies shared by several commands.

use crate::client::{Cause, Error, Kind};
use crate::redis::args::Word;
use crate::resp::{Failure, Value, Values};
use crate::users::{UserId, Users};

/// The error when the pool for subscriptions refuses a claim.
pub const NO_MEMORY: &str = "ERR subscriptions, tracked keys and blocked commands take too much \
    memory on this node: unsubscribe, wait for fewer keys, or use another node";

pub fn no_memory() -> Value {
    Value::error(NO_MEMORY)
}

/// Clients match this text to detect features.
pub fn unknown_command(args: &[impl Word]) -> Value {
    const SHOWN: usize = 128;
    let shown =
        |arg: &[u8], room: usize| String::from_utf8_lossy(&arg[..arg.len().min(room)]).into_owned();
    let name = args.first().map_or(String::new(), |name| shown(name, SHOWN));

    let mut rest = String::new();
    for arg in args.iter().skip(1) {
        if rest.len() >= SHOWN {
            break;
        }
        let arg = shown(arg, SHOWN - rest.len());
        rest += &format!("'{arg}' ");
    }

    Value::error(format!("ERR unknown command '{name}', with args beginning with: {rest}"))
}

/// The reply when the store's response does not match the request.
pub fn unexpected_reply(what: &str) -> Value {
    Value::error(format!("ERR unexpected reply from the cluster: {what}"))
}

/// The reply to a request that got no result from the store.
pub fn failed(failure: Failure, why: impl std::fmt::Display) -> Value {
    let code = match failure {
        Failure::NoLeader => "CLUSTERDOWN",
        Failure::Refused => "TRYAGAIN",
        Failure::Withdrawn => "ERR",
        Failure::Unknown => "UNKNOWN",
    };
    Value::Failed(failure, format!("{code} {why}").into())
}

/// The reply for a failed cluster request.
pub fn cluster_error(error: &Error) -> Value {
    Value::error(match (error, error.kind()) {
        (Error::No { reason, .. }, _) => match error.refusal() {
            Some(Cause::LeaderDied) => return failed(Failure::Withdrawn, reason),
            Some(Cause::StoreFull) => format!("OOM {reason}"),
            Some(Cause::UnknownRequest) => {
                "ERR the leader does not know this command: upgrade all nodes".into()
            }
            _ => format!("ERR {reason}"),
        },
        (Error::Denied { reason, .. }, _) => format!("NOPERM {reason}"),
        (_, Kind::No | Kind::Usage) => format!("ERR {error}"),
        (_, Kind::Refused) => return failed(Failure::Refused, error),
        (_, Kind::Unavailable) => return failed(Failure::NoLeader, error),
        (_, Kind::Unknown) => return failed(Failure::Unknown, error),
    })
}

/// Names the user's own databases in each denial for a database in which it has no grant. The store
/// cannot, because sessions keep its texts.
#[cold]
pub fn with_granted_databases(replies: &Values, users: &Users, user: UserId) -> Values {
    let hint = |error: &str| {
        let (_, rest) = error.strip_prefix("NOPERM ")?.rsplit_once(" database ")?;
        let denied = rest.split(' ').next()?.parse().ok()?;
        let grants = users.database_grants(user);
        let mut granted = Vec::from_iter(grants.iter().map(|grant| grant.database.to_string()));
        granted.dedup();
        let is_lost = users.key_grants(users.get(user)?, Some(denied)).next().is_none();
        (is_lost && !granted.is_empty())
            .then(|| format!("{error}; its grants are for database {}", granted.join(" and ")))
    };
    let explain = |reply: Value| reply.error_text().and_then(hint).map_or(reply, Value::error);
    Values::of(&Vec::from_iter(replies.decode().into_iter().map(explain)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_the_leader_does_not_know_asks_for_an_upgrade() {
        for reason in [
            "this is not a command of the store: invalid tag",
            "this is not a Redis request of the store",
        ] {
            let (server, reason) = ("leader".into(), reason.into());
            let expected = "ERR the leader does not know this command: upgrade all nodes";
            let reply = cluster_error(&Error::No { server, reason });
            assert_eq!(reply, Value::error(expected));
        }
    }
}
