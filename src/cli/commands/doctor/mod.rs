//! Says what is wrong with a cluster or is about to be, what that means, and what to do. All of it
//! is made from what the nodes say of themselves.

mod history;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::catalog::Spec;
use super::status::{Node, Report, duration, size};
use crate::cli::dispatch::exit;
use crate::cli::output::Forms;
use crate::cli::parse::lexer;
use crate::cli::parse::parser::Command;
use crate::client::{Clerk, Error};
use crate::raft::{NodeId, RoleName};
use crate::wire::client::Status;
use crate::wire::members::MembersReport;

/// The row of the command.
pub const SPEC: Spec = Spec {
    name: "doctor",
    aliases: &[],
    usage: "doctor",
    summary: "say what is wrong or about to be, and what to do",
    details: "Asks every node, with or without a leader. What is worst comes first: bad, the \
              cluster cannot write; danger, one more failure may stop it or lose what a node has; \
              warning, it works less well than it could. kvcli exits with 1 if there is anything \
              to say, and with 3 if the cluster cannot write.",
    examples: &["doctor", "doctor -o json"],
    options: &[],
    operands: &[],
    required: 0,
    repeats: false,
    build: |_| Ok(Command::Doctor),
};

/// A node is behind if it lacks so many entries that others have executed.
const MANY_ENTRIES: u64 = 10_000;

/// A sync of the log that takes so long, in nanoseconds, makes every write slow. A good disk takes
/// a hundredth of it.
const SLOW_SYNC_NS: u64 = 50_000_000;

/// A write that takes so long, in milliseconds, hangs.
const HANGING_WRITE_MS: u64 = 250;

/// Besides its log and its snapshots a node needs room for so many bytes: two segments of the log.
const LEAST_FREE: u64 = 128 << 20;

/// A certificate that ends in so many days has to be replaced.
const SOON_DAYS: u64 = 30;

/// How bad something is; the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    /// The cluster cannot write.
    Bad,
    /// One more failure may stop the cluster, or lose what a node has.
    Danger,
    /// It works less well than it could.
    Warning,
}

/// One thing that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Finding {
    weight: Weight,
    /// What was seen, with its figures.
    what: String,
    /// What that means for the cluster.
    meaning: String,
    /// What to do.
    advice: String,
}

/// All that is wrong, the worst first.
#[derive(Debug)]
pub struct Findings(Vec<Finding>);

/// Asks all nodes how they are.
///
/// # Errors
/// [`Error::Denied`].
pub fn examine(clerk: &Clerk) -> Result<Findings, Error> {
    let members = match clerk.members() {
        Err(error @ Error::Denied { .. }) => return Err(error),
        members => members.ok(),
    };
    Ok(Findings::of(&Report::ask(clerk)?, members.as_ref()))
}

impl Findings {
    /// Looks for everything that is wrong. `members` is what the leader says of the members, if
    /// there is one.
    fn of(report: &Report, members: Option<&MembersReport>) -> Self {
        let mut findings = Vec::new();
        findings.extend(history::findings(report));
        findings.extend(quorum(report));
        findings.extend(report.nodes.iter().filter_map(|node| silent(report, node)));
        findings.extend(few_voters(report));
        findings.extend(members.and_then(change_that_waits));
        let executed = report.statuses().map(|status| status.applied).max();
        let level = report.statuses().map(|status| status.newest_level).max();
        for status in report.statuses() {
            findings.extend(disk(status));
            findings.extend(space(status));
            findings.extend(slow(status));
            findings.extend(behind(status, executed.unwrap_or(0)));
            findings.extend(older(status, level.unwrap_or(0)));
            findings.extend(open(status));
            findings.extend(ends(status));
        }
        findings.extend(other_members(report));
        findings.sort_by_key(|finding| finding.weight);
        Self(findings)
    }
}

fn finding(
    weight: Weight,
    what: impl Into<String>,
    meaning: impl Into<String>,
    advice: impl Into<String>,
) -> Finding {
    Finding {
        weight,
        what: what.into(),
        meaning: meaning.into(),
        advice: advice.into(),
    }
}

fn quorum(report: &Report) -> Option<Finding> {
    if report.has_quorum() && report.leader.is_some() {
        return None;
    }
    let advice = match report.has_quorum() {
        true => {
            "an election takes about a second. If there is no leader after some seconds, look into \
             the log of each node: it says why it votes for nobody"
        }
        false => {
            "start the nodes that do not answer. If a majority is lost for good, see kvnode recover"
        }
    };
    let meaning = "nothing can be written, and nothing be read for certain";
    Some(finding(Weight::Bad, report.summary(), meaning, advice))
}

