//! What a node does for whom: the rights to what concerns the node itself, and the signatures by
//! which the state machine judges everything else ([`users`](crate::users)).
//!
//! | request | judged by |
//! | --- | --- |
//! | command, query | the leader's state machine |
//! | status, members, snapshot | this node's users, stale or not |
//! | login, and all others | this node's users, once [confirmed](super::confirmation) |

use std::sync::Arc;
use std::time::Duration;

use super::confirmation::Stale;
use crate::machine::StateMachine;
use crate::net::{Denial, Patience};
use crate::node::shared::Hub;
use crate::users::{By, LOG_IN, User, Who};
use crate::wire::client::{Answer, Ask};
use crate::wire::handshake::Login;

/// How long a native request waits for a confirmation at most. Its client can try another node.
const MAX_WAIT: Duration = Duration::from_secs(2);

const REPLACED: &str = "the login of this connection is no longer valid: log in again";

/// What [`Hub::authorize`] has decided.
#[derive(Debug)]
#[non_exhaustive]
pub struct Authorized {
    /// The request to serve, signed if it needs to be, or the refusal.
    pub request: Result<Ask, Answer>,
    /// Who the client is from now on; `None` if its connection is to be closed.
    pub who: Option<Who>,
}

impl<S: StateMachine> Hub<S> {
    /// Whether strangers on other machines could do anything here, as the node was told to allow.
    pub(crate) fn is_open(&self) -> bool {
        let danger = self.config.danger.as_ref();
        let has_users = self.known_users.are_any();
        danger.is_some_and(|danger| !(danger.ends_with_users && has_users))
    }

    /// Whether clients that have not logged in are refused.
    pub(crate) fn turns_strangers_away(&self) -> bool {
        self.config.requires_login || self.known_users.are_any()
    }

    /// Who a login proves the client to be; `None` if it is wrong. `confirmed` is the result of a
    /// [`confirm`](Self::confirm) that began after the login arrived: after an error the identity
    /// is provisional. `is_password` verifies the password, and is also called if there is no such
    /// user, so that both take equally long. A login without a password has shown a certificate.
    pub fn identify(
        &self,
        login: &Login,
        confirmed: Result<(), Stale>,
        is_password: impl FnOnce(Option<&User>) -> bool,
    ) -> Option<Who> {
        let known = &self.known_users;
        let is_current = confirmed.is_ok() || S::revision_query().is_none();
        if !is_current && !self.turns_strangers_away() {
            // Nothing can be verified, but anonymous clients get diagnostics too. No user has the
            // empty name, so this login is never confirmed.
            return Some(known.provisional("", None));
        }
        let users = if is_current {
            known.applied()
        } else {
            known.newest()
        };
        let (user, has_password) = (users.named(&login.user), !login.password.is_empty());
        if has_password && !is_password(user) {
            return None;
        }
        let user = user?;
        Some(if is_current {
            Who::User(user.id)
        } else {
            known.provisional(&user.name, has_password.then_some(&user.password))
        })
    }

    /// Who a client is after an attempt to confirm the users.
    pub(crate) fn confirmed_as(
        &self,
        who: Who,
        confirmed: Result<(), Stale>,
    ) -> Result<Who, Denial> {
        confirmed.map_err(|stale| Denial::NotNow(stale.refusal()))?;
        if !who.is_provisional() {
            return Ok(who);
        }
        let user = self.known_users.resolve(who, &self.known_users.applied());
        user.ok_or_else(|| Denial::Wrong(REPLACED.into()))
    }

    /// Whether [`entitled`](Self::entitled) alone decides this request.
    pub(crate) fn decides_at_once(&self, ask: &Ask, who: Who) -> bool {
        match ask {
            _ if who.is_provisional() => false,
            Ask::Submit(_) | Ask::Query(_) | Ask::Status | Ask::Members | Ask::Snapshot => true,
            _ if S::revision_query().is_none() => true,
            _ if who == Who::Nobody && self.turns_strangers_away() => true,
            // A cluster without users does not pay a read for each poll, nor does a node's feed.
            Ask::Watch(_) => !matches!(who, Who::User(_)) && self.was_confirmed_recently(),
            _ => who == Who::Node,
        }
    }

