//! The promises of nodes that start, leave or are cut off, on every protocol.

use std::time::Duration;

use raftkv::client::Clerk;
use raftkv::raft::NodeId;
use raftkv::testkit::{Cable, Quality};
use raftkv::wire::members::ChangeRequest;
use serde_json::json;

use super::client::{Credential, Writer};
use super::manual::Manual;
use super::reads::{KEY, LOCAL_READS, Listeners, READS, Read, base64};
use crate::common::processes::Cluster;
use crate::common::{gateway, http, resp, wait_for, wait_until};

/// The node whose state each test changes.
const NODE: NodeId = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Settings {
    /// TLS and users, as in the manual.
    Production,
    /// `--etcd-local-reads`, which has an effect only without users.
    LocalReads,
}

/// Runs each promise with each of the [`Settings`].
macro_rules! table {
    ($($promise:ident,)*) => {$(
        mod $promise {
            #[test]
            fn in_production() {
                super::$promise(super::Site::start(super::Settings::Production));
            }

            #[test]
            fn with_local_reads() {
                super::$promise(super::Site::start(super::Settings::LocalReads));
            }
        }
    )*};
}

table! {
    a_starting_node_holds_etcd_calls,
    a_new_watch_outlasts_an_election_but_no_partition,
    a_restarted_node_serves_no_older_data,
    a_removed_node_serves_none_of_its_data,
    a_cut_off_node_serves_only_local_reads_until_it_learns_of_its_removal,
}

/// Three nodes. [`NODE`] has served the value `second`, and has `first` in its snapshot.
struct Site {
    cluster: Cluster,
    /// Carries all traffic between [`NODE`] and the others.
    cable: Cable,
    admin: Clerk,
    /// An application at [`NODE`].
    client: Writer,
    /// The reads that need no quorum.
    local_reads: &'static [Read],
    _manual: Option<Manual>,
}

impl Site {
    fn start(settings: Settings) -> Self {
        let manual = (settings == Settings::Production).then(Manual::new);
        let cable = Cable::default();
        let cluster = Cluster::start_as(3, |cluster| {
            for other in [2, 3] {
                cluster.link(NODE, other, &cable).unwrap();
                cluster.link(other, NODE, &cable).unwrap();
            }
            match &manual {
                Some(manual) => manual.configure(cluster),
                None => cluster.give(NODE, &["--etcd-local-reads"]),
            }
        });
        let client = |user: &str, id: NodeId| {
            let node = cluster.address(id);
            wait_until("not ready", || http::get(node, "/readyz").status == 200);
            let login = manual.as_ref().map(|it| it.login(user));
            let credential = login.map(|login| Credential::with(login, node));
            Writer::new(node, credential.unwrap_or_default())
        };
        let admin = client("admin", 2).clerk();
        if let Some(manual) = &manual {
            manual.add_application(&cluster);
        }
        let mut operator = client("admin", NODE).redis();
        let client = Writer { deadline: Duration::from_secs(2), ..client("shop", NODE) };
        let site = Self {
            cluster,
            cable,
            admin,
            client,
            local_reads: if manual.is_some() { &[] } else { &LOCAL_READS },
            _manual: manual,
        };
        wait_until("etcd's API is not in force", || {
            let request = json!({"key": base64(KEY)});
            site.client.gateway().call("kv/range", request).0 == 200
        });
        site.write("first");
        operator.wait_for("SAVE", "+OK");
        site.write("second");
        site.await_all_reads("second");
        site
    }

    /// Writes a value, and waits until [`NODE`] has applied it.
    fn write(&self, value: &str) {
        self.admin.put(KEY, value).unwrap();
        let applied = |at: &str| wait_for(|| self.admin.status_of(at)).applied;
        // The applied index trails the replies, so only a further write shows the first.
        self.admin.put("other", value).unwrap();
        let wanted = applied(&self.admin.leader().unwrap());
        let node = self.client.node.to_string();
        wait_until("the node lags", || applied(&node) >= wanted);
    }

    fn await_all_reads(&self, value: &str) {
        wait_until("a read fails", || self.client.served(&READS, value) == READS);
    }

