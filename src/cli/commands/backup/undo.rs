//! `kvcli undo`: brings back the keys of a range deletion or a flush.
//!
//! It restores a key only if nobody has written it since, it never merges, and it first saves what
//! its own writes could push out of the log. It keeps its file, and exits with 1, unless every key
//! is back or has expired.

mod gather;
mod list;
mod survey;
mod walk;
mod watch;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::args::{RestoreArgs, UndoArgs};
use super::restore::{Restore, Restored};
use super::saved_keys::{self, Deleted, SavedKeys};
use crate::cli::confirm;
use crate::cli::error::{Failure, tell, warn};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Guard;
use crate::cli::output::Forms;
use crate::client::Clerk;
use crate::machine::StateMachine;
use crate::raft::{Configuration, Index};
use crate::storage::{Identity, UnixMs};
use gather::Gathered;
pub(crate) use list::list;
use watch::Watch;

const EXAMINED_TOGETHER: usize = 500;

/// The answer to `undo ID`.
#[derive(Debug)]
pub struct Undone {
    restored: Restored,
    is_dry_run: bool,
}

impl Undone {
    /// The keys that were written since the deletion, and do not have their old values.
    fn written(&self) -> u64 {
        self.restored.skipped.differing + self.restored.skipped.missing
    }

    fn name_written(&self) {
        self.restored.skipped.warn("were written since the deletion");
    }
}

impl Forms for Undone {
    fn is_no(&self) -> bool {
        !self.is_dry_run && self.restored.leased + self.written() > 0
    }

    fn raw(&self) -> Vec<String> {
        let (counts, equal) = (self.restored.raw().concat(), self.restored.skipped.equal);
        vec![format!("{counts} equal={equal} written={}", self.written())]
    }

    fn json(&self) -> Value {
        let mut fields = self.restored.json();
        fields["equal"] = json!(self.restored.skipped.equal);
        fields["written"] = json!(self.written());
        fields
    }

    fn table(&self) -> String {
        let equal = self.restored.skipped.equal;
        self.restored
            .table_with(&[(equal, "had equal values"), (self.written(), "had later writes")])
    }
}

fn shown(time: Option<UnixMs>) -> String {
    time.map_or("unknown".into(), |time| time.to_string())
}

fn note(text: &str) {
    tell(&format!("kvcli: note: {text}"));
}

/// Restores the keys of a deletion, in one database or in all. `may_ask` is set if standard input
/// is a terminal.
pub(crate) fn run(
    clerk: &Clerk,
    id: Index,
    database: Option<u8>,
    args: &UndoArgs,
    may_ask: bool,
    interrupt: &Interrupt,
) -> Result<Undone, Failure> {
    if !(may_ask || args.is_confirmed || args.is_dry_run) {
        return Err(Failure::Input(
            "undo asks before it writes: in a script, add --yes or --dry-run".into(),
        ));
    }
    Undo::new(clerk, id, database, args, saved_keys::directories(), interrupt)?.run()
}

struct Undo<'a> {
    clerk: &'a Clerk,
    id: Index,
    database: Option<u8>,
    args: &'a UndoArgs,
    options: RestoreArgs,
    directories: [PathBuf; 2],
    members: Configuration,
    interrupt: &'a Interrupt,
}

impl<'a> Undo<'a> {
    fn new(
        clerk: &'a Clerk,
        id: Index,
        database: Option<u8>,
        args: &'a UndoArgs,
        directories: [PathBuf; 2],
        interrupt: &'a Interrupt,
    ) -> Result<Self, Failure> {
        let options = RestoreArgs {
            is_missing_only: true,
            includes_leased: args.includes_leased,
            // The question shows the answer of a dry run.
            is_dry_run: args.is_dry_run || !args.is_confirmed,
            ..RestoreArgs::default()
        };
        let members = clerk.members()?.configuration.configuration;
        Ok(Self { clerk, id, database, args, options, directories, members, interrupt })
    }

