//! Decides whether a Redis source holds the application's current data.
//!
//! A replica can be behind, and a primary does not know that one of its replicas was promoted. So
//! the import also asks the servers that the source names.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::thread;
use std::time::{Duration, Instant};

use super::redis::{Url, connect_to_peer};
use super::redis_replies::{Info, text};
use super::redis_server::Server;
use super::sink::Report;

/// How long a replica may take to catch up. By default, an idle primary pings every 10 seconds.
const MAX_LAG: Duration = Duration::from_secs(12);
const POLL: Duration = Duration::from_millis(20);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// A healthy replica acknowledges every second.
const SILENT_SECONDS: u64 = 2;
const MAX_PEERS: usize = 64;
/// The longest chain of replicas that is followed to its primary.
const MAX_CHAIN: usize = 8;

/// The servers that have shared the source's history during the import.
#[derive(Default)]
pub struct Peers {
    addresses: BTreeSet<String>,
}

impl Peers {
    pub fn record(&mut self, info: &Info) {
        info.replicas()
            .filter_map(|it| it.address)
            .for_each(|it| self.add(it));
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

/// Records the other replicas of the source's primary, any of which may be promoted later.
pub fn record_peers(server: &mut Server) {
    if !server.info.is_raftkv() {
        // The final check reports a primary that cannot be asked.
        let _ = find_primary(server);
    }
}

/// A sign that the source lacks current data, as far as the source itself knows. Does not wait.
pub fn doubt(server: &mut Server) -> io::Result<Option<String>> {
    server.refresh()?;
    // Every node of raftkv serves current data.
    if server.info.is_raftkv() {
        return Ok(None);
    }
    if server.info.is_link_down() {
        return Ok(Some(
            "the source is a replica without a link to its primary".into(),
        ));
    }
    let slots = server.read_slots()?;
    if slots != server.slots || slots.is_some_and(|it| it.is_migrating) {
        return Ok(Some(
            "hash slots have moved to or from the source, or are moving".into(),
        ));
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
        Verdict::Unknown(why) => report.note_once(&format!(
            "warning: it cannot be known whether the source has the latest writes: {why}. Check \
             which server the application writes to"
        )),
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
    let primary = match find_primary(server) {
        Ok(primary) => primary,
        Err(error) => {
            let offset = server.info.offset();
            let why = format!("the source is a replica whose primary cannot be asked ({error})");
            return Ok(if wait_until(server, |info| info.offset() > offset)? {
                Verdict::Unknown(why)
            } else {
                Verdict::Doubtful(format!("{why} and sends nothing"))
            });
        }
    };
    if !catch_up(server, &primary)? {
        return Ok(Verdict::Doubtful(
            "the source is a replica that stays behind its primary".into(),
        ));
    }
    Ok(judge_primary(server, &primary))
}

/// The `INFO` that counts the application's writes. For a replica that is its primary's, once the
/// replica has those writes: its own count includes expiries, and omits a full synchronization.
pub fn info_on_writes(server: &mut Server) -> io::Result<Info> {
    server.refresh()?;
    if !server.info.is_raftkv()
        && server.info.field("slave_read_only") == "1"
        && !server.info.is_link_down()
        && let Ok(primary) = find_primary(server)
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

fn catch_up(server: &mut Server, primary: &Info) -> io::Result<bool> {
    wait_until(server, |it| {
        it.history() == primary.history() && it.offset() >= primary.offset()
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
fn ask_peer(source: &Url, address: &str) -> io::Result<Info> {
    let info = Info::read(&mut connect_to_peer(source, address, PEER_TIMEOUT)?)?;
    if info.history().is_empty() {
        return Err(io::Error::other("it refuses INFO"));
    }
    Ok(info)
}

/// The primary from which the source's data comes, which may be the source itself.
fn find_primary(server: &mut Server) -> Result<Info, String> {
    let mut info = server.info.clone();
    for _ in 0..MAX_CHAIN {
        let Some(address) = info.primary() else {
            return Ok(info);
        };
        let next = ask_peer(server.url, &address).map_err(|error| format!("{address}: {error}"))?;
        // Behind NAT, the address can belong to an unrelated server.
        if ![next.history(), next.field("master_replid2")].contains(&info.history()) {
            return Err(format!("{address} has other data"));
        }
        server.peers.record(&next);
        server.peers.add(address);
        info = next;
    }
    Err("the chain of replicas does not end".into())
}

/// Looks for a successor among the peers that the primary no longer hears.
fn judge_primary(server: &Server, primary: &Info) -> Verdict {
    let first = &server.first_info;
    let had_replicas = first.field("repl_backlog_active") == "1" && first.replicas().count() == 0;
    // A shard learns of its successor from the cluster.
    if had_replicas && server.peers.addresses.is_empty() && !server.is_shard() {
        return Verdict::Unknown(
            "it has lost a replica, which was an earlier import or may have been promoted".into(),
        );
    }
    let heard = primary
        .replicas()
        .filter(|it| it.lag_seconds < SILENT_SECONDS);
    let heard: BTreeSet<String> = heard.filter_map(|it| it.address).collect();
    let silent = server.peers.addresses.difference(&heard);
    let verdicts =
        silent.map(|address| judge_peer(primary, address, ask_peer(server.url, address)));
    verdicts.max().unwrap_or(Verdict::Current)
}

fn judge_peer(primary: &Info, address: &str, peer: io::Result<Info>) -> Verdict {
    let subject = format!("{address}, which shared the source's data,");
    match peer {
        Ok(peer) if peer.history() == primary.history() || peer.is_link_down() => Verdict::Current,
        Ok(peer) => Verdict::Doubtful(match peer.primary() {
            Some(other) => format!("{subject} now replicates {other}"),
            None => format!("{subject} is now a separate primary"),
        }),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::ConnectionRefused | ErrorKind::ResourceBusy
            ) =>
        {
            Verdict::Unknown(format!("{subject} is down"))
        }
        Err(error) => Verdict::Doubtful(format!(
            "{subject} may have been promoted, and cannot be asked ({error})"
        )),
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
            (
                Ok("role:slave master_replid:b master_link_status:down"),
                "Current",
            ),
            (
                Ok("role:slave master_replid:b master_link_status:up"),
                "Doubtful",
            ),
            (Ok("role:master master_replid:b"), "Doubtful"),
            (Err(ErrorKind::ConnectionRefused), "Unknown"),
            (Err(ErrorKind::TimedOut), "Doubtful"),
        ] {
            let info = peer
                .map(|it| Info(it.replace(' ', "\n")))
                .map_err(io::Error::from);
            let verdict = format!("{:?}", judge_peer(&primary, "peer", info));
            assert!(
                verdict.starts_with(expected),
                "the peer is misjudged: {peer:?}"
            );
        }
    }
}
