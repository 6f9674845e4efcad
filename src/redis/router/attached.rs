//! Attaches the attempts of this node's blocked clients to the writes that may satisfy them, so
//! that a push and its pop take one commit.
//!
//! An attempt is an ordinary job at the end of the request, so a wrong guess costs only its bytes.
//! A request has one user. Another user's attempts follow in a request of their own, and therefore
//! only behind a command that plainly pushes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{Group, Router, Task};
use crate::kv::redis::request::Mode;
use crate::kv::redis::table::{self, GROW, SCRIPT, SLOW, Spec, WRITE};
use crate::users::Principal;

/// Only so many keys of a command are looked up, because that happens on the event loop.
const MAX_KEYS: usize = 64;

/// What a request may add to a key that clients wait for.
pub struct Push {
    pub database: u8,
    pub key: Bytes,
    /// An estimate. The feed wakes more clients if it is too low.
    pub elements: usize,
    /// Whether only an error can leave the key empty.
    pub is_certain: bool,
}

/// The blocked clients of the node.
pub trait WaitingClients: Send + Sync {
    fn is_empty(&self) -> bool;

    fn awaits(&self, database: u8, key: &Bytes) -> bool;

    /// Starts attempts for these pushes, all for one principal. Unless a push is certain, that is
    /// the principal `joining`, whose attempts need no further request.
    fn attempts(&self, pushes: &[Push], joining: Option<Principal>) -> Vec<Task>;
}

fn may_push(spec: &Spec) -> bool {
    spec.is(GROW)
        && !matches!(spec.group, "string" | "hash")
        && !matches!(spec.name, "xgroup" | "eval_ro" | "evalsha_ro" | "fcall_ro")
}

/// How many elements a command adds to an empty key, if its words tell.
fn elements(spec: &Spec, words: &[Bytes]) -> Option<usize> {
    let values = words.get(2..)?;
    let is_conditional = || {
        values
            .iter()
            .take(4)
            .any(|it| it.eq_ignore_ascii_case(b"xx"))
    };
    match spec.name {
        "lpush" | "rpush" => Some(values.len()),
        "zadd" if !is_conditional() => Some(values.len() / 2),
        "xadd" | "zincrby" => Some(1),
        _ => None,
    }
}

/// Calls `found` for each key that the task may push to and that a blocked client waits for, so
/// that the client's pop can share the push's log entry.
fn find_pushes(task: &Task, clients: &dyn WaitingClients, mut found: impl FnMut(Push)) {
    for job in task.jobs() {
        let may_abort = matches!(&job.mode, Mode::Transaction(watched) if !watched.is_empty());
        for call in job.calls() {
            let Some(spec) = table::spec(&call.words[0]).filter(|it| may_push(it)) else {
                continue;
            };
            let keys = spec.keys(&call.words).take(MAX_KEYS);
            for key in keys.filter(|key| clients.awaits(call.database, key)) {
                let elements = elements(spec, &call.words);
                found(Push {
                    database: call.database,
                    key: key.clone(),
                    elements: elements.unwrap_or(1),
                    is_certain: elements.is_some() && !may_abort,
                });
            }
        }
    }
}

impl Group {
    /// The sum of its pushes for each key.
    fn pushes(&self, clients: &dyn WaitingClients) -> Vec<Push> {
        let mut pushes: BTreeMap<_, Push> = BTreeMap::new();
        // Another request could overtake one that waits for its evaluation.
        let keeps_order = self.needs & SCRIPT != SCRIPT;
        for task in self.tasks.iter().filter(|_| self.needs & WRITE != 0) {
            find_pushes(task, clients, |push| {
                let sum = pushes.entry((push.database, push.key.clone()));
                let sum = sum.or_insert(Push {
                    elements: 0,
                    is_certain: false,
                    ..push
                });
                sum.elements += push.elements;
                sum.is_certain |= push.is_certain && keeps_order;
            });
        }
        pushes.into_values().collect()
    }

    /// A group that takes no further tasks, so that its size does not matter.
    fn closed(tasks: Vec<Task>) -> Option<Self> {
        Some(Self {
            principal: tasks.first()?.principal,
            needs: tasks.iter().fold(0, |all, task| all | task.needs()),
            steps: 0,
            bytes: 0,
            tasks,
        })
    }

    /// Adds the group to `out`, with the attempts that it may satisfy.
    fn attach(mut self, clients: &dyn WaitingClients, out: &mut Vec<Self>) {
        let pushes = self.pushes(clients);
        if pushes.is_empty() {
            return out.push(self);
        }
        let is_alone = |it: &Task| it.is_logged || it.once.is_some() || it.tracking.is_some();
        let joining = (!self.tasks.iter().any(is_alone)).then_some(self.principal);
        let Some(mut attempts) = Self::closed(clients.attempts(&pushes, joining)) else {
            return out.push(self);
        };
        for task in &mut attempts.tasks {
            task.is_attached = true;
        }
        if joining != Some(attempts.principal) {
            return out.extend([self, attempts]);
        }
        // The leader may delay a slow request, which must not hold up unrelated writes.
        if attempts.needs & !self.needs & SLOW != 0 {
            let is_unrelated = |task: &mut Task| {
                let mut has_push = false;
                find_pushes(task, clients, |_| has_push = true);
                !has_push
            };
            out.extend(Self::closed(
                self.tasks.extract_if(.., is_unrelated).collect(),
            ));
        }
        self.needs |= attempts.needs;
        self.tasks.append(&mut attempts.tasks);
        out.push(self);
    }
}

impl Router {
    pub fn attach_attempts_of(&self, clients: Box<dyn WaitingClients>) {
        self.blocked.get_or_init(|| clients);
    }

    /// Adds the attempts of blocked clients to groups that are about to be sent.
    pub(super) fn with_attempts(&self, groups: Vec<Group>) -> Vec<Group> {
        let clients = self.blocked.get().filter(|it| !it.is_empty());
        let Some(clients) = clients.filter(|_| self.is_upgraded.load(Ordering::Relaxed)) else {
            return groups;
        };
        let mut out = Vec::with_capacity(groups.len());
        for group in groups {
            group.attach(clients.as_ref(), &mut out);
        }
        out
    }
}