fn silent(report: &Report, node: &Node) -> Option<Finding> {
    let (reason, address) = (node.answer.as_ref().err()?, &node.address);
    let name = node.id.map_or("a node".into(), |id| format!("node {id}"));
    let is_voter = node.id.is_some_and(|id| report.voters.contains(&id));
    let spare = (report.answering() as i64) - (report.voters() / 2 + 1) as i64;
    let meaning = match spare {
        _ if report.voters.is_empty() => "no node says which of them vote".into(),
        _ if !is_voter => "it does not vote, so the others go on without it".into(),
        ..0 => "too few are left to decide anything".into(),
        0 => "no other voter may fail now".into(),
        1 => "one more voter may fail".into(),
        spare => format!("{spare} more voters may fail"),
    };
    let weight = match is_voter && spare <= 0 {
        true => Weight::Danger,
        false => Weight::Warning,
    };
    let advice = match node.id {
        Some(id) => format!("start it again. If its machine is gone: kvcli member replace {id}"),
        None => "start it again, or take its address out of --cluster".into(),
    };
    let what = format!("{name} at {address} does not answer: {reason}");
    Some(finding(weight, what, meaning, advice))
}

fn few_voters(report: &Report) -> Option<Finding> {
    let voters = report.voters.len();
    let what = match voters {
        // No node has answered, so nobody has said who votes.
        0 => return None,
        1 => "there is one voter".to_string(),
        even if even % 2 == 0 => format!("there are {voters} voters"),
        _ => return None,
    };
    let may_fail = (voters - 1) / 2;
    let meaning = match may_fail {
        0 => "if one node fails, the cluster stops".to_string(),
        _ => format!("no more of them may fail than of {}", voters - 1),
    };
    let more = voters + 1 + usize::from(voters == 1);
    let advice = format!("with {more} voters, one more may fail: kvcli member add ID=HOST:PORT");
    Some(finding(Weight::Warning, what, meaning, advice))
}

fn change_that_waits(members: &MembersReport) -> Option<Finding> {
    let blocker = members.blocker.as_ref()?;
    let what = format!("a change of the members waits: {blocker}");
    let meaning = "until it is done, the members cannot be changed otherwise";
    Some(finding(
        Weight::Warning,
        what,
        meaning,
        "kvcli member list shows how far it is",
    ))
}

fn disk(status: &Status) -> Option<Finding> {
    let (id, disk) = (status.id, &status.disk);
    if let Some(damage) = &disk.damage {
        let meaning = "the node repairs it from what it has in memory; until then one copy less is \
                       there of what was acknowledged";
        let advice = "disks that lose bits lose more: plan to replace it";
        let what = format!("node {id} has found damage: {damage}");
        return Some(finding(Weight::Danger, what, meaning, advice));
    }
    if let Some(reason) = &disk.no_space {
        let meaning =
            "it takes no writes, and cannot lead; it goes on by itself when there is space";
        let advice = "make space on its disk";
        let what = format!("node {id} has a full disk: {reason}");
        return Some(finding(Weight::Danger, what, meaning, advice));
    }
    let is_hanging = disk.write_ms >= HANGING_WRITE_MS;
    is_hanging.then(|| {
        let seconds = disk.write_ms as f64 / 1000.0;
        finding(
            Weight::Danger,
            format!("node {id} has a disk that hangs: a write takes {seconds:.1} s by now"),
            "the node acknowledges nothing, and hands its leadership over",
            "look for the cause in the kernel's log of that machine (dmesg)",
        )
    })
}

fn space(status: &Status) -> Option<Finding> {
    let free = status.disk.free_bytes?;
    // A snapshot is written beside the two that are there, and a log that grows meanwhile.
    let needed = 2 * status.snapshot_bytes + status.log_bytes + LEAST_FREE;
    (free < needed && status.disk.no_space.is_none()).then(|| {
        let (id, free, needed) = (status.id, size(free), size(needed));
        finding(
            Weight::Warning,
            format!("node {id} has little space left: {free}"),
            format!("its next snapshots and its log may need {needed}"),
            "make space on its disk, or give it a larger one",
        )
    })
}

