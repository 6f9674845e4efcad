//! `kvnode recover`: forces a one-node cluster from a surviving node's data directory.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use super::backups::later;
use super::entries::Log;
use super::exit::{Done, Exit, Failure, failed, of_offline};
use super::output::{note_root_owner, say, warn_of_quarantine};
use super::rejoin;
use super::stop_point::{StopPoint, describe_cut};
use super::tls::TlsArgs;
use crate::kv::Kv;
use crate::machine::StateMachine;
use crate::node::offline::{self, Options};
use crate::node::parse_members;
use crate::raft::{LoggedConfiguration, Member, NodeId};
use crate::storage::{
    Recovery, StorageError, Survivor, archive, finish_recovery, interrupted_recovery,
};

#[derive(clap::Args)]
pub(super) struct RecoverArgs {
    /// The data directories of the surviving nodes. The one whose last entry has the highest term,
    /// then the highest index, is recovered; the others are only read.
    #[arg(value_name = "DIR", required = true)]
    data: Vec<PathBuf>,
    /// The node's settings file, which supplies DIR and the credentials for asking the others.
    #[arg(long, env = "RAFTKV_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's new advertised address, if it changes.
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    /// Do not ask for confirmation: members that do not answer count as lost.
    #[arg(long)]
    yes: bool,
    /// Check neither the other members nor the log archive, as for a rehearsal on a copy of the directory.
    #[arg(long)]
    force: bool,
    /// On each other node, instead: move its files to DIR/before-recover, so that it can be added
    /// to the recovered node at this address. A directory of that node's cluster is left as it is.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["before_index", "before_time"])]
    rejoin: Option<String>,
    #[command(flatten)]
    stop: StopPoint,
    /// This and the next two come from the settings, for --rejoin.
    #[arg(long, env = "RAFTKV_CLUSTER_NAME", default_value = "raftkv", hide = true)]
    cluster_name: String,
    #[arg(long, env = "RAFTKV_MEMBERS", hide = true)]
    cluster: Option<String>,
    #[arg(long, env = "RAFTKV_LISTEN", hide = true)]
    listen: Option<String>,
    /// Override the addresses at which the other members are asked.
    #[arg(long, env = "RAFTKV_REACH", value_name = "ID=HOST:PORT,...")]
    reach: Option<String>,
    #[command(flatten, next_help_heading = "The node's credentials")]
    tls: TlsArgs,
}

pub(super) fn run(args: RecoverArgs) -> Done {
    let RecoverArgs { data: dirs, address, yes, force, stop, reach, tls, .. } = args;
    let options = |cluster: &str| {
        let mut options =
            Options { is_forced: force, address: address.clone(), ..Options::default() };
        if let Some(list) = reach {
            options.reach =
                parse_members(&list).map_err(|why| Failure::usage(format!("--reach: {why}")))?;
        }
        if tls.has_secret() {
            options.tls = tls.credentials(cluster).map_err(Failure::usage)?;
        }
        Ok(options)
    };
    match (&args.rejoin, &dirs[..]) {
        (Some(recovered), [dir]) => {
            let founders = args.cluster.and_then(|list| parse_members(&list).ok());
            let founders = founders.into_iter().flat_map(BTreeMap::into_values);
            let configured = Vec::from_iter(args.listen.into_iter().chain(founders));
            return rejoin::run(dir, recovered, &args.cluster_name, &configured, options);
        }
        (Some(_), _) => return Err(Failure::usage("--rejoin takes one directory")),
        (None, _) => {}
    }

    for dir in &dirs {
        if finish(dir, || yes || is_confirmed())? {
            return Ok(Exit::Stopped);
        }
    }

    let (dir, mut survivor) = choose(&dirs)?;
    let id = survivor.identity().node;
    let options = options(&survivor.identity().cluster)?;
    let address = offline::address_of(&survivor, address.as_deref()).map_err(of_offline)?;
    let stop = stop
        .index(&Log::Node(dir, &survivor))
        .map_err(|failure| with_archive_hint(dir, failure))?;
    if survivor.is_recovered(&address, stop) {
        let dir = dir.display();
        say(&format!("{dir}: node {id} is already recovered, so nothing was changed\n"));
        return Ok(Exit::Stopped);
    }

    let survey = offline::survey(&survivor, &Options { before_index: stop, ..options });
    say(&survey.to_string());
    offline::check_members(&survey).map_err(of_offline)?;
    if let Some(logged) = survivor.members().filter(|_| !force && stop.is_none())
        && let Some(why) = later::after_log(dir, &logged.configuration, survivor.last())
    {
        return Err(Failure::new(Exit::Failed, format!("nothing was changed: {why}")));
    }

    let last_index = survivor.last().index;
    if let Some(index) = stop {
        survivor
            .stop_before(index)
            .map_err(failed)
            .map_err(|failure| with_archive_hint(dir, failure))?;
    }

    let store = Kv::of_identity(&survivor.identity().machine);
    let state =
        store.map(|empty| offline::replay(&survivor, empty).map(|done| done.state.snapshot()));
    let state = state.transpose().map_err(of_offline)?;

    say(&describe(dir, &survivor, &address, last_index));
    if let Some(index) = stop {
        say(&describe_cut(&Log::Node(dir, &survivor), index, last_index));
    }
    if !yes && !is_confirmed() {
        return Err(not_confirmed());
    }

    let done = match &state {
        Some(state) => survivor.recover(&address, |out| Kv::write_snapshot(state, out)),
        None => survivor.recover_unexecuted(&address),
    };
    let Recovery { aside, dir: new } = done.map_err(failed)?;

    say(&format!(
        "{}: node {id} alone, directory {new:032x}, with the state up to entry {}\nthe old files \
         are in {}\n",
        dir.display(),
        survivor.last().index,
        aside.display(),
    ));
    say(&next_steps(&survivor, &address));
    note_root_owner(dir);
    Ok(Exit::Stopped)
}

