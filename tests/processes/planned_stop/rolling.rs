//! Rolling restarts under load on all protocols. No client repeats a request, so the store must end
//! up with exactly the writes that were acknowledged.
//!
//! The test of ten restarts runs on `RAFTKV_RESTART_CLUSTERS` clusters (1), one after the other.
//! With many clusters, set `RAFTKV_BIN_DIR` to an optimised build, or the test takes too long.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{env, thread};

use parking_lot::Mutex;
use raftkv::testkit::resp::{Version, read_reply};

use super::{assert_clean, keys, put};
use crate::common::processes::Cluster;
use crate::common::resp::strings;
use crate::common::{PATIENCE, STEADY, grpc, wait_for_count};
use crate::processes::load::Load;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Producer,
    Worker,
    Pipeline,
    Script,
    Http,
    Etcd,
}

const KINDS: [Kind; 6] =
    [Kind::Producer, Kind::Worker, Kind::Pipeline, Kind::Script, Kind::Http, Kind::Etcd];

#[derive(Default)]
struct Clients {
    has_ended: AtomicBool,
    /// The load is light between the stops, so that the store stays small and a restart short.
    is_stopping: AtomicBool,
    last_number: AtomicU64,
    /// The acknowledged requests of each kind, at each node.
    counts: [[AtomicU64; KINDS.len()]; 3],
    written: Mutex<BTreeSet<String>>,
    pushed: Mutex<Vec<String>>,
    popped: Mutex<Vec<String>>,
}

impl Clients {
    fn run(&self, kind: Kind, place: usize, node: SocketAddr) {
        while !self.has_ended.load(Ordering::SeqCst) {
            let connected = TcpStream::connect(node);
            if connected.and_then(|socket| self.use_connection(kind, place, socket)).is_err() {
                thread::park_timeout(Duration::from_millis(20));
            }
        }
    }

    fn use_connection(&self, kind: Kind, place: usize, socket: TcpStream) -> io::Result<()> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        let mut etcd =
            matches!(kind, Kind::Etcd).then(|| socket.try_clone().map(grpc::Client::over));
        let mut connection = BufReader::new(socket);

        while !self.has_ended.load(Ordering::SeqCst) {
            if !self.is_stopping.load(Ordering::SeqCst) {
                thread::park_timeout(Duration::from_millis(100));
            }
            let name = format!("{kind:?}{}", self.last_number.fetch_add(1, Ordering::SeqCst));
            match kind {
                Kind::Producer => {
                    send(&connection, &format!("LPUSH jobs {name}\r\n"))?;
                    reply(&mut connection)?;
                    self.pushed.lock().push(name);
                }
                Kind::Worker => {
                    send(&connection, "BRPOP jobs 0.1\r\n")?;
                    self.popped.lock().extend(reply(&mut connection)?.into_iter().skip(1));
                }
                Kind::Pipeline => {
                    // `WATCH` ends a batch.
                    send(&connection, &format!("SET {name}a x\r\nWATCH a\r\nSET {name}b x\r\n"))?;
                    for suffix in [Some("a"), None, Some("b")] {
                        reply(&mut connection)?;
                        self.written.lock().extend(suffix.map(|suffix| format!("{name}{suffix}")));
                    }
                }
                Kind::Script => {
                    // A new script is suspected if its leader leaves it unanswered.
                    send(&connection, &format!("EVAL \"redis.call('SET', '{name}', 1)\" 0\r\n"))?;
                    reply(&mut connection)?;
                    self.written.lock().insert(name);
                }
                Kind::Http => {
                    let head = "HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1";
                    send(&connection, &format!("PUT /keys/{name} {head}\r\n\r\nx"))?;
                    http_response(&mut connection)?;
                    self.written.lock().insert(name);
                }
                Kind::Etcd => {
                    let etcd = etcd.as_mut().unwrap().as_mut().unwrap();
                    etcd.send("KV/Put", &put(&name));
                    match etcd.try_receive()? {
                        Ok(_) => self.written.lock().insert(name),
                        Err(why) if why.contains("reset") => return Ok(()),
                        Err(why) => panic!("{name}: {why}"),
                    };
                }
            }
            self.counts[place][kind as usize].fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Waits until each kind of client is served by this node.
    fn await_load(&self, place: usize) {
        for (kind, count) in KINDS.iter().zip(&self.counts[place]) {
            let count = || count.load(Ordering::SeqCst);
            wait_for_count(&format!("replies to {kind:?}"), count() + 2, count);
        }
    }
}

fn send(connection: &BufReader<TcpStream>, text: &str) -> io::Result<()> {
    connection.get_ref().write_all(text.as_bytes())
}

fn reply(connection: &mut BufReader<TcpStream>) -> io::Result<Vec<String>> {
    let reply = String::from_utf8(read_reply(connection, Version::Any)?).unwrap();
    assert!(!reply.starts_with('-'), "{reply}");
    Ok(strings(&reply))
}

fn http_response(connection: &mut BufReader<TcpStream>) -> io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if connection.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    assert!(head.starts_with("HTTP/1.1 2"), "{head}");
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    io::Read::read_exact(connection, &mut vec![0; len.map_or(0, |len| len.parse().unwrap())])
}

