//! Asks the members that a data directory names whether it may be recovered.
//!
//! A directory cannot tell a lost majority from one that still serves. The members can, as far as
//! they answer. They are asked as a node would ask them, which needs no login.
//!
//! Only a member that has given no answer at all may count as lost. A refusal shows that it runs.

use std::fmt::{self, Display};
use std::io::{self, Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use super::offline::Options;
use super::peers::tcp::{call, is_node};
use crate::raft::{Configuration, EntryId, Index, Member, NodeId, RoleName};
use crate::util::dial;
use crate::wire::client::{Answer, Ask, Status};
use crate::wire::handshake::Caller;
use crate::wire::replica::gauge;
use crate::{health, tls};

/// The timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node may take to notice that its leader or its quorum is gone.
const SETTLING: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(200);

/// The directory for which the members are asked.
pub(crate) struct Subject<'a> {
    pub cluster: &'a str,
    pub id: NodeId,
    pub members: &'a Configuration,
    /// The end of its log.
    pub last: EntryId,
    /// The index up to which its log is known to be committed.
    pub committed: Index,
    /// The first entry to leave out.
    pub stop: Option<Index>,
    /// Whether its node could start on it and vote.
    pub can_vote: bool,
}

/// What a member has answered.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum State {
    /// It leads, or follows a leader. `is_foreign` is set if its cluster is not the directory's.
    Serving {
        is_foreign: bool,
    },
    /// Its log may have committed entries that the recovery would lose.
    Newer(EntryId),
    Older(EntryId),
    /// It has the data of another cluster, which has no leader.
    Foreign,
    Empty,
    Silent(String),
    /// It runs, but does not tell its status, so its log may be newer.
    Closed(String),
}

#[derive(Debug)]
struct Report {
    id: NodeId,
    address: String,
    state: State,
    /// Whether it runs on the directory with which it votes in the subject's cluster.
    can_vote: bool,
}

/// The answers of the other members.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    reports: Vec<Report>,
    /// The members that could elect a leader now, if they are a quorum.
    quorum: Option<Vec<NodeId>>,
}

impl Survey {
    /// Asks all other members in parallel, unless the options forbid it.
    pub fn of(subject: &Subject, options: &Options) -> Self {
        if options.is_forced {
            return Self::default();
        }
        let begun = Instant::now();
        let mut survey = Self::default();
        loop {
            survey = Self::from_answers(subject, ask_all(subject, options)).after(&survey);
            if survey.serving(|_| true).is_none() || begun.elapsed() >= SETTLING {
                return survey;
            }
            thread::sleep(PAUSE);
        }
    }

    fn from_answers(subject: &Subject, answers: Vec<(&Member, Result<Status, State>)>) -> Self {
        let reports = Vec::from_iter(answers.into_iter().map(|(member, answer)| {
            let can_vote = answer
                .as_ref()
                .is_ok_and(|status| is_related(subject, status) && health::may_be(status, member));
            let state = answer.map_or_else(|state| state, |status| judge(subject, &status));
            Report { id: member.id, address: member.address.clone(), state, can_vote }
        }));

        let voters = reports.iter().filter(|report| report.can_vote).map(|report| report.id);
        let mut voters = Vec::from_iter(voters.chain(subject.can_vote.then_some(subject.id)));
        voters.sort_unstable();
        // A quorum of founders cannot start a cluster without the rest. A sole voter is always a
        // quorum, and must still be able to recover to an earlier point.
        let is_quorum = !subject.members.is_founding()
            && voters != [subject.id]
            && subject.members.has_quorum(|voter| voters.contains(&voter.id));
        Self { reports, quorum: is_quorum.then_some(voters) }
    }

    /// Keeps a member that has answered in the `earlier` round from counting as lost.
    fn after(mut self, earlier: &Self) -> Self {
        for (report, earlier) in self.reports.iter_mut().zip(&earlier.reports) {
            if let State::Silent(why) = &report.state
                && !matches!(earlier.state, State::Silent(_))
            {
                report.state = State::Closed(format!("it answered a moment ago, but now: {why}"));
            }
        }
        self
    }

    fn serving(&self, counts: impl Fn(bool) -> bool) -> Option<&Report> {
        let mut all = self.reports.iter();
        all.find(
            |report| matches!(report.state, State::Serving { is_foreign } if counts(is_foreign)),
        )
    }

