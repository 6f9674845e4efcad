//! Asks the cluster whether a node may discard its damaged data directory and rejoin.
//!
//! That needs a leader that has the damaged directory as a member and hears a quorum without it.
//! Those voters must answer the damaged node too. Then the replacement can commit, and they hold
//! every committed entry. If two of three nodes are damaged, neither finds such a leader and both
//! keep their directories, which may be the only copies. The decision is not stored: each start
//! asks again.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use super::own_address;
use super::routes::{Mode, Routes};
use crate::node::config::Config;
use crate::node::peers::tcp::call;
use crate::raft::{DirectoryId, LoggedConfiguration};
use crate::storage::{DamagedDir, address_setting};
use crate::wire::client::{Answer, Ask};
use crate::wire::handshake::Caller;
use crate::wire::members::MembersReport;

/// The peers may be starting or electing a leader.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// The timeout for one peer.
const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);
/// How many addresses are asked at a time. Each takes a thread.
const MAX_ADDRESSES: usize = 32;
/// A voter that the leader has not heard for this long does not count.
const SILENT_MS: u128 = 2000;

/// The check of a node whose data directory is damaged.
pub struct RejoinCheck {
    config: Config,
    /// The id of the damaged directory.
    dir: DirectoryId,
    /// The lineage of its cluster; 0 if that is not known.
    lineage: u64,
    /// The addresses to ask in the next round.
    addresses: BTreeSet<String>,
    mode: Mode,
}

/// Whether the node may rejoin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The cluster can accept a new data directory.
    Willing,
    /// Not now: a leader or a quorum is missing.
    NotNow(String),
    /// Not at all: an operator has to decide.
    Never(String),
}

/// Asks the members whether a new data directory can replace the damaged one, for about 10 s.
///
/// # Errors
/// Why it cannot.
pub fn check_rejoin(config: &Config, damaged: &DamagedDir) -> Result<(), String> {
    let mut check = RejoinCheck::of(config, damaged);
    if check.mode == Mode::Waiting && check.addresses.is_empty() {
        return Err(
            "its address setting has changed, so it may be a copy. To replace the member, \
                    start the node with --join on an empty directory"
                .into(),
        );
    }
    if check.addresses.is_empty() {
        return Err("no other node is known".into());
    }

    let damage = damaged.problem().damage().unwrap_or_default();
    log::warn!("{damage}. Asking the other nodes whether this one can be rebuilt from them");

    let begun = Instant::now();
    loop {
        match check.round(begun.elapsed()) {
            Verdict::Willing => return Ok(()),
            Verdict::Never(reason) => return Err(reason),
            Verdict::NotNow(reason) if begun.elapsed() >= RETRY_FOR => return Err(reason),
            Verdict::NotNow(_) => thread::sleep(PAUSE),
        }
    }
}

/// The peers' addresses, from a known configuration and the settings.
pub(crate) fn others_of(
    config: &Config,
    routes: &Routes,
    known: &LoggedConfiguration,
) -> BTreeSet<String> {
    let others = known.configuration.contacts().filter(|member| member.id != config.id);
    let others = others.filter_map(|member| routes.dial(known, member.id));
    let mut all = BTreeSet::from_iter(others.map(String::from));
    if routes.unrecorded(known).is_none() {
        all.extend(config.dialled_members().into_iter().map(|(_, address)| address));
        all.extend(config.join.iter().cloned());
    }
    all
}

impl RejoinCheck {
    /// Starts from the settings and the readable part of the directory.
    pub fn of(config: &Config, damaged: &DamagedDir) -> Self {
        let known = damaged.members().unwrap_or_default();
        let saved = address_setting::read(damaged.disk());
        let routes = own_address::routes(config, saved.as_ref(), known.index > 0);
        Self {
            config: config.clone(),
            dir: damaged.dir(),
            lineage: known.configuration.lineage(),
            addresses: others_of(config, &routes, &known),
            mode: routes.mode(&known),
        }
    }

    /// The addresses to ask in the next round.
    #[cfg(any(test, feature = "unstable"))]
    pub fn addresses(&self) -> &BTreeSet<String> {
        &self.addresses
    }