    fn remove_node(&self) {
        wait_for(|| self.admin.change_members(ChangeRequest::Remove(NODE), false));
    }

    /// Checks a node that knows of its removal. It may still forward a read to the leader.
    fn check_removed(&self) {
        self.admin.put(KEY, "latest").unwrap();
        self.client.served(&READS, "latest");
        let mut watch = self.client.gateway();
        let request = json!({"create_request": {"key": base64(KEY)}});
        assert_eq!(watch.stream("watch", &request.to_string()), 503);
    }
}

fn a_starting_node_holds_etcd_calls(mut site: Site) {
    let grant = json!({"ID": 7, "TTL": 600});
    assert_eq!(site.client.gateway().call("lease/grant", grant).0, 200);
    site.cluster.kill(1..=3).unwrap();
    site.cluster.restart([NODE]).unwrap();
    let node = site.client.node;
    let token = format!("authorization: {}", site.client.credential.token);
    let mut calls = Vec::new();
    for requires_leader in [true, false] {
        let leader = format!("grpc-metadata-hasleader: {requires_leader}");
        let name = |kind: &str| base64(&format!("shop/{kind}-{requires_leader}"));
        for (path, request) in [
            ("watch", json!({"create_request": {"key": base64(KEY)}})),
            ("lease/keepalive", json!({"ID": 7})),
            ("lease/grant", json!({"TTL": 600})),
            ("lock/lock", json!({"name": name("lock"), "lease": 7})),
            ("election/campaign", json!({"name": name("vote"), "lease": 7})),
            ("election/observe", json!({"name": name("vote")})),
        ] {
            let mut call = http::Client::connect(node);
            let what = format!("POST /v3/{path}");
            call.ask(node, &what, &[&token, &leader], &request.to_string());
            calls.push((path, call));
        }
    }
    let mut abandoned = site.client.gateway();
    abandoned.post("kv/put", &json!({"key": base64(KEY)}).to_string());
    drop(abandoned);
    // This read fails at the timeout that would have ended the calls.
    assert!(site.client.served(&[Read::Http], "second").is_empty());
    assert_eq!(http::get(node, "/livez").status, 200);
    assert_eq!(http::get(node, "/health").status, 503);
    wait_for(|| site.admin.status_of(&node.to_string()));
    site.cluster.restart([2, 3]).unwrap();
    for (path, call) in &mut calls {
        assert_eq!(call.answer(false).status, 200, "{path} has ended");
    }
    site.await_all_reads("second");
}

fn a_new_watch_outlasts_an_election_but_no_partition(site: Site) {
    let node = site.client.node;
    let token = format!("authorization: {}", site.client.credential.token);
    let open = |path: &str, request: serde_json::Value| {
        let mut call = http::Client::connect(node);
        let headers = [&token, "grpc-metadata-hasleader: true"];
        call.ask(node, &format!("POST /v3/{path}"), &headers, &request.to_string());
        call
    };
    let watch = || open("watch", json!({"create_request": {"key": base64(KEY)}}));
    let is_refused = || open("maintenance/status", json!({})).answer(false).status == 503;
    site.cable.set(Quality::waiting());
    wait_until("the node keeps its leader", is_refused);
    let mut early = watch();
    assert!(is_refused(), "only watches wait");
    site.cable.set(Quality::default());
    assert_eq!(early.answer(false).status, 200);

    site.cable.set(Quality::waiting());
    wait_until("the node keeps its leader", is_refused);
    assert_eq!(watch().answer(false).status, 503);
}

fn a_restarted_node_serves_no_older_data(mut site: Site) {
    // A starting node holds a transaction.
    let mut reads = READS.to_vec();
    reads.retain(|read| *read != Read::SerializableInTxn);
    site.cluster.kill([2, 3]).unwrap();
    site.cluster.stop(NODE).unwrap();
    site.cluster.restart([NODE]).unwrap();
    assert_eq!(site.client.served(&reads, "second"), site.local_reads);

    site.cluster.restart([2, 3]).unwrap();
    site.write("third");
    site.await_all_reads("third");
    site.cluster.kill(1..=3).unwrap();
    site.cluster.restart([NODE]).unwrap();
    // A clean stop must not vouch for a state that has not caught up.
    site.cluster.stop(NODE).unwrap();
    site.cluster.restart([NODE]).unwrap();
    assert!(site.client.served(&reads, "third").is_empty());
    site.cluster.restart([2, 3]).unwrap();
    site.await_all_reads("third");

    site.cluster.kill([NODE]).unwrap();
    site.cluster.lose_data(NODE).unwrap();
    site.cluster.restart([NODE]).unwrap();
    site.await_all_reads("third");
}