fn slow(status: &Status) -> Option<Finding> {
    let sync = status.stages.iter().find(|stage| stage.name == "sync")?;
    (sync.count > 0 && sync.p99_ns >= SLOW_SYNC_NS).then(|| {
        let (id, ms) = (status.id, sync.p99_ns / 1_000_000);
        let meaning = match status.role {
            RoleName::Leader => "it leads, so every write waits for that",
            _ => "writes wait for it whenever a faster node fails",
        };
        finding(
            Weight::Warning,
            format!("node {id} has a slow disk: one sync in a hundred takes {ms} ms or more"),
            meaning,
            "give the log a disk that is not shared, and that has a cache that survives a loss of \
             power",
        )
    })
}

fn behind(status: &Status, executed: u64) -> Option<Finding> {
    let missing = executed.saturating_sub(status.applied);
    (missing >= MANY_ENTRIES).then(|| {
        let (id, uptime) = (status.id, duration(status.uptime_ms));
        finding(
            Weight::Warning,
            format!("node {id} is {missing} entries behind, {uptime} after its start"),
            "it catches up by itself; until then it cannot take over quickly",
            "if the number does not fall, its disk or its network is too slow for the load",
        )
    })
}

fn older(status: &Status, newest: u32) -> Option<Finding> {
    (status.newest_level < newest).then(|| {
        finding(
            Weight::Warning,
            format!("node {} runs an older version than others", status.id),
            "commands that it does not know are refused by the whole cluster",
            "upgrade it: docs/upgrading.md says in which order",
        )
    })
}

fn open(status: &Status) -> Option<Finding> {
    status.access.is_open.then(|| {
        finding(
            Weight::Warning,
            format!("node {} lets in everybody (--insecure)", status.id),
            "whoever reaches its port may read and change everything, or pretend to be a node",
            "give the nodes certificates, and the cluster an administrator: docs/operations.md \
             says how",
        )
    })
}

fn ends(status: &Status) -> Option<Finding> {
    const DAY: u64 = 24 * 3600;
    let left = status.access.certificate_left_s?;
    let days = left / DAY;
    (days < SOON_DAYS).then(|| {
        finding(
            Weight::Danger,
            match left > 0 {
                true => format!("the certificate of node {} ends in {days} days", status.id),
                false => format!("the certificate of node {} has ended", status.id),
            },
            "after that, other nodes and clients do not talk to it any more",
            "make another one (kvcli tls init), copy it to the node, and send it SIGHUP",
        )
    })
}

/// Nodes that know other members than the leader does.
fn other_members(report: &Report) -> Vec<Finding> {
    let leader = |status: &&Status| Some(status.id) == report.leader;
    let Some(leader) = report.statuses().find(leader) else {
        return Vec::new();
    };
    let addresses =
        |status: &Status| -> BTreeMap<NodeId, String> { status.members.iter().cloned().collect() };
    let right = addresses(leader);
    let others = report.statuses().filter(|it| addresses(it) != right);
    let findings = others.map(|status| {
        finding(
            Weight::Warning,
            format!(
                "node {} has another list of members than the leader",
                status.id
            ),
            "it has not heard of the last change yet, or is no member any more",
            "compare kvcli member list with what you want, and stop nodes that were removed",
        )
    });
    findings.collect()
}

impl Weight {
    fn name(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Danger => "danger",
            Self::Warning => "warning",
        }
    }
}

impl Forms for Findings {
    fn code(&self) -> u8 {
        match self.0.first() {
            None => exit::DONE,
            Some(worst) if worst.weight == Weight::Bad => exit::UNAVAILABLE,
            Some(_) => exit::NO,
        }
    }

    fn raw(&self) -> Vec<String> {
        let line = |it: &Finding| {
            let word = |text: &str| lexer::word(text.as_bytes()).into_owned();
            format!(
                "{} {} {}",
                it.weight.name(),
                word(&it.what),
                word(&it.advice)
            )
        };
        match self.0.is_empty() {
            true => vec!["ok".into()],
            false => self.0.iter().map(line).collect(),
        }
    }

    fn json(&self) -> Value {
        let one = |it: &Finding| {
            json!({
                "weight": it.weight.name(), "what": it.what, "meaning": it.meaning,
                "advice": it.advice,
            })
        };
        json!({"findings": self.0.iter().map(one).collect::<Vec<_>>()})
    }

    fn table(&self) -> String {
        if self.0.is_empty() {
            return "all is well".into();
        }
        let one = |it: &Finding| {
            let Finding {
                weight,
                what,
                meaning,
                advice,
            } = it;
            format!(
                "{}: {what}\n  means: {meaning}\n  do: {advice}",
                weight.name()
            )
        };
        let all: Vec<_> = self.0.iter().map(one).collect();
        all.join("\n\n")
    }
}

#[cfg(test)]
mod tests;