    /// Why the directory must not be recovered.
    pub fn objection(&self) -> Option<String> {
        if let Some(Report { id, address, .. }) = self.serving(|is_foreign| is_foreign) {
            return Some(format!(
                "node {id} at {address} serves in another cluster of this name. If empty nodes \
                 have founded that one, stop them first. If it was recovered, join it"
            ));
        }
        if let Some(evidence) = self.life() {
            return Some(format!(
                "{evidence}, so a recovery would make a second cluster. Start this node again. To \
                 go back to an earlier point, stop all nodes first"
            ));
        }
        let closed = self.reports.iter().find_map(|report| match &report.state {
            State::Closed(why) => Some((report, why)),
            _ => None,
        });
        if let Some((Report { id, address, .. }, why)) = closed {
            return Some(format!(
                "node {id} at {address} runs, and may have a newer log, but does not tell ({why}). \
                 Give this node's certificate or cluster secret, as with --config. If that does \
                 not help, stop that node, and compare the logs with kvnode inspect"
            ));
        }
        // Logs compare as in an election, by term and then by index. The advice names the newest
        // log.
        let newer = self.reports.iter().filter_map(|report| match report.state {
            State::Newer(last) => Some((last.term, last.index, report.id)),
            _ => None,
        });
        let (_, _, id) = newer.max()?;
        Some(format!(
            "node {id} has a newer log, which may hold acknowledged writes that this one lacks. \
             Start this node again, and recover node {id}"
        ))
    }

    /// Names the members that prove that the directory's cluster still has a majority, if any do.
    pub fn life(&self) -> Option<String> {
        if let Some(Report { id, address, .. }) = self.serving(|is_foreign| !is_foreign) {
            return Some(format!("node {id} at {address} serves"));
        }
        let voters = self.quorum.as_ref()?;
        Some(format!("{} have their data and are a majority", health::text::names(voters)))
    }
}

/// One line for each member.
impl Display for Survey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let log =
            |last: &EntryId| format!("its log ends at entry {} of term {}", last.index, last.term);
        self.reports.iter().try_for_each(|Report { id, address, state, .. }| {
            let (word, detail) = match state {
                State::Serving { is_foreign: false } => ("serving", "it has a leader".into()),
                State::Serving { is_foreign: true } => ("serving", "in another cluster".into()),
                State::Newer(last) => ("newer", log(last)),
                State::Older(last) => ("older", log(last) + ", and adds nothing"),
                State::Foreign => ("empty", "its data is that of another cluster".into()),
                State::Empty => ("empty", "it has no data".into()),
                State::Closed(why) => ("running", format!("it may have a newer log ({why})")),
                State::Silent(why) => ("silent", format!("it may have a newer log ({why})")),
            };
            writeln!(f, "{word:<10} node {id} at {address}: {detail}")
        })
    }
}

fn is_related(subject: &Subject, status: &Status) -> bool {
    let ours = subject.members.lineage();
    // A founder has no lineage until the members are in its log.
    ours == 0 || gauge::shorten(ours) == health::lineage(status)
}

fn judge(subject: &Subject, status: &Status) -> State {
    let is_foreign = !is_related(subject, status);
    let follows_another = status.leader.is_some_and(|leader| is_foreign || leader != subject.id);
    if status.role == RoleName::Leader || follows_another {
        return State::Serving { is_foreign };
    }

    let (ours, theirs) = (subject.last, health::last_entry(status));
    let is_newer = match subject.stop {
        None => (theirs.term, theirs.index) > (ours.term, ours.index),
        // Only a later leader can have replaced entries, and only those that were not committed.
        Some(stop) => theirs.term > ours.term && stop > subject.committed + 1,
    };
    match theirs.index {
        0 => State::Empty,
        _ if is_foreign => State::Foreign,
        _ if is_newer => State::Newer(theirs),
        _ => State::Older(theirs),
    }
}

