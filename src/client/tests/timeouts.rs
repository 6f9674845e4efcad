//! `Duration::MAX` at the functions and options of the supported API that take a time.

use std::panic::catch_unwind;
use std::time::Duration;

use super::server::Server;
use crate::client::{Clerk, Options, Stop, Tcp, Transport};
use crate::kv::{Command, Kv, Limits, Query, Reply, Watch};
use crate::node::{Config, Outcome};
use crate::testkit::{Cluster, Link, Quality};
use crate::wire::client::{Answer, Ask, Request};
use crate::wire::codec;

const MAX: Duration = Duration::MAX;

const ROWS: &[(&str, fn())] = &[
    ("Tcp::call", || {
        let ask = Ask::Query("ping".into());
        Tcp::new("").call(&Server::echo().address, &ask, 0, MAX, &Stop::never()).unwrap();
    }),
    ("Options over TCP", || {
        let server = Server::greeting(|_, mut peer| {
            while let Some(request) = peer.try_receive::<Request>() {
                peer.answer(request.id, Answer::Reply(codec::to_bytes(&Reply::Value(None))));
            }
        });
        let clerk = Clerk::with_options([server.address], unlimited()).unwrap();
        assert_eq!(clerk.get("k").unwrap(), None);
    }),
    ("Options in process", || {
        with_clerk(|clerk| {
            clerk.put("k", "v").unwrap();
            clerk.members().unwrap();
            assert_eq!(clerk.status().len(), 1);
        })
    }),
    ("TTLs", || {
        with_clerk(|clerk| {
            clerk.put_with("k", "v", MAX).unwrap();
            let lease = clerk.keep_alive(clerk.grant(MAX).unwrap()).unwrap();
            assert!(lease.is_held() && clerk.lease(MAX).unwrap().is_held());
            assert!(clerk.lock("l", "me", MAX, MAX).unwrap().unwrap().is_held());
            assert!(clerk.get("k").unwrap().is_some());
        })
    }),
    ("wait_until_lost", || {
        with_clerk(|clerk| {
            let lease = clerk.lease(Duration::from_millis(100)).unwrap();
            // It may have expired already.
            let _ = clerk.revoke(lease.id());
            assert!(lease.wait_until_lost(MAX));
        })
    }),
    ("Watcher::next_within", || {
        with_clerk(|clerk| {
            let mut watcher = clerk.watch(Watch::key("k", 0));
            clerk.put("k", "v").unwrap();
            watcher.next_within(MAX).unwrap();
        })
    }),
    ("Handle, Pending and max_request_time", || {
        let cluster = Cluster::start_with(1, store, |config| config.max_request_time = MAX);
        let clerk = cluster.clerk();
        let put = clerk.txn().put("k", "v").commit().unwrap();

        let node = cluster.node(1);
        assert!(node.wait_until(MAX, |_| true) && node.wait_until_bootstrapped(MAX));
        let pending = node.start(Command::OpenSession.to_bytes(), MAX).ok().unwrap();
        assert!(matches!(pending.wait(MAX), Outcome::Reply(_)));

        let get = Query::Get { key: "k".into() }.to_bytes();
        let watch = Watch::key("k", put.revision).to_bytes();
        for ask in [Ask::Query(get), Ask::Watch(watch)] {
            assert!(matches!(node.ask(&ask, MAX), Answer::Reply(_)));
        }
    }),
    ("Handle::resign", || {
        let cluster = Cluster::of_stores(1);
        assert!(!cluster.node(cluster.wait_for_leader()).resign(MAX));
    }),
    ("Handle::drain", || {
        let cluster = Cluster::of_stores(1);
        assert!(cluster.node(cluster.wait_for_leader()).drain(MAX));
    }),
    ("slow_request", || serves(store, |config| config.slow_request = Some(MAX))),
    ("scrub", || serves(store, |config| config.scrub = Some(MAX))),
    ("Timing::election", || serves(store, |config| config.timing.election = MAX)),
    ("Timing::heartbeat", || is_refused(|config| config.timing.heartbeat = MAX)),
    ("Timing::tick", || {
        is_refused(|config| {
            config.timing.tick = MAX;
            config.timing.heartbeat = MAX;
        })
    }),
    ("with_verify_interval", || serves(|| store().with_verify_interval(Some(MAX)), |_| {})),
    ("with_script_time_limit", || serves(|| store().with_script_time_limit(Some(MAX)), |_| {})),
    ("Cluster::wait_until", || assert!(Cluster::of_stores(1).wait_until(MAX, |_| true))),
    ("Link", || {
        for min_delay in [Duration::ZERO, MAX] {
            let cluster = Cluster::of_stores(2);
            cluster.wait_for_leader();
            cluster.set_all_links(Link { min_delay, max_delay: MAX, ..Link::default() });

            let sent = cluster.network().sent();
            cluster.wait_for("a message", |_| (cluster.network().sent() > sent).then_some(()));
            stops_cleanly(&cluster);
        }
    }),
    ("Quality::delayed", || assert_eq!(Quality::delayed(MAX, MAX).max_delay, MAX)),
];

#[test]
fn the_longest_duration_causes_no_panic() {
    let failed = ROWS.iter().filter(|(_, row)| catch_unwind(*row).is_err());
    let failed: Vec<_> = failed.map(|(name, _)| name).collect();
    assert!(failed.is_empty(), "{failed:?}");
}

fn unlimited() -> Options {
    Options { deadline: MAX, attempt_timeout: MAX, ..Options::default() }
}

fn store() -> Kv {
    Kv::new(Limits::default())
}

fn with_clerk(body: fn(&Clerk)) {
    let cluster = Cluster::of_stores(1);
    body(&cluster.clerk_with(unlimited()));
    stops_cleanly(&cluster);
}

fn serves(machine: fn() -> Kv, adjust: fn(&mut Config)) {
    let cluster = Cluster::start_with(1, machine, adjust);
    let clerk = cluster.clerk();
    clerk.put("k", "v").unwrap();
    assert!(clerk.get("k").unwrap().is_some());
    stops_cleanly(&cluster);
}

fn is_refused(adjust: fn(&mut Config)) {
    let mut config = Config::new(1, [(1, "a:1".to_string())], "data");
    adjust(&mut config);
    assert!(config.raft(1).is_err());
}

/// A node reports a panic of one of its threads as its failure.
fn stops_cleanly(cluster: &Cluster) {
    for node in cluster.ids().map(|id| cluster.node(id)) {
        node.shutdown();
        node.wait().unwrap();
    }
}