fn a_removed_node_serves_none_of_its_data(mut site: Site) {
    let listeners = Listeners::open(&site.client);
    site.remove_node();
    site.cluster.node(NODE).line("was removed");
    assert!(site.client.served(site.local_reads, "second").is_empty());
    listeners.await_removal();
    // With users, the node refuses the token first.
    if site.client.credential.login.is_none() {
        let mut backup = site.client.gateway();
        assert_eq!(backup.stream("maintenance/snapshot", "{}"), 400);
    }
    site.check_removed();
    site.cable.set(Quality::vanishing());
    let lines = site.cluster.node(NODE).lines();
    let is_committed = lines.iter().any(|it| it.contains("] this node was removed"));
    site.cluster.stop(NODE).unwrap();
    site.cluster.restart([NODE]).unwrap();
    if is_committed {
        site.check_removed();
    } else {
        // Only a peer told the node, which now starts like one that is cut off after a crash.
        site.client.served(&LOCAL_READS, "latest");
    }
}

fn a_cut_off_node_serves_only_local_reads_until_it_learns_of_its_removal(site: Site) {
    site.cable.set(Quality::vanishing());
    site.admin.put(KEY, "third").unwrap();
    let mut reads = READS.to_vec();
    reads.retain(|read| !site.local_reads.contains(read));
    site.client.served(&reads, "third");
    let served = site.client.served(site.local_reads, "second");
    assert_eq!(served, site.local_reads);
    site.remove_node();
    site.cable.set(Quality::default());
    site.cluster.node(NODE).line("was removed");
    site.check_removed();
}

#[test]
fn a_sole_voter_leads_without_an_election_timeout() {
    let mut cluster = Cluster::start_with(1, &["--election-ms", "60000"]);
    let deadline = Duration::from_secs(50);
    cluster.clerk_for(deadline).put(KEY, "first").unwrap();
    cluster.kill([NODE]).unwrap();
    cluster.restart([NODE]).unwrap();
    cluster.clerk_for(deadline).put(KEY, "second").unwrap();
}

#[test]
fn the_first_reads_of_a_new_sole_member_wait_for_its_cluster_version() {
    let cluster = Cluster::start(1);
    let node = cluster.address(NODE);
    let etcd = |path, request: serde_json::Value| {
        let mut client = gateway::Client::connect(node, "");
        client.stream(path, &request.to_string());
        format!("{:?}", client.chunk())
    };
    let range = |is_serializable| {
        let request = json!({"key": base64(KEY), "serializable": is_serializable});
        gateway::Client::connect(node, "").call("kv/range", request).1.to_string()
    };
    let redis = |command| resp::Client::connect(node).ask(command);
    let reads: [(&(dyn Fn() -> String + Sync), &str); 6] = [
        (&|| range(false), "revision"),
        (&|| range(true), "revision"),
        (&|| etcd("watch", json!({"create_request": {"key": base64(KEY)}})), "created"),
        (&|| redis("LLEN k"), ":0"),
        (&|| redis("PFCOUNT k"), ":0"),
        (&|| format!("{:?}", cluster.run(&["--db", "1", "get", "k"])), "unix_wait_status(256)"),
    ];
    std::thread::scope(|scope| {
        for (read, expected) in reads {
            scope.spawn(move || {
                // On a slow machine, a read may time out before the election.
                wait_for(|| {
                    let reply = read();
                    assert!(!reply.contains("upgrade"), "{reply}");
                    reply.contains(expected).then_some(()).ok_or(reply)
                })
            });
        }
    });
}
