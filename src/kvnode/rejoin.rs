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

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::time::Duration;
    use std::{fs, thread};

    use super::*;
    use crate::kv::{Kv, Limits};
    use crate::node::{Config, Node};
    use crate::raft::Configuration;
    use crate::wire::client::Response;
    use crate::wire::frame;
    use crate::wire::handshake::Welcome;
    use crate::wire::members::MembersReport;

    /// Rejoins the cluster of a node that gives this answer.
    fn rejoin(dir: &Path, answer: Answer) -> Done {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut bytes = Vec::new();
        frame::put(&Welcome::Accepted { cluster: "raftkv".into(), id: 3 }, &mut bytes);
        frame::put(&Response { id: 0, answer, members: None }, &mut bytes);
        thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            socket.write_all(&bytes).unwrap();
            let _ = socket.read_to_end(&mut Vec::new());
        });
        run(dir, &address, "raftkv", &[], |_| Ok(Options::default()))
    }

    /// Leaves the files of a cluster's only node in `dir`, and returns its last report.
    fn found_cluster(dir: &Path) -> MembersReport {
        let mut config = Config::new(1, [(1, "127.0.0.1:1".to_string())], dir);
        config.listen = Some("127.0.0.1:0".into());
        let node = Node::start(config, Kv::new(Limits::default())).unwrap();
        assert!(node.wait_until_bootstrapped(Duration::from_secs(60)));
        node.members()
    }

    #[test]
    fn a_directory_without_a_nodes_files_is_left_alone_and_nobody_is_asked() {
        let above = tempfile::tempdir().unwrap();
        for dir in ["empty", "volume/lost+found"] {
            fs::create_dir_all(above.path().join(dir)).unwrap();
        }
        for (name, entries) in [("missing", None), ("empty", Some(0)), ("volume", Some(1))] {
            let dir = above.path().join(name);
            let done = run(&dir, "127.0.0.1:1", "raftkv", &[], |_| panic!("{name} has data"));
            assert!(matches!(done, Ok(Exit::Stopped)), "{name}: {done:?}");
            assert_eq!(fs::read_dir(dir).ok().map(Iterator::count), entries, "{name}");
        }
    }

    #[test]
    fn files_are_set_aside_only_for_another_cluster_that_was_recovered_and_has_a_leader() {
        let above = tempfile::tempdir().unwrap();
        let dir = above.path().join("data");
        let report = found_cluster(&dir);
        let own = report.configuration.configuration.lineage();
        // The lineage of a recovered cluster is odd.
        let (founded, recovered) = (own ^ 2, own ^ 1);

        for (lineage, leader, is_refused, is_kept) in [
            (own, Some(3), false, true),
            (own, None, false, true),
            (0, Some(3), true, true),
            (founded, Some(3), true, true),
            (recovered, None, true, true),
            (recovered, Some(3), false, false),
        ] {
            let mut theirs = MembersReport { leader, ..report.clone() };
            let members = theirs.configuration.configuration.members().to_vec();
            theirs.configuration.configuration = Configuration::of(lineage, members, Vec::new());
            let done = rejoin(&dir, Answer::Members(theirs.into()));

            let case = format!("lineage {lineage} beside {own}, led by {leader:?}: {done:?}");
            let says = |failure: Failure| failure.message.contains("no recovered cluster serves");
            assert_eq!(done.err().map(says), is_refused.then_some(true), "{case}");
            assert_eq!(has_node_files(&dir).unwrap(), is_kept, "{case}");
        }
    }

    #[test]
    fn even_a_damaged_directory_is_kept_if_the_other_node_does_not_tell_its_members() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("identity"), "damage").unwrap();
        let failure = rejoin(dir.path(), Answer::Denied("log in".into())).unwrap_err();
        assert!(failure.message.ends_with("give --config"), "{failure:?}");
        assert!(has_node_files(dir.path()).unwrap());
    }
}
