//! Decides whether a Redis source holds the application's current data.
//!
//! A replica can be behind, and a primary does not know that one of its replicas was promoted. So
//! the import also asks the servers that the source names. Only their answers can fail it: one that
//! cannot be asked causes a warning.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::thread;
use std::time::{Duration, Instant};

use super::connect_to_peer;
use super::replies::{Info, text};
use super::server::Server;
use crate::cli::migrate::sink::Report;

/// How long a replica may take to catch up.
const MAX_LAG: Duration = Duration::from_secs(12);
const POLL: Duration = Duration::from_millis(20);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// A healthy replica acknowledges every second.
const SILENT_SECONDS: u64 = 2;
const MAX_PEERS: usize = 64;
/// The longest chain of replicas that is followed to its primary.
const MAX_CHAIN: usize = 8;

/// The servers that have shared the source's history during the import.
#[derive(Default)]
pub struct Peers {
    addresses: BTreeSet<String>,
    /// The peers that have timed out. Asking them again would prolong the application's downtime.
    unreachable: BTreeSet<String>,
}

impl Peers {
    pub fn record(&mut self, info: &Info) {
        info.replicas().filter_map(|replica| replica.address).for_each(|address| self.add(address));
    }

    fn add(&mut self, address: String) {
        if self.addresses.len() < MAX_PEERS {
            self.addresses.insert(address);
        }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Current,
    /// Nothing suggests newer data elsewhere, but it cannot be ruled out.
    Unknown(String),
    Doubtful(String),
}

/// Warns before the copy of what the final check will not know. Also records the other replicas of
/// the source's primary, any of which may be promoted later.
pub fn check_peers(server: &mut Server, report: &Report) {
    if !server.info.is_raftkv()
        && let (_, Verdict::Unknown(why)) = judge_peers(server)
    {
        warn(&why, report);
    }
}

fn warn(why: &str, report: &Report) {
    report.note_once(&format!(
        "warning: it cannot be known whether the source has the latest writes: {why}. Check which \
         server the application writes to"
    ));
}

/// A sign that the source lacks current data, as far as the source itself knows. Does not wait.
pub fn doubt(server: &mut Server) -> io::Result<Option<String>> {
    server.refresh()?;
    // Every node of raftkv serves current data.
    if server.info.is_raftkv() {
        return Ok(None);
    }

    if server.info.is_link_down() {
        return Ok(Some("the source is a replica without a link to its primary".into()));
    }
    let slots = server.read_slots()?;
    if slots != server.slots || slots.is_some_and(|slots| slots.is_migrating) {
        return Ok(Some("hash slots have moved to or from the source, or are moving".into()));
    }

    let is_down = server.is_shard()
        && text(server.call(&[b"CLUSTER", b"INFO"])?).contains("cluster_state:fail");
    Ok(is_down.then(|| "the source reports that its Redis Cluster is down".into()))
}

/// Waits until the source has all writes made so far. If it may lack some, [rejects](reject) the
/// import and returns false. Warns if that cannot be known.
pub fn confirm(server: &mut Server, report: &Report) -> io::Result<bool> {
    let verdict = judge(server)?;
    if server.info.number("evicted_keys") > server.first_info.number("evicted_keys") {
        report.note_once("warning: the source has evicted keys during the import");
    }

    match verdict {
        Verdict::Current => {}
        Verdict::Unknown(why) => warn(&why, report),
        Verdict::Doubtful(why) => {
            reject(&why, report);
            return Ok(false);
        }
    }
    Ok(true)
}

/// Makes the exit code 1.
pub fn reject(why: &str, report: &Report) {
    report.is_inconsistent.set(true);
    report.note_once(&format!(
        "the copy may lack the application's latest writes: {why}. Import again from the current \
         primary"
    ));
}

fn judge(server: &mut Server) -> io::Result<Verdict> {
    server.refresh()?;
    if server.info.is_raftkv() {
        return Ok(Verdict::Current);
    } else if server.info.field("role").is_empty() {
        return Ok(Verdict::Unknown("it does not tell its role in INFO".into()));
    }

    // A link is down for a moment in every failover.
    wait_for_link(server)?;
    if let Some(why) = doubt(server)? {
        return Ok(Verdict::Doubtful(why));
    }

    let (primary, verdict) = judge_peers(server);
    if let Some(primary) = primary
        && !catch_up(server, &primary)?
    {
        return Ok(Verdict::Doubtful(
            "the source is a replica that stays behind its primary".into(),
        ));
    }
    Ok(verdict)
}

/// The `INFO` that counts the application's writes. For a replica that is its primary's, once the
/// replica has those writes: its own count includes expiries, and omits a full synchronization.
pub fn info_on_writes(server: &mut Server) -> io::Result<Info> {
    server.refresh()?;
    if !server.info.is_raftkv()
        && server.info.field("slave_read_only") == "1"
        && !server.info.is_link_down()
        && let Ok((primary, _)) = find_primary(server)
        && catch_up(server, &primary)?
    {
        return Ok(primary);
    }
    Ok(server.info.clone())
}

/// Returns false if the source is a replica that stays without a link to its primary.
pub fn wait_for_link(server: &mut Server) -> io::Result<bool> {
    wait_until(server, |info| !info.is_link_down())
}

/// Waits until the source has reached the primary's offset. Returns false after [`MAX_LAG`].
fn catch_up(server: &mut Server, primary: &Info) -> io::Result<bool> {
    wait_until(server, |info| {
        info.history() == primary.history() && info.offset() >= primary.offset()
    })
}

/// Returns false after [`MAX_LAG`].
fn wait_until(server: &mut Server, is_done: impl Fn(&Info) -> bool) -> io::Result<bool> {
    let start = Instant::now();
    while !is_done(&server.info) {
        if start.elapsed() > MAX_LAG {
            return Ok(false);
        }
        thread::sleep(POLL);
        server.refresh()?;
    }
    Ok(true)
}

/// Not retried: a peer's address may be unreachable from here, and the application is waiting.
fn ask_peer(server: &mut Server, address: &str, may_log_in: bool) -> io::Result<Info> {
    if !server.peers.unreachable.contains(address) {
        let peer = connect_to_peer(server.url, address, may_log_in, PEER_TIMEOUT);
        match peer.and_then(|mut peer| Info::read(&mut peer)) {
            Ok(info) if info.history().is_empty() => {
                return Err(io::Error::other("it refuses INFO"));
            }
            Err(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => {}
            answer => return answer,
        }
        server.peers.unreachable.insert(address.into());
    }
    Err(ErrorKind::TimedOut.into())
}

/// The primary from which the source's data comes, which may be the source itself, and the peers
/// that are still linked to that chain of servers.
fn find_primary(server: &mut Server) -> Result<(Info, BTreeSet<String>), String> {
    let mut info = server.info.clone();
    let mut linked = BTreeSet::new();
    for _ in 0..MAX_CHAIN {
        let heard = info.replicas().filter(|replica| replica.lag_seconds < SILENT_SECONDS);
        linked.extend(heard.filter_map(|replica| replica.address));

        let Some(address) = info.primary() else {
            return Ok((info, linked));
        };

        let next = ask_peer(server, &address, !info.is_link_down());
        let next = next.map_err(|error| format!("{address}: {error}"))?;
        // Behind NAT, the address can belong to an unrelated server.
        if !continues(&next, &info) {
            return Err(format!("{address} has other data"));
        }

        server.peers.record(&next);
        server.peers.add(address.clone());
        linked.insert(address);
        info = next;
    }
    Err("the chain of replicas does not end".into())
}

/// Whether a server has the history of `other`, or had it before a failover.
fn continues(server: &Info, other: &Info) -> bool {
    [server.history(), server.field("master_replid2")].contains(&other.history())
}

/// Finds the primary, and looks for a successor among the peers that it has lost. Their addresses
/// may have new owners, so they get no password.
fn judge_peers(server: &mut Server) -> (Option<Info>, Verdict) {
    let (primary, linked) = match find_primary(server) {
        Ok(found) => found,
        Err(error) => {
            let why = format!("the source is a replica whose primary cannot be asked ({error})");
            return (None, Verdict::Unknown(why));
        }
    };

    let first = &server.first_info;
    let had_replicas = first.field("repl_backlog_active") == "1" && first.replicas().count() == 0;
    // A shard learns of its successor from the cluster.
    if had_replicas && server.peers.addresses.is_empty() && !server.is_shard() {
        let why = "it has lost a replica, which was an earlier import or may have been promoted";
        return (Some(primary), Verdict::Unknown(why.into()));
    }

    let lost = &server.peers.addresses - &linked;
    let verdicts =
        lost.iter().map(|address| judge_peer(&primary, address, ask_peer(server, address, false)));
    let verdict = verdicts.max().unwrap_or(Verdict::Current);
    (Some(primary), verdict)
}

fn judge_peer(primary: &Info, address: &str, peer: io::Result<Info>) -> Verdict {
    let subject = format!("{address}, which shared the source's data,");
    match peer {
        Ok(peer) if peer.history() == primary.history() || peer.is_link_down() => Verdict::Current,
        Ok(peer) if !continues(&peer, primary) && !continues(primary, &peer) => {
            Verdict::Unknown(format!("{subject} now has other data"))
        }
        Ok(peer) => Verdict::Doubtful(match peer.primary() {
            Some(other) => format!("{subject} now replicates {other}"),
            None => format!("{subject} is now a separate primary"),
        }),
        Err(error) => Verdict::Unknown(format!("{subject} cannot be asked ({error})")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_replica_is_harmless_only_if_it_cannot_have_newer_data() {
        let primary = Info("role:master\nmaster_replid:a".into());
        for (peer, expected) in [
            (Ok("role:slave master_replid:a"), "Current"),
            (Ok("role:slave master_replid:b master_link_status:down"), "Current"),
            (Ok("role:slave master_replid:b master_replid2:a master_link_status:up"), "Doubtful"),
            (Ok("role:master master_replid:b master_replid2:a"), "Doubtful"),
            (Ok("role:master master_replid:b"), "Unknown"),
            (Err(ErrorKind::ConnectionRefused), "Unknown"),
            (Err(ErrorKind::TimedOut), "Unknown"),
        ] {
            let info = peer.map(|it| Info(it.replace(' ', "\n"))).map_err(io::Error::from);
            let verdict = format!("{:?}", judge_peer(&primary, "peer", info));
            assert!(verdict.starts_with(expected), "the peer is misjudged: {peer:?}");
        }
    }
}
