//! Checks a history from what the clients saw, and from the final journal.

use std::collections::BTreeMap;
use std::time::Instant;

/// What a step of a pipeline does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// It reads the journal or appends its element to it.
    Journal,
    /// It pushes its element to the queue.
    Queue,
    /// It has a fixed reply.
    Nothing,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The length of the list with the step's element.
    Pushed(usize),
    /// The last element of the journal. The step has not written.
    Saw(String),
    NoEffect,
    /// It may take effect at any later time.
    Unknown,
}

/// A command, transaction or script of a pipeline.
#[derive(Debug)]
pub struct Step {
    pub connection: usize,
    /// Its position among the steps of its connection.
    pub number: usize,
    pub subject: Subject,
    /// Unique in the run.
    pub element: String,
    pub called: Instant,
    pub returned: Instant,
    pub outcome: Outcome,
}

/// A blocking pop from the queue.
#[derive(Debug)]
pub struct Pop {
    pub called: Instant,
    pub returned: Instant,
    /// `None` if the node closed the connection, because the outcome is unknown.
    pub element: Option<String>,
}

impl Step {
    /// Whether real time or the order of a connection requires it to take effect before `other`.
    fn precedes(&self, other: &Self) -> bool {
        let is_ahead = self.connection == other.connection && self.number < other.number;
        self.outcome != Outcome::Unknown && (is_ahead || self.returned < other.called)
    }
}

/// The journal fixes the order of its steps: the push of element `n` has rank `2n`, and a read that
/// ends at that element has rank `2n + 1`.
pub fn journal(steps: &[Step], journal: &[String]) {
    let positions: BTreeMap<&String, usize> = journal.iter().zip(1..).collect();
    assert_eq!(positions.len(), journal.len(), "a step ran twice: {journal:?}");
    let mut ranked = Vec::new();
    for step in steps.iter().filter(|it| it.subject == Subject::Journal) {
        let position = positions.get(&step.element).copied();
        match step.outcome {
            Outcome::Pushed(length) => assert_eq!(position, Some(length), "misplaced: {step:?}"),
            Outcome::Unknown => {}
            _ => assert_eq!(position, None, "it has written after all: {step:?}"),
        }
        ranked.extend(position.map(|it| (2 * it, step)));
        if let Outcome::Saw(last) = &step.outcome {
            assert!(positions.contains_key(last), "it saw a lost write: {step:?}");
            ranked.push((2 * positions[last] + 1, step));
        }
    }
    for (rank, step) in &ranked {
        for (_, earlier) in ranked.iter().filter(|(other, _)| other < rank) {
            assert!(!step.precedes(earlier), "{earlier:?} overtook {step:?}");
        }
    }
}

/// Checks that the elements of the drained queue were delivered once, first in, first out. Those
/// that were `moved` to another list are not lost.
pub fn queue(steps: &[Step], pops: &[Pop], moved: &[String]) {
    let pushes =
        steps.iter().filter(|it| it.subject == Subject::Queue && it.outcome != Outcome::NoEffect);
    let mut pushes: BTreeMap<_, _> = pushes.map(|it| (&it.element, it)).collect();
    let mut delivered = Vec::new();
    for pop in pops {
        if let Some(element) = &pop.element {
            let push = pushes.remove(element);
            let push = push.unwrap_or_else(|| panic!("delivered twice, or not pushed: {pop:?}"));
            delivered.push((push, pop));
        }
    }
    pushes.retain(|element, push| push.outcome != Outcome::Unknown && !moved.contains(element));
    let in_doubt = pops.len() - delivered.len();
    assert!(pushes.len() <= in_doubt, "{in_doubt} pops are in doubt; lost: {pushes:?}");
    for (push, pop) in &delivered {
        for (earlier, _) in delivered.iter().filter(|(_, it)| it.returned < pop.called) {
            assert!(!push.precedes(earlier), "{earlier:?} was popped before {push:?}");
        }
    }
}
