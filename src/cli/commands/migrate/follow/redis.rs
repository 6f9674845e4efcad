//! Follows one database of Redis as its replica.

use std::fs::File;
use std::io;
use std::time::Duration;

use bytes::Bytes;

use super::redis_commands::{Command, Translator};
use super::replication::{self, Stream};
use super::{Comparison, Followed, MAX_OUTAGE, POLL, Progress, Source, Until, redis_comparison};
use crate::cli::commands::migrate::redis::{Url, connect, unreadable};
use crate::cli::commands::migrate::redis_replies::Info;
use crate::cli::commands::migrate::sink::Report;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::{STRING_PART, is_about_keys};
use crate::cli::resp::Client;
use crate::client::{Clerk, Error, Kind, transaction};
use crate::kv::MAX_MESSAGE;
use crate::kv::redis::request::{Call, Job};
use crate::resp::Value;

pub use super::redis_commands::GRACE;

/// The limits of one request.
const BATCH_JOBS: usize = 2000;
const BATCH_BYTES: usize = 512 << 10;
/// A transaction with more bytes or commands is split.
const JOB_BYTES: usize = 2 * STRING_PART;
const JOB_COMMANDS: usize = 50_000;

/// A replica that has received the source's RDB file.
pub struct Replica<'a> {
    pub(super) url: &'a Url,
    pub clerk: Clerk,
    /// The target database.
    pub(super) database: u8,
    stream: Stream,
    translator: Translator,
    /// For questions to the source. It may close an idle connection.
    control: Option<Client>,
    progress: Progress,
}

/// Returns the RDB file too, which the caller loads with [`GRACE`].
pub fn start<'a>(
    url: &'a Url,
    (clerk, database): (&Clerk, u8),
    interrupt: &Interrupt,
    report: &Report,
) -> Result<(File, Replica<'a>), Failure> {
    let size = clerk.redis(vec![transaction(database, [vec!["dbsize".into()]])])?;
    let owns_target = size.into_iter().collect::<Result<Vec<_>, _>>()? == [[Value::Int(0)]];
    if !owns_target {
        report.note(&format!(
            "warning: database {database} is not empty. Keys that the source lacks stay, and count \
             as differences"
        ));
    }
    // Fails early if the user may not ask for the lag.
    head(&mut connect(url, MAX_OUTAGE).map_err(|it| unreadable(url, &it))?)
        .map_err(|it| unreadable(url, &it))?;
    report.note("waiting for the RDB file of the source");
    let (file, stream) =
        replication::start(url, interrupt).map_err(|error| match interrupt.is_set() {
            true => Failure::Interrupted,
            false => unreadable(url, &error),
        })?;
    let replica = Replica {
        url,
        clerk: super::patient(clerk)?,
        database,
        progress: Progress {
            position: stream.offset,
            ..Progress::default()
        },
        stream,
        translator: Translator {
            database: url.database.into(),
            selected: 0,
            owns_target,
        },
        control: None,
    };
    Ok((file, replica))
}

fn head(redis: &mut Client) -> io::Result<u64> {
    let offset = Info::read(redis)?.offset();
    offset.ok_or_else(|| {
        io::Error::other("it does not tell its offset. --follow needs the right to INFO")
    })
}