/// How to bring the other members back.
fn next_steps(survivor: &Survivor, address: &str) -> String {
    let members = survivor.members();
    let others = members.iter().flat_map(|logged| logged.configuration.contacts());
    let additions = others.filter(|member| member.id != survivor.identity().node).map(|member| {
        let learner = if member.is_to_vote() { "" } else { " --learner" };
        format!(
            "  kvcli --cluster {address} member add {}={}{learner}\n",
            member.id, member.address
        )
    });
    let additions = String::from_iter(additions);
    if additions.is_empty() {
        return "next: start this node\n".into();
    }
    // Several empty nodes that run at once may found a cluster of their own.
    format!(
        "next: start this node. Then, for one other node at a time: set aside any files that it \
         has with kvnode recover --rejoin {address}, start it, and add it:\n{additions}"
    )
}

fn with_archive_hint(dir: &Path, Failure { exit, mut message }: Failure) -> Failure {
    if let Some(archive) = archive::location(dir) {
        let archive = archive.display();
        message +=
            &format!(". For an earlier point, use the log archive: kvnode restore {archive}");
    }
    Failure::new(exit, message)
}

/// Reads all directories and returns the most up-to-date one. An unusable directory is an error and
/// is not skipped, because it may hold writes that the others lack.
fn choose(named: &[PathBuf]) -> Result<(&Path, Survivor), Failure> {
    let mut dirs = Vec::<&Path>::new();
    let mut survivors = Vec::new();
    for dir in named {
        // A directory that is named twice would wait for its own lock.
        let real = dir.canonicalize().ok();
        if dirs.iter().any(|seen| seen.canonicalize().ok() == real) {
            continue;
        }
        let survivor = Survivor::find(dir).map_err(refused)?;
        warn_of_quarantine(dir, survivor.quarantined());
        dirs.push(dir);
        survivors.push(survivor);
    }

    let best = Survivor::choose(&survivors).map_err(failed)?;
    if survivors.len() > 1 {
        for (dir, survivor) in dirs.iter().zip(&survivors) {
            let dir = dir.display();
            let node = survivor.identity().node;
            let last = survivor.last();
            say(&format!(
                "survivor   {dir}: node {node}, last entry term {}, index {}\n",
                last.term, last.index
            ));
        }
        say(&format!("chosen     {}\n", dirs[best].display()));
    }
    Ok((dirs[best], survivors.swap_remove(best)))
}

/// Finishes an interrupted recovery, and returns whether there was one. Asks for confirmation
/// again, because the node may have run on its old directory since.
fn finish(dir: &Path, confirm: impl FnOnce() -> bool) -> Result<bool, Failure> {
    if let Some(complete) = interrupted_recovery(dir).map_err(failed)? {
        describe_interrupted(dir, &complete)?;
        if !confirm() {
            return Err(not_confirmed());
        }
    }
    // A recovery inside the directory needs no second answer: any start would have finished it.
    let finished = finish_recovery(dir).map_err(failed)?;
    if finished {
        let dir = dir.display();
        say(&format!("{dir}: finished a recovery that was interrupted\n"));
    }
    Ok(finished)
}

