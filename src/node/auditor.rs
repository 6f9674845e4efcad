//! Decides what this node writes to the [audit log](crate::audit), and adds the principal.
//!
//! Every replica executes a change, and again after a restart. Only the node that answers the
//! client records it, or else the leader.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use super::outcome::{AnswerCallback, Waiter};
use super::shared::Shared;
use crate::audit::steps::Unfinished;
use crate::audit::{Event, NATIVE, Outcome, Record};
use crate::machine::StateMachine;
use crate::net::ReplyTo;
use crate::raft::{Entry, EntryId, Index, MemberRole, RoleName};
use crate::users::{ConnectionIdentity, Principal};
use crate::wire::client::{Answer, Ask};
use crate::wire::members::ChangeRequest;
use crate::wire::replica::gauge;
use crate::wire::{codec, replay};

/// How many unfinished downloads are remembered. A forgotten one is recorded as started again.
const MAX_DOWNLOADS: usize = 64;

/// A client's connection, and the snapshot that it fetches.
type Download = (Option<SocketAddr>, Index);
type Downloads = Mutex<VecDeque<Download>>;

pub(crate) struct Auditor {
    /// The end of the log that the node found at its start.
    found: EntryId,
    downloads: Arc<Downloads>,
    deletions: Mutex<Unfinished>,
}

impl Auditor {
    pub fn new(found: EntryId) -> Self {
        Self { found, downloads: Arc::default(), deletions: Mutex::default() }
    }

    /// Pairs each record that is due with the first entry of its command.
    fn locate(&self, entry: &Entry, records: Vec<Record>) -> Vec<(Record, Index)> {
        let mut deletions = self.deletions.lock();
        let located = records.into_iter().filter_map(|record| {
            let index = match record.step {
                Some(step) => deletions.follow(step, entry.id.index, entry.time_ms)?,
                None => entry.id.index,
            };
            Some((record, index))
        });
        located.collect()
    }
}

/// Writes the records of the entry that was just applied, unless that is another node's task.
pub(super) fn applied<S: StateMachine>(
    shared: &Shared<S>,
    entry: &Entry,
    waiter: Option<&Waiter<S::Reply>>,
    records: Vec<Record>,
) {
    let records = shared.auditor.locate(entry, records);
    if records.is_empty() {
        return;
    }

    let entry = entry.id;
    let found = shared.auditor.found;
    let is_replayed = entry.index <= found.index && entry.term <= found.term;
    let (role, term) = shared.with_raft(|raft| (raft.role(), raft.term()));
    if waiter.is_none() && (is_replayed || role != RoleName::Leader) {
        return;
    }

    // A node's connection carries the requests of its front ends' clients.
    let address = match waiter {
        Some(Waiter::Remote(to)) if to.who() != ConnectionIdentity::Node => to.address(),
        _ => None,
    };
    let lineage = gauge::shorten(shared.with_raft(|raft| shared.lineage.id(raft)));

    for (mut record, index) in records {
        match address {
            Some(address) => record = record.client(address, NATIVE),
            None if record.is_left_to_front_end => continue,
            None => {}
        }
        record = record.at_entry(lineage, index);
        // The former leader may have written an audit record for this entry too.
        if waiter.is_none() && entry.term < term {
            record = record.with("inherited", true);
        }
        record.write();
    }
}

/// The record of a request that the node serves itself, until its outcome is known.
pub(super) struct PendingAudit {
    record: Record,
    download: Option<(Download, Arc<Downloads>)>,
    /// A client that is denied a membership change asks every node, so only the leader records it.
    records_denial: bool,
}

