//! Membership reports and changes.

use std::collections::VecDeque;
use std::time::Duration;

use super::maintenance::{self, NodeRequestError};
use crate::client::error::{AttemptError, EndpointError, Error, denied};
use crate::client::inner::ClerkInner;
use crate::client::retry::call::{AttemptOutcome, Idempotency};
use crate::client::transport::{CallError, Stop};
use crate::raft::Index;
use crate::wire::client::{Answer, Ask};
use crate::wire::members::{ChangeRequest, MembersReport};

/// The minimum attempt timeout for a change: the leader probes a new address for up to 2 s.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);

/// A membership change that is in the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembersChanged {
    /// The index of the configuration that has the change. The change is done when a configuration
    /// of this index or a later one is committed, is not joint, and has the member in the role
    /// that it is to have.
    pub index: Index,
    /// False if the change was already made or in progress.
    pub is_new: bool,
}

/// Requests one server's membership report.
pub(crate) fn of_one(
    shared: &ClerkInner,
    address: &str,
    within: Duration,
) -> Result<MembersReport, NodeRequestError> {
    match maintenance::call_within(shared, address, &Ask::Members, within)? {
        Answer::Members(report) => Ok(*report),
        other => Err(NodeRequestError::unexpected(&other, "a report about the members")),
    }
}

/// Follows leader hints until the leader reports. Without one, returns the most up-to-date report.
pub(crate) fn report(shared: &ClerkInner) -> Result<MembersReport, Error> {
    let started = shared.now();
    let stop = shared.cancel_token();
    let timeout = shared.options.attempt_timeout;
    let deadline = shared.options.deadline;

    loop {
        let round = shared.now();
        let result = ask_each(shared, started, &stop);

        // Servers that time out may only be busy. Refused connections are reported at once.
        let took = shared.now() - round;
        let may_retry = took >= timeout && round + 2 * took - started < deadline;
        if !may_retry || !matches!(result, Err(Error::Unavailable { .. })) {
            return result;
        }
    }
}

/// One round of [`report`], which asks no server twice.
fn ask_each(shared: &ClerkInner, started: Duration, stop: &Stop) -> Result<MembersReport, Error> {
    let mut to_ask = in_order(shared);
    let mut asked = Vec::new();
    let mut failures = Vec::new();
    let mut best: Option<MembersReport> = None;

    while let Some(address) = to_ask.pop_front() {
        if stop.is_set() {
            return Err(Error::Cancelled { maybe_executed: false });
        }
        if asked.contains(&address) {
            continue;
        }
        let left = shared.options.deadline.saturating_sub(shared.now() - started);
        if left.is_zero() {
            break;
        }

        asked.push(address.clone());
        match of_one(shared, &address, left) {
            Ok(report) if report.leader == Some(report.id) => return Ok(report),
            Ok(report) => {
                // The answer may have brought a member list. The report's own addresses could be
                // those of the cluster that the node was copied from.
                let known = in_order(shared);
                let members = &report.configuration.configuration;
                let leader = report.leader.and_then(|leader| members.contact(leader));
                if let Some(leader) = leader.filter(|leader| known.contains(&leader.address)) {
                    to_ask.push_front(leader.address.clone());
                }
                to_ask.extend(known);

                if best.as_ref().is_none_or(|best| recency(&report) > recency(best)) {
                    best = Some(report);
                }
            }
            Err(error) => failures.push(EndpointError {
                server: address,
                word: match error {
                    NodeRequestError::NoAnswer(CallError::NotSent(why)) => {
                        AttemptError::NotSent(why)
                    }
                    NodeRequestError::NoAnswer(CallError::Lost(why)) => AttemptError::Lost(why),
                    NodeRequestError::Denied(why) => AttemptError::Denied(why),
                },
            }),
        }
    }

    best.ok_or_else(|| {
        denied(&failures).unwrap_or_else(|| Error::Unavailable {
            asked: failures,
            waited: shared.now() - started,
        })
    })
}

/// The known servers: the last leader, the members, then former members.
fn in_order(shared: &ClerkInner) -> VecDeque<String> {
    let routes = &shared.state.lock().routes;
    let all = 0..routes.servers().len();
    let members = all.clone().filter(|at| !routes.is_gone(*at));
    let gone = all.filter(|at| routes.is_gone(*at));
    let servers = routes.leader().into_iter().chain(members).chain(gone);
    servers.map(|at| routes.address(at).to_string()).collect()
}

/// How up to date a report is.
fn recency(report: &MembersReport) -> (Index, Index, u64) {
    (report.committed, report.commit, report.term)
}

/// Asks the leader to change the members, and returns as soon as the change is in its log.
pub(crate) fn change(
    shared: &ClerkInner,
    change: ChangeRequest,
    force: bool,
) -> Result<MembersChanged, Error> {
    // Retrying is safe: the leader recognises a change that it has already made.
    let timeout = shared.options.attempt_timeout.max(CHANGE_TIMEOUT);
    let mut call = shared.begin_with(Idempotency::Once, shared.options.deadline, timeout);

    let ask = Ask::Change { change, force };
    match shared.run(&mut call, &ask, &shared.cancel_token())? {
        AttemptOutcome::Changed { index, is_new } => Ok(MembersChanged { index, is_new }),
        other => Err(Error::bad_answer(&other, "a change of members")),
    }
}