impl Replica<'_> {
    /// Sets the database that the RDB file names as selected. A source that is a replica itself
    /// does not select it again in its stream.
    pub fn select(&mut self, database: i64) {
        self.translator.selected = database;
    }

    pub fn follow(
        self,
        until: Until,
        interrupt: &Interrupt,
        report: &Report,
    ) -> Result<Followed, Failure> {
        super::run(&mut Following(self, report), until, interrupt, report)
    }

    /// Runs an exchange that is safe to repeat, on a new connection if the old one has failed.
    pub(super) fn ask<T>(
        &mut self,
        mut exchange: impl FnMut(&mut Client) -> io::Result<T>,
    ) -> Result<T, Failure> {
        let mut on = |mut redis| exchange(&mut redis).map(|result| (redis, result));
        let result = match self.control.take().map(&mut on) {
            Some(Ok(result)) => Ok(result),
            _ => connect(self.url, MAX_OUTAGE).and_then(on),
        };
        let (redis, result) = result.map_err(|error| unreadable(self.url, &error))?;
        self.control = Some(redis);
        Ok(result)
    }

    /// Reads one command, or all of a transaction.
    fn read_unit(&mut self) -> io::Result<Vec<Command>> {
        let (mut commands, mut is_open) = (Vec::new(), false);
        loop {
            let words = self.stream.command()?;
            let is = |name: &str| words[0].eq_ignore_ascii_case(name.as_bytes());
            if is("multi") || is("exec") {
                is_open = is("multi");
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
}

pub(super) struct Following<'a, 'b>(pub Replica<'a>, &'b Report);

/// A command's name and first argument.
fn describe(words: &[Bytes]) -> String {
    let shown = words
        .iter()
        .take(2)
        .map(|it| crate::resp::shown(it).escape_ascii().to_string());
    shown.collect::<Vec<_>>().join(" ")
}

impl Following<'_, '_> {
    /// Adds the commands as one transaction, or as several if they are too large.
    fn queue(&mut self, commands: Vec<Command>, jobs: &mut Vec<Job>) {
        let (
            Replica {
                progress, database, ..
            },
            mut calls,
            mut bytes,
        ) = (&mut self.0, Vec::new(), 0);
        for words in commands {
            let call = Call {
                database: *database,
                words,
            };
            let is = |name: &&str| call.words[0].eq_ignore_ascii_case(name.as_bytes());
            progress.changes += 1;
            progress.writes += u64::from(!["del", "unlink", "hdel"].iter().any(is));
            if call.flags().is_none() {
                self.1
                    .skip(&describe(&call.words), "the command is not supported");
                continue;
            } else if call.size() > MAX_MESSAGE {
                self.1
                    .skip(&describe(&call.words), "the command is too large");
                continue;
            }
            if !calls.is_empty() && (bytes + call.size() > JOB_BYTES || calls.len() == JOB_COMMANDS)
            {
                jobs.push(transaction(*database, std::mem::take(&mut calls)));
                bytes = 0;
            }
            bytes += call.size();
            calls.push(call.words);
        }
        jobs.extend((!calls.is_empty()).then(|| transaction(*database, calls)));
    }

    fn apply(&self, jobs: &[Job]) -> Result<(), Failure> {
        let results = match self.0.clerk.redis(jobs.to_vec()) {
            // Nothing of a refused request was applied, and a large job is sent alone.
            Err(error) if jobs.len() == 1 && error.kind() == Kind::Usage => vec![Err(error)],
            results => results.map_err(|error| self.failure(error))?,
        };
        for (job, result) in jobs.iter().zip(results) {
            match result {
                Ok(_) => {}
                Err(error) if is_about_keys(&error) || error.kind() == Kind::Usage => {
                    let what = match &job.calls().collect::<Vec<_>>()[..] {
                        [only] => describe(&only.words),
                        all => {
                            format!("a part of the transaction with {}", describe(&all[0].words))
                        }
                    };
                    self.1.skip(&what, &error.to_string());
                }
                Err(error) => return Err(self.failure(error)),
            }
        }
        Ok(())
    }

    fn failure(&self, error: Error) -> Failure {
        let done = "the copy is incomplete, and its keys expire an hour late".into();
        Failure::Partly { done, error }
    }
}

impl Source for Following<'_, '_> {
    const UNIT: &'static str = "bytes";

    fn progress(&self) -> Progress {
        self.0.progress
    }

    fn head(&mut self) -> Result<u64, Failure> {
        self.0.ask(head)
    }

    fn step(&mut self) -> Result<(), Failure> {
        let (url, start) = (self.0.url, self.0.stream.offset);
        let failed = |error| unreadable(url, &error);
        let (mut jobs, mut wait) = (Vec::new(), POLL);
        while jobs.len() < BATCH_JOBS
            && self.0.stream.offset - start < BATCH_BYTES as u64
            && self.0.stream.has_command(wait).map_err(failed)?
        {
            let commands = self.0.read_unit().map_err(failed)?;
            self.queue(commands, &mut jobs);
            wait = Duration::ZERO;
        }
        let is_small = |job: &Job| job.size() <= BATCH_BYTES;
        let batches = jobs.chunk_by(|one, next| is_small(one) && is_small(next));
        batches
            .into_iter()
            .try_for_each(|batch| self.apply(batch))?;
        self.0.progress.position = self.0.stream.offset;
        Ok(())
    }

    fn compare(&mut self, comparison: &mut Comparison) -> Result<(), Failure> {
        redis_comparison::run(self, comparison)
    }
}
