//! `kvcli verify`: makes all replicas hash their state at one revision, and compares the digests.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::status::Report;
use crate::cli::error::{Failure, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::Spec;
use crate::client::{Clerk, Error};
use crate::kv::Revision;
use crate::raft::NodeId;
use crate::wire::embedded::{self, Layout};
use crate::wire::replica::{StateDigest, gauge};

pub const SPEC: Spec = Spec {
    name: "verify",
    usage: "verify",
    summary: "check that all replicas have the same data",
    details: "Every member hashes its state at the same revision, while serving requests. A \
              replica that differs from a majority stops and is rebuilt; one of an embedded state \
              is only reported. Exits with 1 if digests differ, and with 3 if they cannot be \
              compared within --timeout; a large store needs a longer one. Needs an \
              administrator.",
    examples: &["verify"],
    build: |_| Ok(Command::Verify),
    ..Spec::BASE
};

const POLL: Duration = Duration::from_millis(50);

/// The digests of all members at one revision.
#[derive(Debug)]
pub struct Comparison {
    pub(super) revision: Revision,
    /// `None` for a member that has not reported one.
    digests: BTreeMap<NodeId, Option<u64>>,
    /// The layout that came with each digest.
    layouts: BTreeMap<NodeId, Layout>,
    is_embedded: bool,
}

/// Makes a checkpoint, and waits for the digests of the members that answer.
pub fn run(clerk: &Clerk, interrupt: &Interrupt) -> Result<Comparison, Failure> {
    let revision = clerk.checkpoint().map_err(|error| match error {
        // Scripts take the exit code 1 to mean that replicas differ.
        Error::No { reason, .. } => {
            Failure::unavailable(format!("cannot compare the replicas: {reason}"))
        }
        other => other.into(),
    })?;

    let members = clerk.members()?.configuration.configuration;
    let digests = members.contacts().map(|member| (member.id, None)).collect();
    let mut comparison =
        Comparison { revision, digests, layouts: BTreeMap::new(), is_embedded: false };

    let began = Instant::now();
    loop {
        let report = Report::ask(clerk)?;
        for status in report.statuses() {
            if let Some(found) = StateDigest::of(status)
                && found.lineage == gauge::shorten(members.lineage())
            {
                comparison.is_embedded |= status.gauge(embedded::GAUGE).is_some();
                comparison.record(status.id, found, Layout::of(status));
            }
        }

        let is_complete = !report.statuses().any(|status| comparison.lacks_digest_of(status.id));
        if is_complete || began.elapsed() >= clerk.options().deadline {
            return Ok(comparison);
        }
        interrupt.check()?;
        thread::sleep(POLL);
    }
}

impl Comparison {
    fn record(&mut self, id: NodeId, found: StateDigest, layout: Layout) {
        // Nodes keep only their latest digest, so a later checkpoint replaces ours.
        if found.index > self.revision && !self.differs() {
            self.revision = found.index;
            self.digests.values_mut().for_each(|digest| *digest = None);
        }

        if found.index == self.revision {
            self.layouts.insert(id, layout);
            self.digests.entry(id).and_modify(|digest| *digest = Some(found.digest));
        }
    }

    /// The layouts of each pair of members whose digests are unequal.
    fn unequal(&self) -> impl Iterator<Item = (&Layout, &Layout)> {
        let known = self.digests.iter().filter(|(_, digest)| digest.is_some());
        known.clone().flat_map(move |(one, digest)| {
            let others = known.clone().filter(move |(_, other)| *other != digest);
            others.map(move |(other, _)| (&self.layouts[one], &self.layouts[other]))
        })
    }

    fn differs(&self) -> bool {
        self.unequal().any(|(one, other)| one.is_comparable(other))
    }

    pub(super) fn has_unequal_digests(&self) -> bool {
        self.unequal().next().is_some()
    }

    pub(super) fn lacks_digest_of(&self, id: NodeId) -> bool {
        self.digests.get(&id) == Some(&None)
    }

    fn is_missing_a_digest(&self) -> bool {
        self.digests.values().any(Option::is_none)
    }

    fn verdict(&self) -> &'static str {
        match self.code() {
            exit::DONE => "equal",
            exit::NO => "different",
            _ => "incomplete",
        }
    }

    fn hex(&self) -> impl Iterator<Item = (NodeId, Option<String>)> {
        let digests = self.digests.iter();
        digests.map(|(id, digest)| (*id, digest.map(|digest| format!("{digest:013x}"))))
    }
}

impl Forms for Comparison {
    fn code(&self) -> u8 {
        if self.differs() {
            exit::NO
        } else if self.is_missing_a_digest() || self.has_unequal_digests() {
            exit::UNAVAILABLE
        } else {
            exit::DONE
        }
    }

    fn raw(&self) -> Vec<String> {
        let nodes = self.hex().map(|(id, hex)| format!("{id}={}", hex.as_deref().unwrap_or("-")));
        let head = format!("{} revision={}", self.verdict(), self.revision);
        [head].into_iter().chain(nodes).collect()
    }

    fn json(&self) -> Value {
        let nodes = self.hex().map(|(id, hex)| json!({"id": id, "digest": hex}));
        json!({"result": self.verdict(), "revision": self.revision, "nodes": Vec::from_iter(nodes)})
    }

    fn table(&self) -> String {
        let line = |(id, hex): (NodeId, Option<String>)| {
            format!("node {id}: {}\n", hex.as_deref().unwrap_or("no digest"))
        };
        let nodes: String = self.hex().map(line).collect();
        let revision = self.revision;

        match self.code() {
            exit::DONE => format!("{nodes}all replicas are equal at revision {revision}"),
            exit::NO if self.is_embedded => format!(
                "{nodes}replicas DIFFER at revision {revision}, and all go on serving. See \
                 docs/clients/rust.md#comparing-replicas"
            ),
            exit::NO => format!(
                "{nodes}replicas DIFFER at revision {revision}. One that differs from a majority \
                 is rebuilt automatically; without a majority, see docs/operate/recovery.md"
            ),
            _ if !self.is_missing_a_digest() => format!(
                "{nodes}not all states have the same fields, so they cannot be compared. Repeat \
                 this when all nodes run the same program. If they do, their data is unequal"
            ),
            _ => format!(
                "{nodes}not all members reported a digest for revision {revision}: see kvcli \
                 status, or raise --timeout"
            ),
        }
    }
}
