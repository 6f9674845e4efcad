//! Follows one database of Redis as its replica.
//!
//! The copies have their true TTLs from the start, so neither the switch nor an abandoned import
//! leaves anything to undo. In return, a key can expire in raftkv while the command that extends it
//! is in flight. The [comparison] covers every key that the source writes,
//! and [copies it again](repair) if it differs.

mod backlog;
mod changes;
mod commands;
mod comparison;
mod forms;
mod keys;
mod repair;
mod replication;
mod target;
mod verdict;
mod withdrawal;

use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{Compared, Comparison, Followed, POLL, Progress, STALLED, Source, Stop, Until};
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::{Key, is_staging_key};
use crate::cli::migrate::files::rdb::{Clock, Selection};
use crate::cli::migrate::redis::clocks::{self, Clocks, ahead_ms};
use crate::cli::migrate::redis::replies::Tree;
use crate::cli::migrate::redis::role;
use crate::cli::migrate::redis::server::Server;
use crate::cli::migrate::redis::{Url, unreadable};
use crate::cli::migrate::retry::MAX_OUTAGE;
use crate::cli::migrate::sink::Report;
use crate::cli::migrate::unix_ms;
use crate::kv::collection::rows::RowType;
use crate::kv::redis::rdb::{self, file::Record};
use crate::kv::redis::state::libraries::Library;
use crate::resp::number::integer;
use crate::util::plural::counted;
use commands::Translator;
use keys::{Keys, hash};
use replication::Stream;
pub use target::Target;

/// How many [remarks](Following::remark) are printed.
const MAX_REMARKS: u64 = 20;

/// Loads the source's RDB file. Returns the database that the file names as selected: a source
/// that is a replica itself does not select it again in its stream.
pub type Load<'a> = &'a dyn Fn(&File, Selection, &Interrupt) -> Result<i64, Failure>;

struct Following<'a> {
    load: Load<'a>,
    pub server: Server<'a>,
    pub stream: Stream,
    /// The source's process before the last copy.
    run_id: String,
    pub translator: Translator,
    pub target: Target<'a>,
    pub clocks: Clocks,
    pub keys: Keys,
    /// The names of the source's function libraries.
    pub libraries: BTreeSet<Bytes>,
    pub comparison: comparison::State,
    pub progress: Progress,
    pub report: &'a Report,
    remarks: Cell<u64>,
    /// The source's `evicted_keys`, as far as their deletions have arrived.
    pub evictions: u64,
}

/// Refuses a target that has a key which the source lacks. The copy replaces all others.
pub fn check_target(server: &mut Server, target: Target) -> Result<(), Failure> {
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let mut page = target.scan(&from)?;
        page.keys.retain(|key| must_have(server, key));

        let commands = Vec::from_iter(page.keys.iter().map(|key| [&b"PTTL"[..], &key[..]]));
        let ttls = server.pipeline(&commands).map_err(|error| unreadable(server.url, &error))?;
        let mut pairs = page.keys.into_iter().zip(ttls);
        if let Some((name, _)) = pairs.find(|(_, ttl)| matches!(ttl, Ok(Tree::Number(-2)))) {
            return Err(super::extra_key(&Key { database: target.database, name }));
        }
        next = page.next;
    }
    Ok(())
}

/// Whether the source must have a key of raftkv, which is not left to another shard's import.
fn must_have(server: &Server, key: &[u8]) -> bool {
    !server.is_shard() || server.slots.is_some() && server.owns(key) && !is_staging_key(key)
}

/// Copies the source, and follows it until the switch.
pub fn follow<'a>(
    mut server: Server<'a>,
    target: Target<'a>,
    load: Load<'a>,
    until: Until,
    interrupt: &Interrupt,
    report: &'a Report,
) -> Result<Followed, Failure> {
    let url = server.url;
    // From here on, Ctrl-C asks for the switch, which needs the source.
    server.interrupt = None;

    let (file, stream) = download(url, interrupt, report)?;
    let mut following = Following {
        load,
        run_id: server.run_id(),
        evictions: server.info.number("evicted_keys").unwrap_or(0),
        server,
        stream,
        translator: Translator { database: url.database.into(), selected: 0, shift_ms: 0 },
        target,
        clocks: Clocks::default(),
        keys: Keys::default(),
        libraries: BTreeSet::new(),
        comparison: comparison::State::default(),
        progress: Progress::default(),
        report,
        remarks: Cell::new(0),
    };

    following.copy(file, false, interrupt)?;
    super::run(&mut following, until, interrupt, report)
}

