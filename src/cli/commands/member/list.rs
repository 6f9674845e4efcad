//! Formats the membership report for `member list`. No I/O.

use comfy_table::{Cell, CellAlignment};
use serde_json::{Value, json};

use super::progress::{SILENT_MS, grouped, progress_of};
use crate::cli::output::escape;
use crate::cli::output::format::{duration, new_table, percent, size};
use crate::cli::parse::lexer;
use crate::health::text::names;
use crate::raft::{Configuration, Member, MemberRole, NodeId};
use crate::wire::members::{MemberReport, MembersReport};

/// A membership report, ready for output.
#[derive(Clone, Debug)]
pub struct Listing {
    report: MembersReport,
    rows: Vec<Row>,
}

/// A current, joining or departing member.
#[derive(Clone, Debug)]
struct Row {
    id: NodeId,
    address: String,
    dir: Option<String>,
    /// Its role; in a joint configuration, the role before the change.
    role: &'static str,
    /// In a joint configuration, the new role if it differs.
    becomes: Option<&'static str>,
    /// Replication lag in entries, if known.
    behind: Option<u64>,
    /// Time since the leader's last contact; `None` if unknown, and for the leader itself.
    silent_ms: Option<u64>,
    note: Option<String>,
}

/// One voter set of a possibly joint configuration.
struct VoterSet {
    voters: usize,
    /// Voters in contact with the leader, including the leader.
    live: usize,
}

const GONE: &str = "gone";

impl Listing {
    pub fn new(report: MembersReport) -> Self {
        let configuration = &report.configuration.configuration;
        let mut rows: Vec<Row> = Vec::new();
        for member in configuration.members() {
            rows.push(Row::of(&report, member, role_before(configuration, member)));
        }

        // Outgoing voters that were removed, or whose data directory was replaced.
        for voter in configuration.outgoing() {
            if !configuration.members().iter().any(|now| is_same(now, voter)) {
                let mut row = Row::of(&report, voter, MemberRole::Voter);
                row.becomes = Some(GONE);
                rows.push(row);
            }
        }
        for progress in report.members.iter().filter(|progress| progress.is_departing) {
            rows.push(Row::of_departing(progress));
        }

        rows.sort_by_key(|row| row.id);
        Listing { report, rows }
    }

    fn configuration(&self) -> &Configuration {
        &self.report.configuration.configuration
    }

    /// Whether the report comes from the leader. Only the leader tracks replication progress.
    fn is_of_leader(&self) -> bool {
        self.report.leader == Some(self.report.id)
    }

    /// The incoming voter set, then the outgoing one if the configuration is joint.
    fn voter_sets(&self) -> Vec<VoterSet> {
        let configuration = self.configuration();
        let set = |voters: Vec<&Member>| VoterSet {
            voters: voters.len(),
            live: voters.iter().filter(|voter| self.is_live(voter)).count(),
        };
        let mut voter_sets = vec![set(configuration.voters().collect())];
        if configuration.is_joint() {
            voter_sets.push(set(configuration.outgoing().iter().collect()));
        }
        voter_sets
    }

    fn is_live(&self, voter: &Member) -> bool {
        let is_leader = voter.id == self.report.id && self.is_of_leader();
        let is_heard = |progress: &MemberReport| progress.silent_ms < SILENT_MS;
        let is_empty_seat = self.configuration().is_empty_seat(voter);
        !is_empty_seat && (is_leader || progress_of(&self.report, voter).is_some_and(is_heard))
    }

    /// How many more voter failures the cluster tolerates. Negative if the quorum is lost; `None`
    /// without the leader's report.
    fn may_fail(&self) -> Option<i64> {
        let spare = |set: &VoterSet| set.live as i64 - (set.voters / 2 + 1) as i64;
        let voter_sets = self.voter_sets();
        let min_spare = voter_sets.iter().map(spare).min();
        min_spare.filter(|_| self.is_of_leader())
    }

    /// The member table, followed by a summary.
    pub fn table(&self) -> String {
        let mut table = new_table();
        table.set_header(["id", "role", "folder", "address", "behind", "last heard", "note"]);
        for row in &self.rows {
            table.add_row(row.cells(self.report.leader));
        }

        let mut messages = vec![self.state(), self.majority()];
        messages.extend(self.report.blocker.as_ref().map(|blocker| format!("blocked: {blocker}")));
        messages.extend(self.next().map(|next| format!("next: {next}")));
        let lines = Vec::from_iter(messages.iter().map(|message| escape::message(message)));
        format!("{table}\n{}", lines.join("\n"))
    }