    fn run(&self) -> Result<Undone, Failure> {
        let Gathered { identity, mut own, ranges, has_gap, others } = self.gather()?;
        let mut watch = Watch::since(&own.known, self.clerk, self.interrupt);
        if has_gap {
            self.examine_all(&mut own, &mut watch)?;
        }

        let restore = self.restore(&own)?;
        let plan = self.plan(&restore)?;
        if self.args.is_dry_run {
            plan.name_written();
            return Ok(plan);
        }
        if !self.args.is_confirmed {
            self.ask(&own, &ranges, &plan)?;
        }

        // These come first: a repetition that finds the file of one database reads no other.
        self.save_others(&identity, others)?;
        let saved = self.file(self.id, self.database);
        let file = self.save(&saved, &identity, &own)?;
        note(&format!(
            "the keys are saved in {}. If this is interrupted, repeat it in the same directory",
            file.display()
        ));

        let undone = Self::answer(restore.finish(&plan.restored, &mut watch)?, false);
        undone.name_written();
        if undone.is_no() {
            // Otherwise a repetition without the log could revive what has ended after this undo.
            let mut tried = Vec::new();
            restore.select(None, |key, _, _| {
                tried.push(key.hash());
                Ok(())
            })?;
            if !tried.is_empty() {
                own.written.extend(tried);
                self.save(&saved, &identity, &own)?;
            }
            note(&format!(
                "{} is kept, because it has the old values of the skipped keys. Read them with \
                 kvcli --backup FILE show KEY, and then delete it",
                file.display()
            ));
        } else if let Err(error) = fs::remove_file(file) {
            note(&format!(
                "{} is no longer needed, but cannot be deleted: {error}",
                file.display()
            ));
        }
        Ok(undone)
    }

    fn file(&self, id: Index, database: Option<u8>) -> SavedKeys {
        SavedKeys::of(&self.directories, self.members.lineage(), id, database)
    }

    fn restore<'b>(&'b self, deleted: &'b Deleted) -> Result<Restore<'b>, Failure> {
        let Deleted { keys, written, .. } = deleted;
        let revision = self.id.saturating_sub(1) + keys.index_offset();
        let mut restore = Restore::new(self.clerk, keys, revision, &self.options, self.interrupt)?;
        restore.written = Some(written);
        Ok(restore)
    }

    /// Asks the cluster for the writes that the log lacks, so that the plan has them.
    fn examine_all(&self, own: &mut Deleted, watch: &mut Watch) -> Result<(), Failure> {
        let mut batch = Vec::new();
        self.restore(own)?.for_each(None, |key, _, _| {
            batch.extend((!own.written.contains(&key.hash())).then_some(key));
            if batch.len() == EXAMINED_TOGETHER {
                watch.examine(&std::mem::take(&mut batch))?;
            }
            Ok(())
        })?;
        watch.examine(&batch)?;
        own.written.extend(watch.written.drain());
        Ok(())
    }

    fn plan(&self, restore: &Restore) -> Result<Undone, Failure> {
        let mut plan = restore.check(&[], false)?;
        if plan.leased > 0 && !self.args.includes_leased {
            note("--leased also restores the keys whose lease still exists");
        }
        if self.options.is_dry_run && plan.written > 0 {
            plan.skipped = restore.compare(|_| false)?;
        }
        // The check has found these, which were created after the replay.
        plan.skipped.differing += plan.existing.unwrap_or(0);
        Ok(Self::answer(plan, true))
    }

    fn answer(mut restored: Restored, is_dry_run: bool) -> Undone {
        restored.existing = Some(restored.skipped.equal + restored.skipped.differing);
        Undone { restored, is_dry_run }
    }

    fn ask(&self, own: &Deleted, ranges: &[String], plan: &Undone) -> Result<(), Failure> {
        let question = format!(
            "Deleted at {}{}.\n{}.\nDeleting a missing key is no write, so a key also comes back \
             if a client has only deleted it since, as in a logout.\nRestore the keys",
            shown(own.keys.unix_ms().map(UnixMs)),
            String::from_iter(ranges.iter().map(|range| format!(", {range}"))),
            plan.table()
        );
        confirm::ask_to(&question, "restored", &self.clerk.servers(), self.interrupt)
    }

    /// Fails only if there is no file afterwards. An older one lacks only the latest writes.
    fn save<'f>(
        &self,
        file: &'f SavedKeys,
        identity: &Identity,
        deleted: &Deleted,
    ) -> Result<&'f Path, Failure> {
        file.write(identity, &self.members, deleted).or_else(|why| {
            let older = file.find().ok_or_else(|| {
                Failure::Input(format!(
                    "nothing was restored, because the deleted keys cannot be saved first: {why}. \
                     Repeat this in a directory with room for them, or set TMPDIR to one"
                ))
            })?;
            warn(&format!("{} cannot be brought up to date: {why}", older.display()));
            Ok(older)
        })
    }

    fn save_others(
        &self,
        identity: &Identity,
        others: Vec<(Index, Deleted)>,
    ) -> Result<(), Failure> {
        for (id, deleted) in others {
            let saved = self.file(id, None);
            let is_new = saved.find().is_none();
            let file = self.save(&saved, identity, &deleted)?.display();
            if is_new {
                note(&format!(
                    "the log may lose deletion {id}, so its keys are saved in {file}. Run kvcli \
                     undo {id} in the same directory, or delete that file"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
