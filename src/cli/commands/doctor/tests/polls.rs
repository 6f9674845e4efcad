//! Findings for which the doctor asks a node several times.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::*;
use crate::client::{Answered, CallError, Options, Stop, Transport};
use crate::raft::Index;
use crate::wire::client::{Answer, Ask};
use crate::wire::members::MemberReport;

/// Three nodes, of which node 2 leads.
struct Nodes {
    /// A gauge that only the first status of node 1 has.
    transient_gauge: Option<String>,
    /// By how many entries a node lags in the leader's report of this number; `None` for no report.
    lag: fn(NodeId, u64) -> Option<u64>,
    statuses: AtomicU64,
    reports: AtomicU64,
}

impl Nodes {
    fn clerk(transient_gauge: Option<String>, lag: fn(NodeId, u64) -> Option<u64>) -> Clerk {
        let nodes = Self { transient_gauge, lag, statuses: 0.into(), reports: 0.into() };
        let servers = (1..=3).map(|id| format!("127.0.0.1:700{id}"));
        Clerk::over(Arc::new(nodes), servers, Options::default()).unwrap()
    }

    /// The leader's log grows by 10 entries from one report to the next.
    fn report(&self, id: NodeId) -> Option<MembersReport> {
        let number = self.reports.fetch_add(u64::from(id == 2), Ordering::Relaxed);
        let last_index = 100 + 10 * number;
        let member = |id| {
            Some(MemberReport {
                id,
                dir: None,
                matched: last_index.saturating_sub((self.lag)(id, number)?),
                silent_ms: 0,
                snapshot: None,
                round: None,
                is_departing: false,
            })
        };
        Some(MembersReport {
            id,
            leader: Some(2),
            term: 5,
            commit: last_index,
            last_index,
            configuration: LoggedConfiguration::founding(Configuration::default()),
            committed: 0,
            blocker: None,
            members: (1..=3).filter(|_| id == 2).map(member).collect::<Option<_>>()?,
        })
    }
}

impl Transport for Nodes {
    fn call(
        &self,
        address: &str,
        ask: &Ask,
        _: Index,
        _: Duration,
        _: &Stop,
    ) -> Result<Answered, CallError> {
        let id: NodeId = address[address.len() - 1..].parse().unwrap();
        let answer = match ask {
            Ask::Status => {
                let mut status = sound().remove(id as usize - 1).unwrap();
                if id == 1 && self.statuses.fetch_add(1, Ordering::Relaxed) == 0 {
                    status.gauges.extend(self.transient_gauge.clone().map(|name| (name, 1)));
                }
                Some(Answer::Status(status.into()))
            }
            Ask::Members => self.report(id).map(|report| Answer::Members(report.into())),
            _ => None,
        };
        Ok(answer.unwrap_or(Answer::Invalid("no answer".into())).into())
    }
}

#[test]
fn a_missing_connection_or_a_move_that_ends_at_once_is_not_reported() {
    for gauge in [gauges::unconnected(3), gauges::unrecorded("new:1", true).0] {
        let clerk = Nodes::clerk(Some(gauge), |_, _| Some(0));
        check(&run(&clerk, false).unwrap(), &[]);
    }
}

#[test]
fn a_voter_that_is_stuck_is_reported_but_not_one_that_trails_a_growing_log() {
    let clerk = Nodes::clerk(None, |id, _| Some([u64::MAX, 0, 5][id as usize - 1]));

    let findings = run(&clerk, false).unwrap();
    let [finding] = &findings.0[..] else { panic!("{}", findings.table()) };
    assert!(finding.what.starts_with("node 1 still lacks entries that leader 2"), "{finding:?}");
}

#[test]
fn no_lag_is_reported_of_a_voter_that_is_down_or_once_the_leader_gives_no_report() {
    let report = |answers: Answers| {
        let addresses = (1..).map(|id| format!("127.0.0.1:700{id}"));
        Report::new(addresses.zip(answers).collect())
    };

    let mut one_down = sound();
    one_down[0] = Err("connection refused".into());
    let clerk = Nodes::clerk(None, |id, _| Some(if id == 1 { u64::MAX } else { 0 }));
    assert_eq!(links::lagging_voters(&report(one_down), &clerk), []);

    let clerk = Nodes::clerk(None, |_, number| (number == 0).then_some(u64::MAX));
    assert_eq!(links::lagging_voters(&report(sound()), &clerk), []);
}

/// What a server does with a request that exceeds one Ethernet packet.
#[derive(Clone, Copy)]
enum Large {
    Answer,
    Ignore,
    Close,
}

fn serve(socket: &TcpStream, mut on_large: impl FnMut() -> Large) -> Option<()> {
    let mut lines = BufReader::new(socket).lines().map_while(Result::ok);
    let mut socket = socket;
    loop {
        let words: usize = lines.next()?[1..].parse().unwrap();
        let bytes: usize = lines.by_ref().take(2 * words).map(|line| line.len()).sum();
        match if bytes > 1500 { on_large() } else { Large::Answer } {
            Large::Answer => socket.write_all(b":0\r\n").ok()?,
            Large::Ignore => {}
            Large::Close => return None,
        }
    }
}

#[test]
fn only_a_node_that_ignores_large_requests_repeatedly_is_said_to_lose_packets() {
    use Large::{Answer, Close, Ignore};

    // What each node does with the first large request, and with later ones.
    let nodes = [(Ignore, Ignore), (Answer, Answer), (Ignore, Answer), (Close, Close)];
    let listeners = nodes.map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string());
    let members: Vec<(NodeId, String)> = (1..).zip(addresses).collect();
    for (listener, (mut next, later)) in listeners.into_iter().zip(nodes) {
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                serve(&socket, || std::mem::replace(&mut next, later));
            }
        });
    }
    let answers = members.iter().map(|(id, address)| {
        let role = if *id == 2 { RoleName::Leader } else { RoleName::Follower };
        (address.clone(), Ok(Status { members: members.clone(), ..status(*id, role, 5) }))
    });

    let findings = service::findings(&Report::new(answers.collect()), &Options::default());
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert!(finding.what.starts_with("node 1 answers small requests"), "{finding:?}");
}