    /// Describes the membership change in progress, if any.
    fn state(&self) -> String {
        let index = self.report.configuration.index;
        let report = &self.report;
        let configuration = self.configuration();
        let what = if configuration.is_empty() {
            "this node does not know the members yet: it is waiting to join".into()
        } else if configuration.is_founding() {
            "these are the initial members; their directory IDs are not in the log yet".into()
        } else if configuration.is_joint() {
            format!(
                "a change of voters is in progress since entry {index}: joint consensus needs both \
                 the old and the new quorum"
            )
        } else if report.committed < index {
            format!("the change of entry {index} is in progress: it is not committed yet")
        } else {
            let joins = |member: &&Member| member.role == MemberRole::Joining;
            let joining = configuration.members().iter().filter(joins);
            match joining.map(|member| member.id).collect::<Vec<_>>() {
                ids if ids.is_empty() => format!("no change is in progress since entry {index}"),
                ids if ids.len() == 1 => format!("{} is to vote once caught up", names(&ids)),
                ids => format!("{} are to vote once caught up", names(&ids)),
            }
        };

        match (self.is_of_leader(), report.leader) {
            (true, _) => what,
            (false, Some(leader)) => {
                format!("{what} (according to node {}: leader {leader} does not answer)", report.id)
            }
            (false, None) => format!("{what} (according to node {}: no leader)", report.id),
        }
    }

    /// How many voters answer, how many have to, and how many may still fail.
    fn majority(&self) -> String {
        let voter_sets = self.voter_sets();
        let set = |set: &VoterSet, when: &str| {
            let voters = set.voters;
            let quorum = set.voters / 2 + 1;
            if self.is_of_leader() {
                format!("{} of {voters} voters{when} answer, a quorum needs {quorum}", set.live)
            } else {
                format!("of {voters} voters{when} a quorum needs {quorum}")
            }
        };
        let text = match &voter_sets[..] {
            [now] => set(now, ""),
            [after, before, ..] => {
                format!("{}; {}", set(before, " before"), set(after, " after"))
            }
            [] => String::new(),
        };

        match self.may_fail() {
            None => format!("{text}; how many may still fail is not known without the leader"),
            Some(spare) if spare < 0 => format!("{text}: {} more must answer", -spare),
            Some(0) => format!("{text}: none may fail now"),
            Some(spare) => format!("{text}: {spare} may still fail"),
        }
    }

    /// The operator's suggested next step, if any.
    fn next(&self) -> Option<String> {
        if !self.is_of_leader() {
            return match self.report.leader {
                Some(leader) => Some(format!("start node {leader}, or wait for an election")),
                None => Some("kvcli doctor shows why there is no leader, and what to do".into()),
            };
        }

        let configuration = self.configuration();
        let is_stable =
            !configuration.is_joint() && self.report.committed >= self.report.configuration.index;
        let silent = |member: &&Member| {
            progress_of(&self.report, member)
                .is_some_and(|progress| progress.silent_ms >= SILENT_MS)
        };
        let members = || configuration.members().iter();

        if let Some(Member { id, address, .. }) =
            members().find(|member| configuration.is_empty_seat(member))
        {
            return Some(format!(
                "start node {id} at {address}, or replace it with a node whose data directory is \
                 empty: kvcli member replace {id}[=HOST:PORT]"
            ));
        }

        if let Some(Member { id, address, role, .. }) =
            members().chain(configuration.outgoing()).find(silent)
        {
            let start = format!("start node {id} at {address}");
            return Some(match role {
                _ if !is_stable => start,
                MemberRole::Joining => format!("{start} with --join, or kvcli member remove {id}"),
                MemberRole::Voter | MemberRole::Learner => format!(
                    "{start}; if its machine or data directory is lost: kvcli member replace \
                     {id}[=HOST:PORT] or kvcli member remove {id}"
                ),
            });
        }

        let is_paused = |member: &&Member| {
            let progress = progress_of(&self.report, member);
            member.role == MemberRole::Joining && progress.is_some_and(is_paused)
        };
        if let Some(Member { id, .. }) = members().find(is_paused) {
            return Some(format!(
                "lower the load until node {id} has caught up, or kvcli member demote {id}"
            ));
        }

        let learner = members().find(|member| member.role == MemberRole::Learner && is_stable)?;
        Some(format!("kvcli member promote {} lets it vote", learner.id))
    }

    /// Each member in one line of `name=value` words, for scripts.
    pub fn lines(&self) -> Vec<String> {
        self.rows.iter().map(Row::line).collect()
    }

    /// The whole report as JSON, for programs.
    pub fn json(&self) -> Value {
        let report = &self.report;
        let configuration = self.configuration();
        let voter_sets: Vec<_> = self.voter_sets().iter().map(|set| set.voters / 2 + 1).collect();
        json!({
            "node": report.id,
            "leader": report.leader,
            "term": report.term,
            "lineage": format!("{:016x}", configuration.lineage()),
            "index": report.configuration.index,
            "committed": report.committed,
            "joint": configuration.is_joint(),
            "quorum": voter_sets[0],
            "quorum_before": voter_sets.get(1),
            "may_fail": self.may_fail(),
            "blocker": report.blocker,
            "next": self.next(),
            "members": self.rows.iter().map(Row::json).collect::<Vec<_>>(),
        })
    }
}

