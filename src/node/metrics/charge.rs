//! Feeds the [account](crate::load) and the slow log with the requests that this node executes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::audit::NATIVE;
use crate::kv::describe;
use crate::load::report::name_of;
use crate::load::sampler::{Command, Samples, Sampling};
use crate::load::stalls::{MIN_BLAMED_WORK, MIN_STALL, RequestId, Stall, Wait};
use crate::load::{Caller, Execution};
use crate::machine::StateMachine;
use crate::net::{Kind, RequestInfo};
use crate::node::runtime::sync;
use crate::node::shared::Shared;
use crate::users::Principal;
use crate::wire::client::Answer;
use crate::wire::codec;

/// Where a request runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    LeadersLog,
    /// The leader has charged the same entry.
    FollowersLog,
    Evaluator,
    /// A query on the state itself.
    State,
    /// A large query on a copy. Other large ones wait for the `apply` thread.
    Copy,
    /// A front end's read of its node's state. No other request waits long for such a read.
    FrontEnd,
}

/// Charges the requests that its thread executes, one after the other.
pub(crate) struct Meter<'a, S: StateMachine> {
    shared: &'a Shared<S>,
    sampling: Sampling,
}

impl<'a, S: StateMachine> Meter<'a, S> {
    pub fn begin(shared: &'a Shared<S>) -> Self {
        Self { shared, sampling: Sampling::begin() }
    }

    /// Charges the request that has just run.
    #[inline(always)]
    pub fn charge(&self, place: Place, request: &Bytes, took: Duration) {
        let samples = self.sampling.take();
        if samples.is_some() || took >= MIN_STALL {
            self.charge_sampled(place, request, took, samples.unwrap_or_default());
        }
    }

    #[cold]
    fn charge_sampled(&self, place: Place, request: &Bytes, took: Duration, samples: Samples) {
        let describe = || match place {
            Place::State | Place::Copy => S::describe_query(request),
            _ => S::describe(request),
        };
        let run = Run { place, principal: principal_of(request), took };
        run.charge(self.shared, samples, &describe, request);
    }
}

/// Charges a front end's read of this node's state.
pub(crate) fn local_read<S: StateMachine>(
    shared: &Shared<S>,
    principal: Principal,
    took: Duration,
    samples: Samples,
) {
    let run = Run { place: Place::FrontEnd, principal, took };
    run.charge(shared, samples, &|| "a large read".into(), &[]);
}

struct Run {
    place: Place,
    principal: Principal,
    took: Duration,
}

impl Run {
    fn charge<S: StateMachine>(
        self,
        shared: &Shared<S>,
        samples: Samples,
        describe_request: &dyn Fn() -> String,
        request: &[u8],
    ) {
        let Self { place, principal, took } = self;
        let now = sync::now();
        let is_charged = place != Place::FollowersLog;

        if took >= MIN_STALL {
            // The first command of a batch is rarely the slow one.
            let dominant = samples.dominant();
            let what = match (dominant, samples.all.first()) {
                (Some(sample), _) => describe::sample(&sample.command),
                (None, Some(sample)) if sample.work < samples.work => {
                    format!("a batch with {}", describe::sample(&sample.command))
                }
                _ => describe_request(),
            };
            let user = user_text(shared, principal);
            if is_charged {
                shared.slow_log.ran(&what, &user, took);
            }

            let culprit = dominant.filter(|sample| is_charged && sample.work >= MIN_BLAMED_WORK);
            if place != Place::FrontEnd {
                shared.stalls.lock().add(Stall {
                    began: now - took,
                    ended: now,
                    request: id_of::<S>(request),
                    principal,
                    holds_reads: place != Place::Evaluator,
                    holds_writes: place != Place::Copy,
                    text: what + &user,
                    culprit: culprit.map(|sample| sample.command.origin(principal)),
                });
            }
        }

        let execution = match place {
            Place::LeadersLog => Execution::Write,
            Place::FollowersLog => Execution::Replica,
            Place::Evaluator => Execution::Evaluation,
            Place::State | Place::Copy | Place::FrontEnd => Execution::Read,
        };
        shared.account.charge(now, principal, execution, took, samples);
    }
}

/// Counts an answered request of a native client.
#[inline]
pub(crate) fn native_client<S: StateMachine>(
    shared: &Shared<S>,
    address: SocketAddr,
    kind: Kind,
    request: &[u8],
    took: Duration,
) {
    if !shared.execution.is_store {
        return;
    }
    shared.account.count(1, took, || {
        let origin = command_of(kind, request).origin(principal_of(request));
        (sync::now(), Caller { address, protocol: NATIVE, origin })
    });
}

#[cold]
fn command_of(kind: Kind, request: &[u8]) -> Command {
    match kind {
        Kind::Write => describe::sampled::command(request),
        Kind::Read => describe::sampled::query(request),
    }
}

/// Samples the latency of these answered requests, and blames the expensive commands for which they
/// have waited.
pub(crate) fn answered<S: StateMachine>(
    shared: &Shared<S>,
    asked: &[(RequestInfo, Bytes)],
    now: Instant,
) {
    if asked.is_empty() {
        return;
    }
    if shared.execution.is_store && shared.known_users.are_any() {
        let is_due = shared.account.latency_sampler(now);
        for (asked, request) in asked {
            let principal = principal_of(request);
            if principal.user().is_some_and(&is_due) {
                let origin = command_of(asked.kind, request).origin(principal);
                shared.account.add_latency(now, origin, now.saturating_duration_since(asked.at));
            }
        }
    }

    let mut stalls = shared.stalls.lock();
    let Some(last_culprit) = stalls.last_culprit else { return };
    for (asked, request) in asked.iter().filter(|(asked, _)| asked.at < last_culprit) {
        let blame = |origin, took| shared.account.blame(now, origin, took);
        stalls.blame_for(id_of::<S>(request), principal_of(request), wait(asked, now), blame);
    }
}

/// Answers an administrator's request for the figures.
pub(crate) fn report<S: StateMachine>(shared: &Shared<S>) -> Answer {
    if !shared.execution.is_store {
        return Answer::Invalid("its state machine is not the key/value store".into());
    }
    let connections = BTreeMap::from_iter(shared.connections_by_user());
    let report = shared.account.report(sync::now(), &shared.known_users.applied(), &connections);
    Answer::Reply(codec::to_bytes(&report))
}

pub(super) fn wait(asked: &RequestInfo, to: Instant) -> Wait {
    Wait { from: asked.at, to, is_read: asked.kind == Kind::Read }
}

/// Identifies a request by its session and number, or else by the address of its buffer. Two
/// requests that are in memory together cannot share that address.
pub(super) fn id_of<S: StateMachine>(request: &[u8]) -> RequestId {
    S::request_id(request).unwrap_or(request.as_ptr() as RequestId)
}

pub(super) fn principal_of(request: &[u8]) -> Principal {
    Principal::read(request).map_or(Principal::Anonymous, |(principal, _)| principal)
}

/// Such as ` for user "app"`, or nothing without a user.
pub(super) fn user_text<S: StateMachine>(shared: &Shared<S>, principal: Principal) -> String {
    let name = name_of(principal, &shared.known_users.applied());
    name.map_or_else(String::new, |name| {
        format!(" for user \"{}\"", name.as_bytes().escape_ascii())
    })
}