    /// Decides whether a client may make a request, and calls `then` at once or within a later
    /// step. `then` must not block.
    pub fn authorize(
        self: &Arc<Self>,
        mut ask: Ask,
        who: Who,
        timeout: Duration,
        then: impl FnOnce(Authorized) + Send + 'static,
    ) {
        if self.decides_at_once(&ask, who) {
            let request = self.entitled(ask, who);
            return then(Authorized {
                request,
                who: Some(who),
            });
        }
        let limit = timeout.min(MAX_WAIT);
        let patience = match &mut ask {
            Ask::Status | Ask::Members | Ask::Snapshot => {
                return then(self.authorize_diagnostics(ask, who));
            }
            // This concerns this very node, so the client cannot go elsewhere.
            Ask::Fetch { .. } => Patience::AcrossElections(limit),
            // The client sends it again, so that large values do not pile up here.
            Ask::Submit(bytes) | Ask::Query(bytes) => {
                drop(std::mem::take(bytes));
                Patience::WhileLed(limit)
            }
            _ => Patience::WhileLed(limit),
        };
        let hub = Arc::downgrade(self);
        self.confirm(patience, move |confirmed| {
            if let Some(hub) = hub.upgrade() {
                then(hub.authorize_after(ask, who, confirmed));
            }
        });
    }

    /// A provisional login gets diagnostics until this node learns that it is out of date.
    fn authorize_diagnostics(&self, ask: Ask, who: Who) -> Authorized {
        let known = &self.known_users;
        let users = known.newest();
        let resolved = known.resolve(who, &users);
        if self.turns_strangers_away() && resolved.is_none() {
            return Authorized {
                request: Err(Answer::Denied(REPLACED.into())),
                who: None,
            };
        }
        // Taking a snapshot exposes no data, and frees disk space also without a quorum.
        let allowed = match (&ask, resolved) {
            (Ask::Snapshot, Some(Who::User(id))) => users.allow_all(By::User(id)),
            _ => Ok(()),
        };
        Authorized {
            request: allowed.map(|()| ask).map_err(Answer::Denied),
            who: Some(who),
        }
    }

    fn authorize_after(&self, ask: Ask, who: Who, confirmed: Result<(), Stale>) -> Authorized {
        let (request, who) = match self.confirmed_as(who, confirmed) {
            Ok(who) if matches!(ask, Ask::Submit(_) | Ask::Query(_)) => {
                (Err(Answer::Busy), Some(who))
            }
            Ok(who) => (self.entitled(ask, who), Some(who)),
            // Not a denial yet: the same password may have been set again, with another salt.
            Err(Denial::Wrong(why)) => (Err(self.unconfirmed(&ask, why)), None),
            Err(Denial::NotNow(why)) => {
                // A client reports a denial only if every node that answers denies.
                let refusal = self.unconfirmed(&ask, why);
                let denial = self
                    .entitled(ask, who)
                    .err()
                    .filter(|_| !who.is_provisional());
                (Err(denial.unwrap_or(refusal)), Some(who))
            }
        };
        Authorized { request, who }
    }

    /// The refusal after which clients of every version try again, at another node if they can.
    fn unconfirmed(&self, ask: &Ask, why: String) -> Answer {
        if matches!(ask, Ask::Fetch { .. }) {
            return Answer::Invalid(why);
        }
        let end = self.replica().not_leader();
        self.answer_to_end(end)
    }

    /// Checks whether a client may make this request. The node judges requests about nodes here. It
    /// signs commands, queries and watches with the user's id, and the state machine judges those
    /// when it executes them: rights may change until then.
    ///
    /// # Errors
    /// The answer to a client that may not ask this.
    pub(crate) fn entitled(&self, ask: Ask, who: Who) -> Result<Ask, Answer> {
        let by = match who {
            Who::Node => return Ok(ask),
            Who::User(id) => By::User(id),
            Who::Nobody => By::Nobody,
        };
        let denied = |why: &str| Err(Answer::Denied(why.to_string()));
        if by != By::Nobody
            && let Err(why) = self.known_users.applied().allow_any(by)
        {
            return Err(Answer::Denied(why));
        }
        if by == By::Nobody {
            // The state machine would say the same, but for a command it would take an entry in the
            // log. So those who have not logged in cost the cluster nothing.
            if self.turns_strangers_away() {
                return denied(LOG_IN);
            }
        }
        let judged = match &ask {
            // Only nodes sign by themselves.
            Ask::Submit(bytes) | Ask::Query(bytes) | Ask::Watch(bytes) if By::has_signed(bytes) => {
                return denied("a client cannot sign what it asks for");
            }
            Ask::Submit(_) | Ask::Query(_) | Ask::Watch(_) if by == By::Nobody => return Ok(ask),
            Ask::Submit(command) => return Ok(Ask::Submit(by.sign(command))),
            Ask::Query(query) => return Ok(Ask::Query(by.sign(query))),
            Ask::Watch(question) => return Ok(Ask::Watch(by.sign(question))),
            Ask::Status | Ask::Members => Ok(()),
            Ask::Transfer(_)
            | Ask::Snapshot
            | Ask::Change { .. }
            | Ask::Join(_)
            | Ask::Fetch { .. } => self.known_users.applied().allow_all(by),
        };
        judged.map(|()| ask).map_err(Answer::Denied)
    }
}