fn ask_all<'a>(
    subject: &Subject<'a>,
    options: &Options,
) -> Vec<(&'a Member, Result<Status, State>)> {
    let others = subject.members.contacts().filter(|member| member.id != subject.id);
    let recorded = subject.members.contact(subject.id).map(|own| &*own.address);
    let own = own_address(recorded, options);
    thread::scope(|scope| {
        let asked = Vec::from_iter(others.map(|member| {
            let address = options.reach.get(&member.id).unwrap_or(&member.address);
            (member, scope.spawn(move || ask(subject.cluster, own, address, options)))
        }));
        let answers = asked.into_iter().map(|(member, thread)| {
            (member, thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        answers.collect()
    })
}

/// A node's status, or else what can be told without it.
fn ask(cluster: &str, own: &str, address: &str, options: &Options) -> Result<Status, State> {
    let (why, has_answered) = match ask_as_node(cluster, own, address, &Ask::Status, options) {
        Ok(Answer::Status(status)) => return Ok(*status),
        Ok(_) => ("it tells its status only with the nodes' credentials".into(), true),
        Err(why) => (why, false),
    };
    // A node that refuses the credentials still says whether it serves.
    Err(match readiness(address) {
        Some(true) => State::Serving { is_foreign: false },
        Some(false) => State::Closed(why),
        None if has_answered || is_node(cluster, address, TIMEOUT) => State::Closed(why),
        None => State::Silent(why),
    })
}

/// The first of this node's addresses that its certificate names, as the other nodes require.
pub(crate) fn own_address<'a>(
    known: impl IntoIterator<Item = &'a str>,
    options: &'a Options,
) -> &'a str {
    let mut all = options.address.as_deref().into_iter().chain(known);
    all.find(|own| options.tls.as_ref().is_none_or(|tls| tls.names(own))).unwrap_or_default()
}

pub(crate) fn ask_as_node(
    cluster: &str,
    own: &str,
    address: &str,
    ask: &Ask,
    options: &Options,
) -> Result<Answer, String> {
    let caller = Caller::Node { address: own.into() };
    call(cluster, options.tls.as_ref(), caller, address, ask, TIMEOUT)
}

/// The result of the node's readiness probe, if it answers that with or without TLS.
fn readiness(address: &str) -> Option<bool> {
    fn probe(mut stream: impl Read + Write, address: &str) -> io::Result<Option<bool>> {
        let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        let mut head = [0; 12];
        stream.read_exact(&mut head)?;
        Ok(match &head {
            b"HTTP/1.1 200" => Some(true),
            b"HTTP/1.1 503" => Some(false),
            _ => None,
        })
    }
    let connect = || {
        let socket = dial::connect(address, Instant::now() + TIMEOUT, TIMEOUT)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok::<_, io::Error>(socket)
    };

    let socket = connect().ok()?;
    let secured = || probe(tls::unverified::over(connect()?, address)?, address);
    probe(socket, address).ok().flatten().or_else(|| secured().ok().flatten())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(state: State) -> Survey {
        let report = Report { id: 2, address: "b:1".into(), state, can_vote: false };
        Survey { reports: vec![report], quorum: None }
    }

    #[test]
    fn a_member_that_falls_silent_during_the_check_prevents_a_recovery() {
        let silent = || survey(State::Silent("timeout".into()));
        assert_eq!(silent().after(&Survey::default()).after(&silent()).objection(), None);
        for state in [State::Serving { is_foreign: false }, State::Newer(EntryId::ZERO)] {
            let second = silent().after(&survey(state));
            assert!(silent().after(&second).objection().is_some());
        }
    }

    #[test]
    fn any_earlier_answer_makes_silence_an_objection_and_a_later_answer_ends_that() {
        let older = || State::Older(EntryId::ZERO);
        for state in [older(), State::Foreign, State::Empty, State::Closed("refused".into())] {
            let second = survey(State::Silent("timeout".into())).after(&survey(state));
            assert!(second.objection().is_some_and(|why| why.contains("does not tell")));
            assert_eq!(survey(older()).after(&second).objection(), None);
        }
    }

    const LINEAGE: u64 = 6 << 20;

    fn voters(count: NodeId) -> Configuration {
        Configuration::of(LINEAGE, Configuration::of_voters(1..=count).members().into(), Vec::new())
    }

    /// Node 1, whose log ends at entry 10 of term 3 and is committed up to entry 5.
    fn subject(members: &Configuration) -> Subject<'_> {
        let last = EntryId { term: 3, index: 10 };
        Subject { cluster: "c", id: 1, members, last, committed: 5, stop: None, can_vote: true }
    }

    /// A member without a leader, whose log ends at this entry.
    fn status(id: NodeId, term: u64, last_index: Index) -> Status {
        Status {
            id,
            cluster: "c".into(),
            role: RoleName::Follower,
            term,
            leader: None,
            members: Vec::new(),
            learners: Vec::new(),
            active: Vec::new(),
            commit: 0,
            applied: 0,
            last_index,
            first_index: 1,
            log_bytes: 0,
            snapshot_index: 0,
            snapshot_bytes: 0,
            snapshot_age_ms: 0,
            sending: Vec::new(),
            cluster_version: 1,
            max_version: 1,
            uptime_ms: 0,
            gauges: vec![(gauge::LINEAGE.into(), gauge::shorten(LINEAGE))],
            snapshot_pending: false,
            snapshot_written: 0,
            stages: Vec::new(),
            disk: Default::default(),
            access: Default::default(),
        }
    }

    fn foreign(status: Status) -> Status {
        Status { gauges: vec![(gauge::LINEAGE.into(), gauge::shorten(2 * LINEAGE))], ..status }
    }

    /// The members from node 2 on give these answers, and the rest are silent.
    fn surveyed(subject: &Subject, statuses: &[Status]) -> Survey {
        let answers = subject.members.contacts().skip(1).enumerate().map(|(place, member)| {
            (member, statuses.get(place).cloned().ok_or(State::Silent("timeout".into())))
        });
        Survey::from_answers(subject, answers.collect())
    }

    #[test]
    fn a_log_is_newer_only_if_it_may_have_entries_that_the_recovery_would_lose() {
        let members = voters(3);
        for (stop, term, index, is_newer) in [
            (None, 3, 9, false),
            (None, 3, 10, false),
            (None, 3, 11, true),
            (None, 2, 11, false),
            (None, 4, 9, true),
            // Up to this point, only committed entries are kept.
            (Some(5), 4, 11, false),
            (Some(6), 4, 11, false),
            (Some(7), 4, 11, true),
            (Some(7), 4, 6, true),
            (Some(7), 3, 11, false),
        ] {
            let last = EntryId { term, index };
            let expected = if is_newer { State::Newer(last) } else { State::Older(last) };
            let subject = Subject { stop, ..subject(&members) };
            assert_eq!(judge(&subject, &status(2, term, index)), expected, "{stop:?}");
        }
    }

    #[test]
    fn a_member_serves_if_it_leads_or_follows_another_node_than_the_stopped_one() {
        let members = voters(3);
        let following = |leader| Status { leader: Some(leader), ..status(2, 3, 10) };
        let leading = Status { role: RoleName::Leader, ..status(2, 3, 10) };
        for (status, expected) in [
            (leading.clone(), State::Serving { is_foreign: false }),
            (following(3), State::Serving { is_foreign: false }),
            (following(1), State::Older(EntryId { term: 3, index: 10 })),
            (foreign(leading), State::Serving { is_foreign: true }),
            (foreign(following(1)), State::Serving { is_foreign: true }),
            (foreign(status(2, 9, 99)), State::Foreign),
            (foreign(status(2, 0, 0)), State::Empty),
            (status(2, 1, 1), State::Older(EntryId { term: 1, index: 1 })),
        ] {
            assert_eq!(judge(&subject(&members), &status), expected, "{status:?}");
        }
    }

    #[test]
    fn a_recovery_is_refused_from_the_first_voter_that_completes_a_majority() {
        for (size, can_vote, answering, is_refused) in [
            (1, true, 0, false),
            (3, true, 0, false),
            (3, true, 1, true),
            (3, false, 1, false),
            (3, false, 2, true),
            (4, true, 1, false),
            (4, true, 2, true),
            (5, true, 1, false),
            (5, true, 2, true),
        ] {
            let members = voters(size);
            let statuses = Vec::from_iter((2..2 + answering).map(|id| status(id, 3, 10)));
            let survey = surveyed(&Subject { can_vote, ..subject(&members) }, &statuses);
            assert_eq!(survey.objection().is_some(), is_refused, "{size} voters: {survey:?}");
        }
    }

    #[test]
    fn neither_founders_nor_other_nodes_at_the_addresses_of_members_are_a_majority() {
        let members = voters(3);
        for other in [foreign(status(2, 3, 10)), status(7, 3, 10)] {
            assert_eq!(surveyed(&subject(&members), &[other]).objection(), None);
        }
        let founders = Configuration::founding((1..=3).map(|id| (id, String::new())));
        assert_eq!(surveyed(&subject(&founders), &[status(2, 3, 10)]).objection(), None);
    }

    #[test]
    fn the_advice_names_the_newest_log_by_term_and_then_by_index() {
        let members = voters(7);
        for (second, third, newest) in
            [((4, 11), (3, 99), 2), ((4, 12), (4, 11), 2), ((4, 11), (4, 12), 3)]
        {
            let statuses = [status(2, second.0, second.1), status(3, third.0, third.1)];
            let advice = surveyed(&subject(&members), &statuses).objection().unwrap();
            assert!(advice.ends_with(&format!("recover node {newest}")), "{advice}");
        }
    }
}