fn download(url: &Url, interrupt: &Interrupt, report: &Report) -> Result<(File, Stream), Failure> {
    report.note("waiting for the RDB file of the source");
    match replication::start(url, interrupt) {
        Err(_) if interrupt.is_set() => Err(Failure::Interrupted),
        started => started.map_err(|error| unreadable(url, &error)),
    }
}

/// What is selected of an RDB file.
#[derive(Default)]
struct Names {
    key_hashes: HashSet<u64>,
    /// The hash and the deadline of each expiring key that was imported before.
    deadlines: Vec<(u64, i64)>,
    libraries: BTreeSet<Bytes>,
}

/// Finds when the last element of a collection expires.
struct LastDeadline(Option<i64>);

impl LastDeadline {
    /// When the last field expires, in Unix milliseconds. `None` unless the value is a hash whose
    /// fields all have a TTL.
    fn of_all_fields(&self) -> Option<i64> {
        self.0.filter(|end_ms| *end_ms < i64::MAX)
    }
}

impl rdb::Visitor for LastDeadline {
    fn string(&mut self, _: Vec<u8>) -> Result<(), rdb::Error> {
        Ok(())
    }

    fn row(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), rdb::Error> {
        let end_ms = match (row_type, row) {
            (RowType::Hash, [_, _, end]) => integer(end),
            _ => None,
        };
        self.0 = self.0.max(Some(end_ms.unwrap_or(i64::MAX)));
        Ok(())
    }

    fn omit(&mut self, _: &str) {}

    fn refuse(&mut self, _: String) {}
}

impl Names {
    /// `now_ms` is the source's Unix time.
    fn read(
        mut file: &File,
        selected: u64,
        now_ms: i64,
        imported: &Keys,
    ) -> Result<Self, rdb::Error> {
        file.rewind().map_err(rdb::Error::Io)?;
        let mut file = rdb::file::File::open(BufReader::new(file))?;

        let mut names = Self::default();
        while let Some(record) = file.next_record()? {
            match record {
                Record::Key { database, name, end_ms } => {
                    let mut value = LastDeadline(None);
                    file.value(&mut value)?;

                    if database == selected && end_ms.is_none_or(|end_ms| end_ms > now_ms) {
                        names.key_hashes.insert(hash(&name));
                        let end_ms = end_ms.into_iter().chain(value.of_all_fields()).min();
                        if let Some(end_ms) = end_ms.filter(|_| imported.owns(&name)) {
                            names.deadlines.push((hash(&name), end_ms));
                        }
                    }
                }
                Record::Library(code) => {
                    names.libraries.extend(Library::name_in(&code).map(Bytes::copy_from_slice));
                }
                Record::Property(..) => {}
            }
        }
        Ok(names)
    }
}

