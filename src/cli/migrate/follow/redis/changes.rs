//! Applies the commands of Redis's stream, and records which keys they change.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};
use std::{io, mem};

use bytes::Bytes;

use super::Following;
use super::commands::{ARRIVED, Command};
use super::keys::Meanwhile;
use super::target::{BATCH_BYTES, BATCH_JOBS, command, integers, with_fields};
use super::verdict::{MAX_FIELDS, NO_TTL};
use crate::cli::loader::{STRING_PART, is_refusal};
use crate::cli::migrate::follow::Stop;
use crate::cli::migrate::libraries;
use crate::client::{Error, Kind, transaction};
use crate::kv::MAX_MESSAGE;
use crate::kv::redis::request::{Call, EncodedCall, Job};
use crate::kv::redis::state::libraries::Library;
use crate::kv::redis::table::{self, DERIVE};
use crate::resp::Value;

/// A transaction with more bytes or commands is split.
const JOB_BYTES: usize = 2 * STRING_PART;
const JOB_COMMANDS: usize = 50_000;
/// Commands that raftkv lacks, and that change only the key in their first argument.
const COPIED_INSTEAD: &[&str] = &[ARRIVED, "xackdel", "xdelex", "xnack"];

fn is_any(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// A command's name and first argument.
fn describe(words: &[Bytes]) -> String {
    let shown =
        words.iter().take(2).map(|word| crate::resp::shown(word).escape_ascii().to_string());
    shown.collect::<Vec<_>>().join(" ")
}

/// The keys that a command may change.
fn written_keys(words: &[Bytes]) -> Vec<&Bytes> {
    if is_any(&words[0], &["sort", "georadius", "georadiusbymember"]) {
        let options = words.windows(2).skip(2);
        let stores = options.filter(|pair| is_any(&pair[0], &["store", "storedist"]));
        return stores.map(|pair| &pair[1]).collect();
    }

    match table::spec(&words[0]) {
        Some(spec) if spec.is(DERIVE) && spec.name != "copy" => spec.keys(words).take(1).collect(),
        Some(spec) => spec.keys(words).collect(),
        None if is_any(&words[0], COPIED_INSTEAD) => words.iter().skip(1).take(1).collect(),
        None => Vec::new(),
    }
}

/// A command that cannot be repeated, because it would also affect what others keep in raftkv.
#[derive(Clone, Copy)]
enum Reset {
    FlushKeys,
    FlushLibraries,
    Swap,
}

impl Reset {
    fn of(words: &[Bytes]) -> Option<Self> {
        match words {
            [name, ..] if is_any(name, &["flushdb"]) => Some(Self::FlushKeys),
            [name, ..] if is_any(name, &["swapdb"]) => Some(Self::Swap),
            [name, action, ..] if is_any(name, &["function"]) && is_any(action, &["flush"]) => {
                Some(Self::FlushLibraries)
            }
            _ => None,
        }
    }
}

impl Following<'_> {
    pub(super) fn apply_batch(&mut self, wait: Duration) -> Result<(), Stop> {
        self.settle_evictions();
        let units = self.read_batch(wait);

        let mut jobs = Vec::new();
        for unit in units.map_err(|error| self.source_failed(&error))? {
            let mut commands = Vec::new();
            for words in unit {
                self.progress.changes += 1;
                let reset = Reset::of(&words);
                if reset.is_some() || words[0] == "loadlibrary" {
                    // The earlier commands must take effect first.
                    self.queue(mem::take(&mut commands), &mut jobs);
                    self.apply(&mem::take(&mut jobs))?;
                    self.progress.writes += 1;
                    match reset {
                        Some(reset) => self.reset(reset)?,
                        None => self.load_library(&words)?,
                    }
                } else {
                    self.record(words, &mut commands);
                }
            }
            self.queue(commands, &mut jobs);
        }

        self.apply(&jobs)?;
        self.progress.position = self.stream.offset;
        Ok(())
    }

    fn reset(&mut self, reset: Reset) -> Result<(), Stop> {
        match reset {
            Reset::FlushKeys => Ok(self.target.delete(&self.keys.replace(HashSet::new()))?),
            Reset::FlushLibraries => Ok(self.replace_libraries(BTreeSet::new())?),
            Reset::Swap => Err(Stop::Lost("SWAPDB has replaced the source's keys".into())),
        }
    }

    /// A load is sent alone, because its retry must precede later changes of the library.
    fn load_library(&mut self, words: &[Bytes]) -> Result<(), Error> {
        match libraries::load(self.target.clerk, words.to_vec()) {
            Ok(()) => {
                let name = Library::name_in(&words[1]);
                self.libraries.extend(name.map(Bytes::copy_from_slice));
            }
            Err(error) if is_refusal(&error) => {
                self.report.skip(&describe(words), &error.to_string());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Deletes the imported libraries that are not among these.
    pub(super) fn replace_libraries(&mut self, names: BTreeSet<Bytes>) -> Result<(), Error> {
        let former = mem::replace(&mut self.libraries, names);
        let gone = former.difference(&self.libraries);
        for result in self.target.run(gone.map(|name| vec![command("deletelibrary", name)]))? {
            // The import of another database or shard may have deleted it first.
            if let Err(error) = result
                && !is_refusal(&error)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    fn read_batch(&mut self, mut wait: Duration) -> io::Result<Vec<Vec<Command>>> {
        let end_offset = self.stream.offset + BATCH_BYTES as u64;
        let mut units = Vec::new();
        while units.len() < BATCH_JOBS
            && self.stream.offset < end_offset
            && self.stream.has_command(wait)?
        {
            units.push(self.read_unit()?);
            wait = Duration::ZERO;
        }
        Ok(units)
    }

    /// Reads one command, or all of a transaction.
    fn read_unit(&mut self) -> io::Result<Vec<Command>> {
        let mut commands = Vec::new();
        let mut is_open = false;
        loop {
            let words = self.stream.command()?;
            if is_any(&words[0], &["multi", "exec"]) {
                is_open = is_any(&words[0], &["multi"]);
            } else {
                let translated = self.translator.translate(words);
                commands.extend(
                    translated.map_err(|why| io::Error::other(format!("{why}. Import again")))?,
                );
            }
            if !is_open {
                return Ok(commands);
            }
        }
    }

    /// Records a command's effect on the keys, and adds what is sent for it to `commands`.
    ///
    /// Redis replicates an expiry as a deletion. So a read of the TTL precedes each deletion that
    /// may be one, unless the key is unverified and its TTL proves nothing.
    fn record(&mut self, mut words: Command, commands: &mut Vec<Command>) {
        if is_any(&words[0], &["del", "unlink"]) {
            let keys = words.split_off(1);
            self.progress.writes += u64::from(keys.len() > 1);
            for key in &keys {
                if self.keys.owns(key) {
                    if keys.len() == 1 && !self.keys.is_unverified(key) {
                        commands.push(command("pttl", key));
                    }
                    words.push(key.clone());
                }
                self.keys.deleted(key);
            }
            if words.len() == 1 {
                return;
            }
        } else if is_any(&words[0], &["hdel"]) && words.len() > 2 {
            if !self.keys.is_unverified(&words[1]) {
                let fields = words[2..].iter().take(MAX_FIELDS).cloned();
                commands.push(with_fields(command("hpttl", &words[1]), fields));
            }
            self.keys.note(&words[1], Meanwhile::Deleted);
            self.keys.enqueue(&words[1], Instant::now());
        } else {
            self.progress.writes += 1;
            self.mark_written(&words);
            if let [name, library] = &words[..]
                && name == "deletelibrary"
            {
                self.libraries.remove(library);
            }
        }

        commands.push(words);
    }

    /// Returns whether the command has keys.
    fn mark_written(&mut self, words: &[Bytes]) -> bool {
        let keys = written_keys(words);
        for key in &keys {
            self.keys.written(key, Instant::now());
        }
        !keys.is_empty()
    }

    /// Leaves the keys of a command that raftkv has not run to the comparison, which copies them.
    fn leave_out(&mut self, words: &[Bytes], why: &str) {
        if !self.mark_written(words) {
            self.report.skip(&describe(words), why);
            // The first argument of an unknown command is usually its key.
            if let (None, Some(key)) = (table::spec(&words[0]), words.get(1)) {
                self.keys.enqueue(key, Instant::now());
            }
        }
    }

    /// Adds the commands as one transaction, or as several if they are too large.
    fn queue(&mut self, commands: Vec<Command>, jobs: &mut Vec<Job>) {
        let database = self.target.database;
        let mut calls = Vec::new();
        let mut bytes = 0;
        for words in commands {
            let call = Call { database, words };
            if call.flags().is_none() {
                self.leave_out(&call.words, "the command is not supported");
                continue;
            } else if call.size() > MAX_MESSAGE {
                self.leave_out(&call.words, "the command is too large");
                continue;
            }

            if !calls.is_empty() && (bytes + call.size() > JOB_BYTES || calls.len() == JOB_COMMANDS)
            {
                jobs.push(transaction(database, mem::take(&mut calls)));
                bytes = 0;
            }
            bytes += call.size();
            calls.push(call.words);
        }

        jobs.extend((!calls.is_empty()).then(|| transaction(database, calls)));
    }

    fn apply(&mut self, jobs: &[Job]) -> Result<(), Stop> {
        let mut deletions = 0;
        let is_small = |job: &Job| job.size() <= BATCH_BYTES;
        for batch in jobs.chunk_by(|one, next| is_small(one) && is_small(next)) {
            let results = match self.target.clerk.redis(batch.to_vec()) {
                // Nothing of a refused request was applied, and a large job is sent alone.
                Err(error) if batch.len() == 1 && error.kind() == Kind::Usage => vec![Err(error)],
                results => results?,
            };
            // raftkv lists only its recent changes.
            self.notice_target_changes()?;

            for (job, result) in batch.iter().zip(results) {
                match result {
                    Ok(replies) => deletions += self.lasting_deletions(job, &replies),
                    Err(error) if is_refusal(&error) => {
                        self.refused(job, &error);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }

        // Redis replicates an eviction as a deletion too, and the import's own reads can cause one.
        if deletions > 0 && self.server.info.number("maxmemory") > Some(0) {
            self.refresh()?;
        }
        let counted = self.server.info.number("evicted_keys").unwrap_or(0);
        let evictions = deletions.min(counted.saturating_sub(self.evictions));
        self.evictions += evictions;
        self.progress.writes += deletions - evictions;
        Ok(())
    }

    /// Discards the unmatched evictions once the stream has reached the offset of the last `INFO`.
    /// Otherwise an eviction in another database would hide a later deletion by a client.
    pub(super) fn settle_evictions(&mut self) {
        if self.server.info.offset() <= Some(self.progress.position) {
            self.evictions = self.server.info.number("evicted_keys").unwrap_or(0);
        }
    }

    /// Counts the deletions of what was not about to expire.
    fn lasting_deletions(&self, job: &Job, replies: &[Value]) -> u64 {
        let margin_ms = self.comparison.expiry_margin_ms();
        let is_lasting = |ttl_ms: i64| ttl_ms == NO_TTL || ttl_ms > margin_ms;
        let ttls = job
            .calls()
            .zip(replies)
            .filter(|(call, _)| is_any(call.words()[0], &["pttl", "hpttl"]));
        ttls.filter(|(_, reply)| integers(reply).into_iter().any(is_lasting)).count() as u64
    }

    fn refused(&mut self, job: &Job, error: &Error) {
        let why = error.to_string();
        let owned =
            |call: &EncodedCall| call.words().into_iter().map(Bytes::copy_from_slice).collect();
        let commands: Vec<Command> = job.calls().map(owned).collect();
        let what = match &commands[..] {
            // The import of another database or shard has deleted it first.
            [only] if only[0] == "deletelibrary" => return,
            [only] => describe(only),
            all => format!("a part of the transaction with {}", describe(&all[0])),
        };
        self.remark(&format!("raftkv refused {what}: {why}"));
        commands.iter().for_each(|words| self.leave_out(words, &why));
    }
}
