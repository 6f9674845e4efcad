//! `kvnode restore`: creates a node's data directory from a backup or a log archive.

use std::path::PathBuf;
use std::sync::Arc;

use super::args::{id, members};
use super::backups::later;
use super::exit::{Done, Exit, Failure, failed};
use super::lineages::Lineages;
use super::offline::{Described, has_no_log, is_one_backup};
use super::output::{note_root_owner, say};
use super::paths;
use super::stop_point::StopPoint;
use crate::kv::Kv;
use crate::machine::StateMachine;
use crate::raft::{Configuration, LoggedConfiguration, NodeId};
use crate::storage::overwriting::{self, Replaced, check_replace, replace};
use crate::storage::{Identity, ReadOnlyDisk, Source, check_restorable, origin_of};
use crate::storage::{SnapshotInfo, UnixMs};

#[derive(clap::Args)]
pub(super) struct RestoreArgs {
    /// A backup file; a pipe; - for standard input; or a --backup-dir, whose log archive is
    /// replayed to its end or to --before-time or --before-index.
    file: PathBuf,
    /// The node's settings file, which supplies --data, --id, --cluster and --cluster-name.
    #[arg(long, env = "RAFTKV_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's data directory. Without --replace, it must be empty or missing.
    #[arg(long, env = "RAFTKV_DATA", value_name = "DIR")]
    data: PathBuf,
    /// The id of the node, one of the --cluster list.
    #[arg(long, env = "RAFTKV_ID", value_parser = id)]
    id: NodeId,
    /// All nodes of the new cluster: ID=HOST:PORT,...; the same list as for running them.
    #[arg(long, env = "RAFTKV_MEMBERS", value_name = "ID=HOST:PORT,...")]
    cluster: Option<String>,
    /// Comes from the settings file, and is only refused.
    #[arg(long, hide = true, value_delimiter = ',')]
    join: Vec<String>,
    /// Comes from the settings file, and is searched for later writes.
    #[arg(long, env = "RAFTKV_BACKUP_DIR", hide = true)]
    backup_dir: Option<PathBuf>,
    /// The new cluster's name. One that differs from the old cluster's keeps the two apart.
    #[arg(long, env = "RAFTKV_CLUSTER_NAME", default_value = "raftkv", value_name = "NAME")]
    cluster_name: String,
    /// Verify the backup, and then move the stopped node's files to DIR/before-restore. A node
    /// that has run since it was restored from this backup is refused.
    #[arg(long)]
    replace: bool,
    /// Make the checks of --replace, and change nothing. The node may be running.
    #[arg(long, requires = "replace")]
    dry_run: bool,
    /// Restore the same backup again, which discards the writes since.
    #[arg(long, requires = "replace")]
    force: bool,
    #[command(flatten)]
    stop: StopPoint,
}

impl RestoreArgs {
    fn founders(&self) -> Result<Configuration, String> {
        paths::check_expanded("data", &self.data)?;
        let list = "cluster = \"ID=HOST:PORT,...\" with all nodes of the restored cluster";
        match (&self.cluster, &self.config) {
            (_, Some(file)) if !self.join.is_empty() => Err(format!(
                "{} has join, but a restored node founds a cluster. Replace that line by {list}",
                file.display()
            )),
            (Some(cluster), _) => Ok(Configuration::founding(members(cluster, self.id)?)),
            (None, _) => Err(format!("give --cluster, or --config with a file that sets {list}")),
        }
    }

    /// Says how old the backup is, and where later writes are.
    fn describe(&self, SnapshotInfo { meta, created_ms, .. }: &SnapshotInfo) {
        let (time, index) = (UnixMs(*created_ms), meta.last.index);
        say(&format!("backup     written at {time}, up to entry {index}\n"));
        for warning in later::after_backup(&self.file, meta, self.backup_dir.clone()) {
            eprintln!("kvnode: warning: {warning}");
        }
    }
}

pub(super) fn run(args: &RestoreArgs) -> Done {
    let RestoreArgs { file: from, data, id, cluster_name: name, stop, .. } = args;
    let founders = args.founders().map_err(Failure::usage)?;
    if !args.dry_run {
        overwriting::finish(data).map_err(failed)?;
    }
    let origin = || origin_of(Arc::new(ReadOnlyDisk::new(data)));

    let source = match Lineages::open(from) {
        Some(lineages) => {
            // The replay may take long. Only it shows whether this repeats an earlier restore.
            if !args.replace && !matches!(origin(), Ok(Some(_))) {
                check_restorable(data).map_err(failed)?;
            }
            let archived = lineages.choose(stop)?;
            let mut replayed = archived.replay(stop)?;
            say(&replayed.report);
            replayed.meta.configuration = LoggedConfiguration::founding(founders);
            let machine = replayed.base.identity.machine.clone();
            let state = replayed.state.snapshot();
            Source {
                identity: Identity { cluster: name.clone(), node: *id, machine },
                meta: replayed.meta,
                bytes: replayed.base.info.bytes,
                write_state: Box::new(move |out| Kv::write_snapshot(&state, out)),
            }
        }
        None if from.is_dir() => {
            let advice = "Name a backup file, or the --backup-dir of a node. From a data \
                          directory, make a file with kvnode backup";
            let message = format!("{} has no scheduled backups. {advice}", from.display());
            return Err(Failure::usage(message));
        }
        None if stop.is_given() && is_one_backup(from)? => return Err(has_no_log(from)),
        None => {
            let (source, backup) = Source::open(from, name, *id, founders).map_err(failed)?;
            args.describe(&backup);
            source
        }
    };

    let node = format!("{}: node {id} of cluster {name:?}", data.display());
    if args.dry_run {
        check_replace(data, source, args.force).map_err(failed)?;
        say(&format!("{node} can be restored from this backup\n"));
        return Ok(Exit::Stopped);
    }

    let restored = if args.replace {
        replace(data, source, args.force)
    } else {
        overwriting::fill(data, source)
    };
    match restored.map_err(failed)? {
        Replaced::Already => say(&format!("{node} is already restored from this backup\n")),
        Replaced::Done(info, aside) => {
            say(&format!("{node}, from the {}\n", Described(&info)));
            if let Some(aside) = aside {
                say(&format!("the old files are in {}\n", aside.display()));
            }
        }
    }
    if let Some(origin) = origin().map_err(failed)? {
        say(&format!("origin {:08x}: it must be the same on every node\n", origin.checksum));
    }
    note_root_owner(data);
    Ok(Exit::Stopped)
}