impl Row {
    fn of(report: &MembersReport, member: &Member, before: MemberRole) -> Self {
        let leads = report.leader == Some(member.id) && report.leader == Some(report.id);
        let progress = progress_of(report, member);
        let behind = progress.map(|progress| report.last_index.saturating_sub(progress.matched));
        Row {
            id: member.id,
            address: member.address.clone(),
            dir: member.dir.map(|dir| format!("{dir:032x}")),
            role: name(before),
            becomes: (before != member.role).then(|| name(member.role)),
            behind: if leads { Some(0) } else { behind },
            silent_ms: progress.map(|progress| progress.silent_ms),
            note: if report.configuration.configuration.is_empty_seat(member) {
                Some("not counted: its directory id is unknown".into())
            } else {
                progress.and_then(|progress| note(progress, member.role))
            },
        }
    }

    fn of_departing(progress: &MemberReport) -> Self {
        Row {
            id: progress.id,
            address: "-".into(),
            dir: progress.dir.map(|dir| format!("{dir:032x}")),
            role: GONE,
            becomes: None,
            behind: None,
            silent_ms: Some(progress.silent_ms),
            note: Some("removed; being notified".into()),
        }
    }

    fn cells(&self, leader: Option<NodeId>) -> Vec<Cell> {
        let leads = leader == Some(self.id) && self.becomes != Some(GONE) && self.role != GONE;
        let role = match self.becomes {
            Some(becomes) => format!("{} -> {becomes}", self.role),
            None => self.role.into(),
        };

        let unknown = || if leads { "-" } else { "?" }.to_string();
        let heard = |ms: u64| match ms {
            0..1000 => "now".to_string(),
            _ => format!("{} ago", duration(ms)),
        };
        let number = |text: String| Cell::new(text).set_alignment(CellAlignment::Right);

        vec![
            number(self.id.to_string()),
            Cell::new(format!("{role}{}", if leads { " *" } else { "" })),
            Cell::new(self.dir.as_ref().map_or("-", |dir| &dir[..8])),
            Cell::new(escape::message(&self.address)),
            number(self.behind.map_or_else(unknown, grouped)),
            number(self.silent_ms.map_or_else(unknown, heard)),
            Cell::new(self.note.as_deref().unwrap_or_default()),
        ]
    }

    fn line(&self) -> String {
        let address = escape::message(&self.address);
        let mut line = format!("id={} role={} address={address}", self.id, self.role);
        line.extend(self.becomes.map(|role| format!(" becomes={role}")));
        line.extend(self.dir.as_ref().map(|dir| format!(" folder={dir}")));
        line.extend(self.behind.map(|count| format!(" behind={count}")));
        line.extend(self.silent_ms.map(|ms| format!(" silent_ms={ms}")));
        line.extend(
            self.note.as_ref().map(|note| format!(" note={}", lexer::word(note.as_bytes()))),
        );
        line
    }

    fn json(&self) -> Value {
        json!({
            "id": self.id,
            "role": self.role,
            "becomes": self.becomes,
            "folder": self.dir,
            "address": self.address,
            "behind": self.behind,
            "silent_ms": self.silent_ms,
            "note": self.note,
        })
    }
}

/// The text of a member's note column.
fn note(progress: &MemberReport, role: MemberRole) -> Option<String> {
    if let Some((received, bytes)) = progress.snapshot {
        let percent = percent(received, bytes);
        return Some(format!("gets a snapshot: {percent} % of {}", size(bytes)));
    }
    match (role, progress.round) {
        (MemberRole::Joining, Some(round)) => Some(format!("catches up, round {round}")),
        (MemberRole::Joining, None) => Some("too slow: tried again after a while".into()),
        _ if progress.silent_ms >= SILENT_MS => Some("silent".into()),
        _ => None,
    }
}

/// Whether the leader has paused the catch-up of a member that was too slow.
fn is_paused(progress: &MemberReport) -> bool {
    progress.round.is_none() && progress.snapshot.is_none()
}

fn is_same(one: &Member, other: &Member) -> bool {
    one.id == other.id && one.dir == other.dir
}

/// A member's role before the current change. A new voter was joining: none enters as a voter.
fn role_before(configuration: &Configuration, member: &Member) -> MemberRole {
    let voted = configuration.outgoing().iter().any(|voter| is_same(voter, member));
    match (configuration.is_joint(), voted, member.role) {
        (true, true, _) => MemberRole::Voter,
        (true, false, MemberRole::Voter) => MemberRole::Joining,
        (_, _, role) => role,
    }
}

fn name(role: MemberRole) -> &'static str {
    match role {
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        MemberRole::Joining => "joining",
    }
}

#[cfg(test)]
mod tests;
