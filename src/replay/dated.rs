//! Gives the entries of a history their times and users, without building its state.

use std::ops::ControlFlow;

use super::History;
use super::time_search::{Point, Search};
use crate::kv::Kv;
use crate::kv::describe::{self, LogContext};
use crate::machine::At;
use crate::raft::{Entry, Index, Payload};
use crate::storage::UnixMs;

/// An entry as the operator sees it.
pub struct Dated<'a> {
    pub entry: &'a Entry,
    pub time: Option<UnixMs>,
    /// `None` if the state machine is not the store.
    pub names: Option<&'a LogContext>,
    /// Whether this is the first visited entry of its term. A later no-op marks no election.
    pub starts_term: bool,
}

impl Dated<'_> {
    pub fn point(&self) -> Option<Point> {
        Some(Point { index: self.entry.id.index, time: self.time?, cluster_ms: self.entry.time_ms })
    }
}

/// Reads the head of a snapshot. `None` if it is damaged, not the store's, or the empty state.
pub fn head<H: History + ?Sized>(history: &H, base: Index) -> Option<(At, LogContext)> {
    let store = Kv::of_identity(&history.identity().machine)?;
    let mut snapshot = history.snapshot(base).ok()??;
    let context = LogContext::of(&mut snapshot.state, store.limits()).ok()?;
    Some((At { index: base, time_ms: snapshot.meta.time_ms }, context))
}

/// The context in the first readable snapshot that has all entries before `index`, or an empty one.
fn context_before<H: History + ?Sized>(history: &H, index: Index) -> LogContext {
    if index <= 1 {
        return LogContext::default();
    }
    let mut later = history.bases().into_iter().filter(|base| base + 1 >= index);
    later.find_map(|base| head(history, base)).map(|(_, context)| context).unwrap_or_default()
}

/// As [`History::entries`].
pub fn for_each<H: History + ?Sized>(
    history: &H,
    after: Index,
    mut visit: impl FnMut(Dated<'_>) -> ControlFlow<()>,
) -> Result<(), H::Error> {
    let is_store = Kv::of_identity(&history.identity().machine).is_some();
    let mut clock = history.wall_clock();
    let mut names = None;
    let mut next = 0;
    let mut term = 0;
    history.entries(after, &mut |entry| {
        let index = entry.id.index;
        // Entries that were not visited may have added users or set the clock. So at the start and
        // after a gap, a snapshot supplies the user names and the clock's offset.
        if index != next && is_store {
            names = Some(context_before(history, index));
        }
        next = index + 1;

        let mut sent_ms = None;
        if let (Some(names), Payload::Command(command)) = (&mut names, &entry.payload) {
            names.follow(index, command);
            sent_ms = describe::sent_ms(command);
        }

        let local = clock.time_of(entry, sent_ms);
        let names = names.as_ref();
        // The cluster's clock comes first, so that a time means the same entry on every node.
        let common = names.and_then(|names| names.unix_ms(At { index, time_ms: entry.time_ms }));
        let time = common.map(|ms| UnixMs::near(ms, sent_ms)).or(local);

        let starts_term = entry.id.term != term;
        term = entry.id.term;
        visit(Dated { entry, time, names, starts_term })
    })
}

/// Looks for a time, from the snapshot `base` on. Reads to the end of the log, because any later
/// entry may show that the clock was wrong.
pub fn search<H: History + ?Sized>(
    history: &H,
    base: Index,
    time: UnixMs,
) -> Result<Search, H::Error> {
    let mut search = Search::new(time, base.max(1) + 1);
    let mut bases = history.bases().into_iter().filter(|later| *later >= base).peekable();
    // A snapshot dates its last entry, which the log may lack.
    let mut add_snapshots = |search: &mut Search, before: Index| {
        while let Some(index) = bases.next_if(|index| *index < before) {
            if search.last.is_none_or(|last| last.index < index)
                && let Some((at, context)) = head(history, index)
                && let Some(unix_ms) = context.unix_ms(at)
            {
                search.add(Point { index, time: UnixMs(unix_ms), cluster_ms: at.time_ms });
            }
        }
    };

    for_each(history, base, |dated| {
        let index = dated.entry.id.index;
        add_snapshots(&mut search, index);
        match dated.point() {
            Some(point) => search.add(point),
            None => search.add_undated(index, matches!(dated.entry.payload, Payload::Command(_))),
        }
        ControlFlow::Continue(())
    })?;
    add_snapshots(&mut search, Index::MAX);
    Ok(search)
}