    /// Asks all addresses in parallel.
    fn round(&mut self, asked_for: Duration) -> Verdict {
        let ask = |address: &String| {
            let cluster = &*self.config.cluster;
            let tls = self.config.tls.as_ref();
            let own = self.config.advertised_address(None);
            let caller = Caller::Node { address: own.unwrap_or_default() };
            match call(cluster, tls, caller, address, &Ask::Members, TIMEOUT) {
                Ok(Answer::Members(report)) => Ok(report),
                Ok(_) => Err(format!("the node at {address} did not report its members")),
                Err(reason) => Err(reason),
            }
        };

        let answers: Vec<_> = thread::scope(|scope| {
            let asked: Vec<_> = self
                .addresses
                .iter()
                .map(|address| thread::Builder::new().spawn_scoped(scope, move || ask(address)))
                .collect();
            let answers = asked.into_iter().map(|thread| match thread {
                Ok(thread) => thread.join(),
                Err(error) => Ok(Err(format!("cannot start a thread: {error}"))),
            });
            answers
                .map(|answer| answer.unwrap_or_else(|_| Err("a thread has panicked".into())))
                .collect()
        });

        let (reports, silent): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
        let reports: Vec<_> = reports.into_iter().flatten().collect();
        let silent: Vec<String> = silent.into_iter().filter_map(Result::err).collect();
        self.decide(&reports, &silent, asked_for)
    }

    /// Decides from a round's reports and errors, `asked_for` after the check began. The leader of
    /// the highest term counts. Members that the reports name are asked next round, because the
    /// leader may have joined while this node was down.
    pub fn decide(
        &mut self,
        reports: &[Box<MembersReport>],
        silent: &[String],
        asked_for: Duration,
    ) -> Verdict {
        let routes = Routes::new(&self.config);
        for report in reports.iter().filter(|_| self.mode == Mode::Recorded) {
            let named = others_of(&self.config, &routes, &report.configuration);
            let room = MAX_ADDRESSES.saturating_sub(self.addresses.len());
            self.addresses.extend(named.into_iter().take(room));
        }

        let leaders = reports.iter().filter(|report| report.leader == Some(report.id));
        match leaders.rev().max_by_key(|report| report.term) {
            Some(report) => {
                // A voter counts only if it was heard after the check began. One that was heard
                // just before may be down by now, and damaged too.
                let since_ms = asked_for.as_millis().min(SILENT_MS) as u64;
                self.judge(report, reports, since_ms)
            }
            None => Verdict::NotNow(format!(
                "{} of the others {}, and none of them leads{}",
                reports.len(),
                if reports.len() == 1 { "answers" } else { "answer" },
                silent.iter().fold(String::new(), |text, reason| text + "; " + reason)
            )),
        }
    }

    /// Judges the leader's `report`, which is one of `all`.
    fn judge(&self, report: &MembersReport, all: &[Box<MembersReport>], since_ms: u64) -> Verdict {
        let id = self.config.id;
        let leader = report.id;
        let configuration = &report.configuration.configuration;
        let lineage = configuration.lineage();
        if lineage != 0 && self.lineage != 0 && lineage != self.lineage {
            return Verdict::Never(format!(
                "node {leader} belongs to another cluster of the same name: it was recreated \
                 without this node"
            ));
        }

        let Some(member) = configuration.contact(id) else {
            return Verdict::Never(format!("node {id} is no longer a member, says node {leader}"));
        };
        if member.dir.is_some_and(|dir| dir != self.dir) {
            return Verdict::Never(format!(
                "node {id} now has another data directory, at {}, says node {leader}",
                member.address
            ));
        }

        let is_heard = |id| {
            let mut matching = report.members.iter().filter(|member| member.id == id);
            id == leader || matching.any(|member| member.silent_ms < since_ms)
        };
        if !configuration.has_quorum(|voter| voter.id != id && is_heard(voter.id)) {
            return Verdict::NotNow(format!(
                "without node {id} no majority of the voters answers node {leader}, which leads"
            ));
        }

        // The leader's word is not enough. Its timers stand still while its process is paused, and
        // afterwards it reads old responses as new ones.
        let follows = |id| {
            let mut matching = all.iter().filter(|other| other.id == id);
            matching.any(|other| (other.term, other.leader) == (report.term, Some(leader)))
        };
        if !configuration
            .has_quorum(|voter| voter.id != id && is_heard(voter.id) && follows(voter.id))
        {
            return Verdict::NotNow(format!(
                "node {leader} leads, but no majority of the voters confirms that to node {id}"
            ));
        }

        Verdict::Willing
    }
}

#[cfg(test)]
mod tests;