fn restart_under_load(restarts: usize) {
    let mut cluster = Cluster::start_as(3, |cluster| {
        let election = STEADY.as_millis().to_string();
        (1..=3).for_each(|id| cluster.give(id, &["--election-ms", &election]));
        cluster.use_prebuilt_nodes();
    });
    cluster.await_newest_version();
    let clients = &Clients::default();
    let native = Load::start(&cluster, 1);

    thread::scope(|scope| {
        scopeguard::defer!(clients.has_ended.store(true, Ordering::SeqCst));
        for (place, id) in cluster.ids().into_iter().enumerate() {
            let node = cluster.address(id);
            for kind in KINDS {
                scope.spawn(move || clients.run(kind, place, node));
            }
        }

        for restart in 0..restarts {
            // The leader, and then each follower.
            let id = (cluster.leader() - 1 + restart as u64) % 3 + 1;
            clients.is_stopping.store(true, Ordering::SeqCst);
            (0..3).for_each(|place| clients.await_load(place));
            assert_clean(&cluster.stop(id).unwrap());
            clients.is_stopping.store(false, Ordering::SeqCst);
            cluster.restart([id]).unwrap();
            clients.await_load(id as usize - 1);
            native.await_more(2);
        }
    });

    native.stop().check(&cluster.clerk());
    let mut redis = cluster.redis(1);
    let mut delivered = clients.popped.lock().clone();
    delivered.extend(strings(&redis.ask("LRANGE jobs 0 -1")));
    let mut pushed = clients.pushed.lock().clone();
    pushed.sort();
    delivered.sort();
    let differing = pushed.iter().zip(&delivered).find(|(pushed, delivered)| pushed != delivered);
    assert!(pushed == delivered, "a job is lost or unacknowledged, near {differing:?}");

    let is_ours = |key: &String| KINDS.iter().any(|kind| key.starts_with(&format!("{kind:?}")));
    let stored = BTreeSet::from_iter(keys(&mut redis).into_iter().filter(is_ours));
    let written = clients.written.lock();
    let differing = Vec::from_iter(stored.symmetric_difference(&written));
    assert!(differing.is_empty(), "executed but unanswered, or the reverse: {differing:?}");
}

#[test]
fn a_rolling_restart_loses_no_job_and_leaves_no_executed_request_unanswered() {
    restart_under_load(3);
}

#[test]
fn ten_restarts_lose_no_job_and_leave_no_executed_request_unanswered() {
    // In one cluster, each start would replay more than the last.
    let clusters = env::var("RAFTKV_RESTART_CLUSTERS").map_or(1, |it| it.parse().unwrap());
    (0..clusters).for_each(|_: u32| restart_under_load(10));
}