impl Following<'_> {
    /// Replaces all that the import has written with the RDB file that precedes the stream.
    fn copy(
        &mut self,
        file: File,
        is_new_history: bool,
        interrupt: &Interrupt,
    ) -> Result<(), Failure> {
        let url = self.server.url;
        self.measure_clocks()?;
        // An outage during the copy prolongs TTLs too.
        self.notice_target_changes()?;

        let (database, ahead_ms) = (url.database.into(), self.clocks.source_ahead_ms);
        let selection = Selection { database: Some(database), clock: Clock::Source { ahead_ms } };
        let names =
            Names::read(&file, database, unix_ms() + ahead_ms, &self.keys).map_err(|error| {
                let why = format!("its RDB file is unusable: {error}. Import without --follow");
                unreadable(url, &io::Error::other(why))
            })?;

        let imported = self.keys.count();
        // Deleting comes first, because it makes room for the copy.
        let gone = self.keys.replace(names.key_hashes);
        let count = gone.len();
        if is_new_history {
            super::check_loss(count, imported)?;
        }
        if count > 0 {
            let keys = counted(count, "key", "keys");
            self.report.note(&format!("deleting {keys} that the source no longer has"));
        }

        self.target.delete(&gone)?;
        self.replace_libraries(names.libraries)?;
        self.translator.selected = (self.load)(&file, selection, interrupt)?;

        // The load skips a key that expires before its turn, which leaves its former value.
        let now_ms = unix_ms() + ahead_ms;
        let expired = names.deadlines.iter().filter(|(_, end_ms)| *end_ms <= now_ms);
        self.target.delete(&expired.map(|(key, _)| *key).collect())?;

        self.progress.position = self.stream.offset;
        Ok(())
    }

    /// Warns of each library that raftkv has and the source lacks. The import still succeeds,
    /// because all databases share the libraries and another application may own this one. An
    /// error in listing the libraries is ignored, so that a complete copy does not fail.
    fn warn_of_other_libraries(&self) {
        for name in self.target.libraries().unwrap_or_default() {
            if !self.libraries.contains(&name) {
                self.report.note_once(&format!(
                    "warning: library {} exists only in raftkv. If an abandoned import left it, \
                     remove it with FUNCTION DELETE",
                    name.escape_ascii()
                ));
            }
        }
    }

    /// Returns whether a clock has been set, or has drifted, since the last call.
    pub fn measure_clocks(&mut self) -> Result<bool, Failure> {
        let previous = self.clocks;
        let source = self
            .server
            .ask(|redis| ahead_ms(previous.source_ahead_ms, || clocks::of_source(redis)));
        self.clocks = Clocks {
            source_ahead_ms: source.map_err(|error| unreadable(self.server.url, &error))?,
            target_ahead_ms: ahead_ms(previous.target_ahead_ms, || self.target.clock())?,
        };
        self.translator.shift_ms = self.clocks.target_ahead_ms - self.clocks.source_ahead_ms;
        Ok(self.clocks != previous)
    }

    pub fn key(&self, name: &Bytes) -> Key {
        Key { database: self.target.database, name: name.clone() }
    }

    /// Mentions a problem that does not decide the result, because its keys are compared again.
    pub fn remark(&self, text: &str) {
        match self.remarks.replace(self.remarks.get() + 1) {
            ..MAX_REMARKS => self.report.note(text),
            MAX_REMARKS => self.report.note("further keys are copied again without a message"),
            _ => {}
        }
    }

    pub fn refresh(&mut self) -> Result<(), Stop> {
        self.server.refresh().map_err(|error| self.source_failed(&error))
    }

    pub fn source_failed(&self, error: &io::Error) -> Stop {
        if replication::is_position_lost(error) {
            return Stop::Lost(
                "the source has restarted, or its repl-backlog-size was exceeded".into(),
            );
        }
        unreadable(self.server.url, error).into()
    }
}

impl Source for Following<'_> {
    const UNIT: &'static str = "bytes";

    fn progress(&self) -> Progress {
        Progress { outages: self.server.reconnects() + self.stream.reconnects(), ..self.progress }
    }

    /// Offsets of two histories cannot be compared, so this waits until the stream has reconnected.
    fn head(&mut self) -> Result<u64, Stop> {
        self.settle_evictions();
        let began = Instant::now();
        loop {
            let head = self.server.head();
            let head = head.map_err(|error| self.source_failed(&error))?;

            // The stream can continue after a replica's restart, but reads may have seen the older
            // data of its RDB file.
            if self.server.info.primary().is_some() && self.server.run_id() != self.run_id {
                return Err(Stop::Lost("the source is a replica, and has restarted".into()));
            }

            if self.stream.is_current(self.server.info.history()) {
                return Ok(head);
            } else if began.elapsed() > MAX_OUTAGE {
                return Err(Stop::Lost(STALLED.into()));
            }
            self.step(POLL)?;
        }
    }

    fn step(&mut self, wait: Duration) -> Result<(), Stop> {
        self.apply_batch(wait)
    }

    fn copy_again(&mut self) -> Result<(), Stop> {
        self.refresh()?;
        let former = std::mem::replace(&mut self.run_id, self.server.run_id());
        let never = Interrupt::that_ends();
        let (file, stream) = download(self.server.url, &never, self.report)?;

        // The source may also have restarted during the download.
        self.refresh()?;
        let has_restarted = self.server.run_id() != former;
        // The application may have created keys of the same names since.
        if has_restarted && self.server.info.has_started_empty() && self.keys.count() > 0 {
            return Err(super::loss_at_source("has restarted, and reports no loaded data").into());
        }

        let is_new_history = has_restarted || !self.stream.is_current(self.server.info.history());
        self.stream = stream;
        Ok(self.copy(file, is_new_history, &never)?)
    }

    fn compare_some(&mut self) -> Result<Compared, Stop> {
        self.compare_before_switch()
    }

    fn keys_to_compare(&self) -> usize {
        self.keys.waiting_count()
    }

    fn compare_rest(&mut self, comparison: &mut Comparison) -> Result<(), Stop> {
        self.compare_at_switch(comparison)?;
        self.warn_of_other_libraries();
        Ok(())
    }

    fn doubt(&mut self) -> Result<Option<String>, Stop> {
        let is_current = role::confirm(&mut self.server, self.report);
        let is_current = is_current.map_err(|error| self.source_failed(&error))?;
        Ok((!is_current).then(|| "do not start the application on this copy".into()))
    }
}
