//! Checks that each node serves a read. Redis and HTTP clients depend on the node's own connection
//! to the leader, which its status does not show. Nor does a status show that large requests are
//! lost on the way to the node.

use std::io::ErrorKind;
use std::thread;
use std::time::Duration;

use super::history::is_embedded;
use super::membership::is_unrecorded;
use super::{Finding, Severity, finding};
use crate::cli::commands::status::{Node, Report};
use crate::cli::resp::{Client, Reply};
use crate::client::Options;
use crate::health::text::names;
use crate::load::sampler::PROBE_KEY;
use crate::raft::NodeId;
use crate::util::latency::MAX_ROUND_TRIP;

/// Longer than an election, and than the five round trips of a read at a busy, distant follower.
const TIMEOUT: Duration = MAX_ROUND_TRIP.saturating_mul(6);

/// Fills several packets, and is below the limit on a request before the login.
const LARGE_PING_BYTES: usize = 4000;

pub(super) fn findings(report: &Report, options: &Options) -> Vec<Finding> {
    if !report.has_quorum() || report.leader.is_none() || report.health.state.is_data_loss() {
        return Vec::new();
    }
    // Embedded nodes serve no Redis clients, and would log a warning for each probe.
    if report.statuses().any(is_embedded) {
        return Vec::new();
    }

    let check = |node: &Node| {
        let id = node.answer.as_ref().ok()?.id;
        // Such a node serves nothing, and another finding gives the real cause.
        if report.is_lost(id) || is_unrecorded(report, id) {
            return None;
        }
        // Twice, because the leader may just have changed.
        let why = failure(&node.address, options).and_then(|_| failure(&node.address, options))?;
        Some(finding(
            Severity::Danger,
            format!("node {id} runs, but a read through it fails: {why}"),
            "its Redis and HTTP clients get errors",
            "check that it can resolve and reach the leader's address, and see its log",
        ))
    };

    let mut findings = at_each_node(report, check);
    findings.extend(large_packets(report, options));
    findings
}

/// Runs a check for all nodes at once.
fn at_each_node<T: Send>(report: &Report, check: impl Fn(&Node) -> Option<T> + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let checks = report.nodes.iter().map(|node| scope.spawn(|| check(node)));
        let checks: Vec<_> = checks.collect();
        let results = checks.into_iter().map(|check| check.join());
        results.flatten().flatten().collect()
    })
}

fn large_packets(report: &Report, options: &Options) -> Vec<Finding> {
    let results = at_each_node(report, |node| {
        let id = node.answer.as_ref().ok()?.id;
        let ping = || answers_large_ping(&node.address, options);
        // Twice, because the node may only have paused.
        Some((id, ping()? || ping()?))
    });
    lost_packet_findings(&results)
}

/// Decides whether to blame single nodes or this machine's link for lost packets. `results` says
/// for each node whether that node has answered a large request.
fn lost_packet_findings(results: &[(NodeId, bool)]) -> Vec<Finding> {
    let failed: Vec<NodeId> =
        results.iter().filter(|(_, passes)| !passes).map(|(id, _)| *id).collect();
    // If no node passes, the fault is more likely on this machine's path, such as a VPN.
    if failed.len() == results.len() {
        return Vec::new();
    }

    // A node on this machine passes over loopback, even if this machine's link is at fault.
    if 2 * failed.len() >= results.len() {
        let nodes = names(&failed);
        return vec![finding(
            Severity::Danger,
            format!("from this machine, no request of {LARGE_PING_BYTES} bytes reaches {nodes}"),
            format!(
                "large packets are lost on the link of this machine, or on that of {nodes}. Larger \
                 writes over such a link time out"
            ),
            "run kvcli doctor on another machine to tell which, and correct that link's MTU",
        )];
    }

    let findings = failed.iter().map(|id| {
        finding(
            Severity::Danger,
            format!("node {id} answers small requests, but none of {LARGE_PING_BYTES} bytes"),
            "its link loses large packets, so larger writes through it time out",
            "correct the MTU of its network path. Meanwhile, if it leads: kvcli transfer",
        )
    });
    findings.collect()
}

/// Whether the node answers a large `PING`. `None` without a verdict, as when the node does not
/// answer a small request either.
fn answers_large_ping(address: &str, options: &Options) -> Option<bool> {
    match connect(address, options)?.call(&[b"PING", &[b'x'; LARGE_PING_BYTES]]) {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == ErrorKind::WouldBlock).then_some(false),
    }
}

/// Connects, logs in and pings.
fn connect(address: &str, options: &Options) -> Option<Client> {
    let mut node = Client::connect(address, options.tls.as_ref(), TIMEOUT).ok()?;
    if let Some(login) = options.login.as_ref().filter(|login| !login.password.is_empty()) {
        let (user, password) = (login.user.as_bytes(), login.password.as_bytes());
        node.call(&[b"AUTH", user, password]).ok()?;
    }
    node.call(&[b"PING"]).ok()?;
    Some(node)
}

/// Why a read fails. `None` also without a verdict: the node may serve no Redis clients, or be
/// reachable only through a tunnel.
fn failure(address: &str, options: &Options) -> Option<String> {
    match connect(address, options)?.call(&[b"EXISTS", PROBE_KEY]) {
        Ok(Reply::Error(why))
            if ["CLUSTERDOWN", "LOADING"].iter().any(|code| why.starts_with(code)) =>
        {
            Some(why)
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Some(format!("no answer in {TIMEOUT:?}"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_node_is_blamed_for_lost_packets_only_if_most_nodes_pass() {
        for size in 1..=5 {
            // Each bit stands for a node that fails.
            for failures in 0..1_u32 << size {
                let results =
                    Vec::from_iter((1..=size).map(|id| (id, failures >> (id - 1) & 1 == 0)));
                let findings = lost_packet_findings(&results);
                let failed = failures.count_ones() as usize;
                let passed = results.len() - failed;

                if passed == 0 {
                    assert_eq!(findings, [], "{results:?}");
                } else if passed > failed {
                    let failed = results.iter().filter(|(_, passes)| !passes);
                    let expected = failed.map(|(id, _)| format!("node {id} answers"));
                    let blamed = findings.iter().map(|finding| &finding.what[..14]);
                    assert!(blamed.eq(expected), "{results:?}: {findings:?}");
                } else {
                    let [finding] = &findings[..] else { panic!("{results:?}: {findings:?}") };
                    assert!(finding.meaning.contains("of this machine, or"), "{finding:?}");
                    assert!(!finding.advice.contains("transfer"), "{finding:?}");
                }
            }
        }
    }

    #[test]
    fn only_a_node_that_answers_pings_but_no_reads_fails() {
        for (replies, expected) in [
            ("+PONG\r\n:0\r\n", None),
            ("+PONG\r\n-NOPERM no\r\n", None),
            ("not Redis\r\n", None),
            ("+PONG\r\n-CLUSTERDOWN x\r\n", Some("CLUSTERDOWN x")),
            ("+PONG\r\n-LOADING x\r\n", Some("LOADING x")),
            ("+PONG\r\n", Some("no answer in 3s")),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let node = thread::spawn(move || {
                let (mut socket, _) = listener.accept().unwrap();
                socket.write_all(replies.as_bytes()).unwrap();
                let _ = socket.read_to_end(&mut Vec::new());
            });
            assert_eq!(failure(&address, &Options::default()).as_deref(), expected);
            node.join().unwrap();
        }
    }
}