fn describe_interrupted(dir: &Path, complete: &Path) -> Result<(), Failure> {
    let last = Survivor::find(complete).map_err(failed)?.last();
    say(&format!(
        "a recovery was interrupted before {} was renamed to {}. It forces a one-node cluster \
         with the state up to entry {} of term {}. If the node has run since then, do not \
         continue: its later writes are not included\n",
        complete.display(),
        dir.display(),
        last.index,
        last.term
    ));
    Ok(())
}

fn not_confirmed() -> Failure {
    let message = "not confirmed, so nothing has been changed";
    Failure::new(Exit::Failed, message)
}

/// Adds advice for a damaged directory, which cannot be recovered: what it lacks is unknown.
fn refused(error: StorageError) -> Failure {
    let damaged = matches!(error, StorageError::Damaged { .. });
    let Failure { exit, message } = failed(error);
    if damaged {
        let advice = "To recover, choose another survivor's directory. If there is none, save \
                what is readable (kvnode backup) and create a new cluster from it (kvnode \
                restore)";
        Failure::new(exit, format!("{message}. {advice}"))
    } else {
        Failure::new(exit, message)
    }
}

/// The plan that the operator has to confirm. `end` is the last index in the directory.
fn describe(dir: &Path, survivor: &Survivor, address: &str, end: u64) -> String {
    let identity = survivor.identity();
    let last = survivor.last();
    let id = identity.node;

    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        writeln!(text, "{name:<10} {value}").expect("writing into a string does not fail");
    };
    line("node", format!("{id} of cluster {:?}", identity.cluster));
    line("members", members(survivor.members().as_ref(), id));
    line("log", format!("up to entry {} of term {}", last.index, last.term));

    let certain = survivor.committed();
    line(
        "committed",
        match certain {
            0 => "unknown".into(),
            index => format!("at least up to entry {index}"),
        },
    );
    if last.index > certain {
        let message = format!(
            "the entries {} to {} are kept, whether or not they were acknowledged",
            certain + 1,
            last.index
        );
        line("included", message);
    }

    let message = format!(
        "what the lost nodes acknowledged after entry {end}; this directory cannot tell how much \
         that is"
    );
    line("lost", message);
    let message = format!(
        "a cluster of node {id} alone, at {address}, in {}. Nodes of the old cluster that come \
         back are refused",
        dir.display()
    );
    line("result", message);
    text
}

/// The last known members.
fn members(known: Option<&LoggedConfiguration>, id: NodeId) -> String {
    let Some(known) = known else {
        return "not known: none are in the log".into();
    };
    let name = |member: &Member| {
        if member.id == id { format!("{} (this one)", member.id) } else { member.id.to_string() }
    };
    let names: Vec<String> = known.configuration.contacts().map(name).collect();
    names.join(", ")
}

/// Prompts for confirmation. End of input means no.
fn is_confirmed() -> bool {
    eprint!("Type yes to continue: ");
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    read.is_ok() && line.trim() == "yes"
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use super::*;
    use crate::kv::Limits;
    use crate::raft::{Entry, EntryId, HardState, Payload, Write};
    use crate::storage::{Identity, Options, RealDisk, Storage};

    /// A data directory with one entry.
    fn make(dir: &Path) {
        let identity = Identity {
            cluster: "raftkv".into(),
            node: 3,
            machine: Kv::new(Limits::default()).identity(),
        };
        let disk = Arc::new(RealDisk::open(dir).unwrap());
        let (mut storage, _) = Storage::open(disk, &identity, Options::default()).unwrap();
        let entry =
            Entry { id: EntryId { term: 1, index: 1 }, time_ms: 0, payload: Payload::Empty };
        let write = Write {
            id: 1,
            hard_state: Some(HardState { term: 1, vote: None }),
            restart: None,
            entries: vec![entry],
        };
        storage.write(&write).unwrap();
    }

    /// The node may have gone on for weeks with the directory that the recovery was made from.
    #[test]
    fn an_interrupted_recovery_is_finished_only_after_confirmation() {
        let above = tempfile::TempDir::new().unwrap();
        let dir = above.path().join("3");
        assert_eq!(finish(&dir, || true).map_err(|error| error.message), Ok(false));
        make(&above.path().join("3.recovered"));
        let message = finish(&dir, || false).unwrap_err().message;
        assert!(message.contains("nothing has been changed"), "{message}");
        assert!(!fs::exists(&dir).unwrap());
        assert_eq!(finish(&dir, || true).map_err(|error| error.message), Ok(true));
        assert!(fs::exists(&dir).unwrap());
    }
}
