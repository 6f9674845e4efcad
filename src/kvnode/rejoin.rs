//! `kvnode recover --rejoin` sets a node's files aside, so that the node can join a cluster that
//! was recovered without it. The old log has another lineage, which the recovered cluster refuses.

use std::path::Path;
use std::sync::Arc;

use super::exit::{Done, Exit, Failure, failed};
use super::output::say;
use crate::node::offline::{self, Options};
use crate::node::recovery_check::{Subject, Survey, ask_as_node, own_address};
use crate::storage::overwriting::{has_node_files, set_aside};
use crate::storage::{ReadOnlyDisk, StorageError, identity_of};
use crate::wire::client::{Answer, Ask};

/// `options` loads the credentials for a cluster's name. `name` and the `configured`
/// addresses come from the settings, for a directory that is too damaged to tell.
pub(super) fn run(
    dir: &Path,
    recovered: &str,
    name: &str,
    configured: &[String],
    options: impl FnOnce(&str) -> Result<Options, Failure>,
) -> Done {
    let path = dir.display();
    let keep = |why: &str| {
        say(&format!("{path} {why}, so nothing was changed\n"));
        Ok(Exit::Stopped)
    };
    let refuse =
        |why: String| Err(Failure::new(Exit::Failed, format!("nothing was changed: {why}")));
    if !has_node_files(dir).map_err(failed)? {
        return keep("has no data");
    }

    let identity = identity_of(Arc::new(ReadOnlyDisk::new(dir))).ok();
    let name = identity.as_ref().map_or(name, |identity| &identity.cluster);
    let options = options(name)?;
    // A damaged directory must be set aside too, so an unreadable log is no error here.
    let stored = match offline::read(dir) {
        Err(error @ StorageError::Io { .. }) if !error.is_not_found() => return Err(failed(error)),
        stored => stored.ok(),
    };
    let members = stored.as_ref().and_then(|stored| stored.members());
    let members = members.map(|logged| logged.configuration);
    let own = members.as_ref().zip(identity.as_ref());
    let recorded = own.and_then(|(members, identity)| members.contact(identity.node));
    let known = recorded.map(|own| &own.address).into_iter().chain(configured);
    let own = own_address(known.map(String::as_str), &options);
    let report = match ask_as_node(name, own, recovered, &Ask::Members, &options) {
        Ok(Answer::Members(report)) => report,
        Ok(_) => return refuse(format!("{recovered} does not tell its members: give --config")),
        Err(why) => return refuse(format!("the recovered node must answer: {why}")),
    };

    let theirs = &report.configuration.configuration;
    if members
        .as_ref()
        .is_some_and(|ours| !ours.is_founding() && ours.lineage() == theirs.lineage())
    {
        return keep(&format!("belongs to the cluster of {recovered}"));
    }
    if !theirs.is_made_anew() || report.leader.is_none() {
        return refuse(format!(
            "no recovered cluster serves at {recovered}. Recover that node, and start it"
        ));
    }

    if let Some((stored, members)) = stored.as_ref().zip(members.as_ref()) {
        let subject = Subject {
            cluster: name,
            id: stored.identity().node,
            members,
            last: stored.last(),
            committed: stored.committed(),
            stop: None,
            can_vote: stored.damage().is_empty() && stored.quarantined().is_none(),
        };
        if let Some(evidence) = Survey::of(&subject, &options).life() {
            return refuse(format!(
                "this node's cluster runs beside the recovered one: {evidence}. Stop all of its \
                 nodes, and save the writes that you need with kvnode backup"
            ));
        }
    }

    let aside = set_aside(dir).map_err(failed)?;
    say(&format!(
        "the old files are in {}\nnext: start this node, and add it with kvcli member add\n",
        aside.display()
    ));
    Ok(Exit::Stopped)
}