impl PendingAudit {
    /// Begins the record of a request; `None` if the request is not audited.
    pub fn of<S: StateMachine>(shared: &Shared<S>, ask: &Ask, reply: &ReplyTo) -> Option<Self> {
        let mut download = None;
        let record = match ask {
            Ask::Change { change, force } => {
                member_change(by_client(shared, Event::Member, reply), change).with("force", force)
            }
            Ask::Join(join) => by_client(shared, Event::Member, reply)
                .with("action", "join")
                .with("member", join.id)
                .with("member_address", &join.address),
            Ask::Transfer(to) => {
                let record = by_client(shared, Event::Leader, reply).with("action", "transfer");
                to.iter().fold(record, |record, to| record.with("member", to))
            }
            // A backup begins with this request, so that is where it is denied.
            Ask::Snapshot => by_client(shared, Event::Backup, reply).with("action", "snapshot"),
            Ask::Fetch { snapshot, .. } => {
                let downloads = shared.auditor.downloads.clone();
                download = Some(((reply.address(), *snapshot), downloads));
                by_client(shared, Event::Backup, reply)
                    .with("action", "download")
                    .with("revision", snapshot)
            }
            Ask::Replay(request) => {
                let downloads = shared.auditor.downloads.clone();
                let record = by_client(shared, Event::Backup, reply).with("action", "replay");
                match codec::decode::<replay::Request>(request).ok()?.what {
                    replay::What::Catalog => record,
                    replay::What::Snapshot { index, .. } => {
                        download = Some(((reply.address(), index), downloads));
                        record.with("snapshot", index)
                    }
                    replay::What::Entries { from } => record.with("from", from),
                }
            }
            _ => return None,
        };

        let leads = || shared.with_raft(|raft| raft.role() == RoleName::Leader);
        Some(Self {
            records_denial: !matches!(record.event, Event::Member | Event::Leader) || leads(),
            record,
            download,
        })
    }

    /// Records the outcome, and then answers the client.
    pub fn callback(pending: Option<Self>, reply: ReplyTo) -> AnswerCallback {
        Box::new(move |answer| {
            if let Some(record) = pending.and_then(|pending| pending.concluded(&answer)) {
                record.write();
            }
            reply.send(answer);
        })
    }

    /// Completes the record with the outcome; `None` if the answer is nothing new, or makes the
    /// client try again.
    fn concluded(self, answer: &Answer) -> Option<Record> {
        let record = self.record;
        match (answer, self.download) {
            (Answer::Denied(_), _) if !self.records_denial => None,
            (Answer::Denied(why), _) => Some(record.refused(Outcome::Denied, why)),
            (_, Some((download, downloads))) => {
                fetched(record, download, &mut downloads.lock(), answer)
            }
            (
                Answer::Changed { is_new: true, .. } | Answer::Transferring | Answer::Reply(_),
                None,
            ) => Some(record),
            (Answer::Invalid(why), None) => Some(record.refused(Outcome::Failed, why)),
            _ => None,
        }
    }
}

fn by_client<S: StateMachine>(shared: &Shared<S>, event: Event, reply: &ReplyTo) -> Record {
    let known = &shared.known_users;
    let who = reply.who();
    let users = known.all();
    let confirmed = who.is_provisional().then(|| known.resolve(who, &users));
    let principal = match confirmed.flatten().unwrap_or(who) {
        ConnectionIdentity::Anonymous => Principal::Anonymous,
        ConnectionIdentity::User(id) => Principal::User(id),
        ConnectionIdentity::Node => Principal::Node,
    };

    let record = Record::new(event, principal, &users);
    match reply.address() {
        Some(address) => record.client(address, NATIVE),
        None => record,
    }
}

fn member_change(record: Record, change: &ChangeRequest) -> Record {
    let (action, id, address) = match change {
        ChangeRequest::Add { id, address, role } if *role == MemberRole::Learner => {
            ("add-learner", id, Some(address))
        }
        ChangeRequest::Add { id, address, .. } => ("add", id, Some(address)),
        ChangeRequest::Promote(id) => ("promote", id, None),
        ChangeRequest::Demote(id) => ("demote", id, None),
        ChangeRequest::Remove(id) => ("remove", id, None),
        ChangeRequest::Replace { id, address } => ("replace", id, address.as_ref()),
        ChangeRequest::Move { id, address } => ("move", id, Some(address)),
    };

    let record = record.with("action", action).with("member", id);
    match address {
        Some(address) => record.with("member_address", address),
        None => record,
    }
}

/// A download starts with the first bytes that a connection gets, at whatever offset, and ends with
/// an empty piece.
fn fetched(
    record: Record,
    download: Download,
    downloads: &mut VecDeque<Download>,
    answer: &Answer,
) -> Option<Record> {
    let position = downloads.iter().position(|known| *known == download);
    match (answer, position) {
        (Answer::Piece { bytes, .. }, None) if !bytes.is_empty() => {
            downloads.truncate(MAX_DOWNLOADS - 1);
            downloads.push_front(download);
            Some(record.started())
        }
        (Answer::Piece { bytes, length }, Some(position)) if bytes.is_empty() => {
            downloads.remove(position);
            Some(record.with("bytes", length))
        }
        (Answer::Invalid(why), Some(position)) => {
            downloads.remove(position);
            Some(record.refused(Outcome::Failed, why))
        }
        _ => None,
    }
}
