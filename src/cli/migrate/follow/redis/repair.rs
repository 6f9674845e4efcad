//! Copies single keys of Redis again, after a command has had another effect in raftkv.
//!
//! A key may be read ahead of the stream, which then repeats a command. That command makes the key
//! unverified again, so the next comparison corrects it.

use std::time::Instant;

use bytes::Bytes;

use super::Following;
use super::target::command;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::{Key, Loader};
use crate::cli::migrate::follow::Stop;
use crate::cli::migrate::redis::copy_keys;
use crate::cli::migrate::sink::{Report, Sink};
use crate::client::Error;

impl Following<'_> {
    /// Copies each of `keys` from the source again, or deletes its copy if the source lacks it.
    /// Every key is queued for another comparison, so a failed repair cannot count as equal.
    pub(super) fn repair(&mut self, keys: Vec<Bytes>) -> Result<(), Stop> {
        for key in &keys {
            self.keys.enqueue(key, Instant::now());
        }

        let (present, gone): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| self.keys.owns(key));
        self.target.run(gone.iter().map(|key| vec![command("del", key)]))?;
        if present.is_empty() {
            return Ok(());
        }

        let clerk = self.target.clerk;
        let never = Interrupt::that_ends();
        let quiet = Report::quiet();
        quiet.bar.finish_and_clear();
        let mut refusals = Vec::new();
        let mut on_refusal = |key: Key, error: Error, _| {
            refusals.push(format!("key {key} cannot be copied: {error}"));
            Ok(())
        };

        let mut sink = Sink {
            clerk,
            report: &quiet,
            interrupt: &never,
            prefix: b"",
            leased_ttl: None,
            database: None,
            origins: None,
            loader: Some(Loader::new(clerk, &never, "copied again", &mut on_refusal)),
            forecast: None,
            max_collection_bytes: 0,
            accepted: 0,
            open: None,
            time_ms: None,
        };

        copy_keys(&mut self.server, self.target.database, &present, &mut sink)?;
        sink.loader.as_mut().map_or(Ok(()), Loader::flush)?;
        drop(sink);
        refusals.iter().for_each(|text| self.remark(text));
        Ok(())
    }
}
