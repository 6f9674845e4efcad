//! How the holder of a lock learns of its loss, and what follows.
//!
//! The holder's [`Link`] turns every TTL into an hour. The client thus renews and loses its leases
//! quickly, while the cluster expires none, however busy the machine is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use raftkv::client::{Answered, CallError, Clerk, Lease, Lock, Options, Stop, Tcp, Transport};
use raftkv::kv::{Command, Expiry, LeaseId, Op, Revision, Step};
use raftkv::raft::Index;
use raftkv::wire::client::{Answer, Ask};
use raftkv::wire::codec;

use crate::common::{Nodes, PATIENCE, wait_until};

const TTL: Duration = Duration::from_millis(450);

/// What happens to the holder's reads.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Reads {
    #[default]
    Pass,
    Hang,
    Fail,
    AreDenied,
}

#[derive(Default)]
struct Traffic {
    renewals_hang: bool,
    reads: Reads,
    /// The sequence numbers of each lease's renewals, so that a retry does not count.
    renewals: BTreeMap<LeaseId, BTreeSet<u64>>,
    reads_begun: usize,
    reads_answered: usize,
}

/// The holder's transport, which counts and disturbs its requests.
struct Link {
    tcp: Tcp,
    traffic: Mutex<Traffic>,
    changed: Condvar,
}

impl Link {
    fn set(&self, change: impl FnOnce(&mut Traffic)) {
        change(&mut self.traffic.lock());
        self.changed.notify_all();
    }

    fn renewals(&self, lease: LeaseId) -> usize {
        self.traffic.lock().renewals.get(&lease).map_or(0, BTreeSet::len)
    }

    /// Waits until a lease has begun three more renewals, so that two have ended.
    fn await_renewals(&self, lease: LeaseId, failure: &str) {
        let goal = self.renewals(lease) + 3;
        wait_until(failure, || self.renewals(lease) >= goal);
    }

    /// Lengthens a grant, and counts or delays a renewal.
    fn intercept(&self, mut command: Command) -> Ask {
        if let Command::Execute { seq, op: Op::Transact(transaction), .. } = &mut command {
            match transaction.then.first_mut() {
                Some(Step::Grant { ttl_ms }) => *ttl_ms = 3_600_000,
                Some(Step::Renew { lease }) => {
                    let mut traffic = self.traffic.lock();
                    traffic.renewals.entry(*lease).or_default().insert(*seq);
                    self.changed.wait_while(&mut traffic, |traffic| traffic.renewals_hang);
                }
                _ => {}
            }
        }
        Ask::Submit(command.to_bytes())
    }
}

impl Transport for Link {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        // A delayed request still gets its answer, which counts as one attempt.
        let send = |ask: &Ask| self.tcp.call(server, ask, known, PATIENCE, stop);
        match ask {
            Ask::Submit(command) => send(&self.intercept(codec::decode(command).unwrap())),
            Ask::Query(_) => {
                let mut traffic = self.traffic.lock();
                traffic.reads_begun += 1;
                self.changed.wait_while(&mut traffic, |traffic| traffic.reads == Reads::Hang);
                match traffic.reads {
                    Reads::Fail => return Err(CallError::NotSent("cut".into())),
                    Reads::AreDenied => return Ok(Answer::Denied("no grant".into()).into()),
                    Reads::Pass | Reads::Hang => drop(traffic),
                }
                send(ask).inspect(|_| self.traffic.lock().reads_answered += 1)
            }
            _ => self.tcp.call(server, ask, known, timeout, stop),
        }
    }
}

struct Scene {
    link: Arc<Link>,
    holder: Clerk,
    /// A client with an ordinary transport.
    other: Clerk,
    nodes: Nodes,
}

impl Scene {
    fn new() -> Self {
        let nodes = Nodes::start(1);
        let servers = [nodes.address(0).to_string()];
        let options = Options::default();
        let tcp = Tcp::new(options.cluster.clone());
        let link = Arc::new(Link { tcp, traffic: Mutex::default(), changed: Condvar::new() });
        let holder = Clerk::over(link.clone(), servers.clone(), options).unwrap();
        Self { link, holder, other: Clerk::connect(servers).unwrap(), nodes }
    }

    fn acquire(&self) -> (Lock, LeaseId) {
        let lock = self.holder.lock("job", "holder", TTL, PATIENCE).unwrap().expect("it is free");
        let lease = self.lease_of(lock.key());
        (lock, lease)
    }

    fn lease_of(&self, key: &[u8]) -> LeaseId {
        match self.other.expiry(key).unwrap() {
            Some(Expiry::Lease(lease)) => lease,
            other => panic!("the key has no lease: {other:?}"),
        }
    }

    /// Blocks renewals until all leases are overdue. Returns a plain lease, the last to be so.
    fn begin_outage(&self) -> Lease {
        self.link.set(|traffic| traffic.renewals_hang = true);
        let plain = self.holder.lease(TTL).unwrap();
        assert!(plain.wait_until_lost(PATIENCE));
        plain
    }

    fn end_outage(&self) {
        self.link.set(|traffic| traffic.renewals_hang = false);
    }

    /// Sends Redis commands, separated by semicolons. `KEY` stands for `key`.
    fn run(&self, commands: &str, key: &[u8]) {
        let mut client = self.nodes.client(0);
        for command in commands.replace("KEY", str::from_utf8(key).unwrap()).split("; ") {
            let reply = client.ask(command);
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
    }

    /// Waits until a second contender has queued. Returns its key and token.
    fn await_waiter(&self, first: &Lock) -> (Bytes, Revision) {
        let leases = || self.other.leases().unwrap();
        wait_until("the waiter does not queue", || leases().len() == 2);
        let mut keys =
            leases().into_iter().flat_map(|lease| self.other.lease_keys(lease.id).unwrap());
        let key = keys.find(|key| key != first.key()).unwrap();
        let token = self.other.get_versioned(&key).unwrap().unwrap().created;
        (key, token)
    }
}

#[test]
fn a_reported_loss_is_final_and_only_dropping_the_lock_revokes_it() {
    let reports: [fn(&Lock) -> bool; 3] = [
        |lock| !lock.is_held(),
        |lock| lock.left().is_zero(),
        |lock| lock.wait_until_lost(Duration::ZERO),
    ];
    let scene = Scene::new();
    for is_lost in reports {
        let (lock, lease) = scene.acquire();
        let plain = scene.begin_outage();
        assert!(is_lost(&lock));
        // A renewal that has begun may not have reached the link yet.
        let most = scene.link.renewals(lease) + 1;

        scene.end_outage();
        scene.link.await_renewals(plain.id(), "a plain lease is not renewed after an outage");
        wait_until("a plain lease stays lost", || plain.is_held());
        assert!(reports.iter().all(|is_lost| is_lost(&lock)), "a lost lock came back");
        assert!(scene.link.renewals(lease) <= most, "a lost lock is renewed");

        assert!(scene.other.lock_holder("job").unwrap().is_some(), "it was revoked too early");
        lock.release().unwrap();
        assert_eq!(scene.other.lock_holder("job").unwrap(), None, "it was not revoked");
    }
}

#[test]
fn releasing_a_lost_lock_succeeds_after_its_lease_has_ended() {
    let scene = Scene::new();
    let (lock, lease) = scene.acquire();
    let _plain = scene.begin_outage();
    assert!(!lock.is_held());
    scene.other.revoke(lease).unwrap();
    assert_eq!(lock.release(), Ok(()));
    scene.end_outage();
}

#[test]
fn a_lock_survives_an_outage_that_its_holder_did_not_notice() {
    let scene = Scene::new();
    let (_lock, lease) = scene.acquire();
    let _plain = scene.begin_outage();
    scene.end_outage();
    scene.link.await_renewals(lease, "the lock was given up");
}

#[test]
fn a_waiter_keeps_its_place_through_an_outage() {
    let scene = Scene::new();
    let first = scene.other.lock("job", "first", 10 * PATIENCE, PATIENCE).unwrap().unwrap();
    thread::scope(|scope| {
        let waiter = scope.spawn(|| scene.acquire().0.token());
        let (_, token) = scene.await_waiter(&first);
        let _plain = scene.begin_outage();
        // A waiter polls the queue only while its lease is overdue.
        let goal = scene.link.traffic.lock().reads_begun + 2;
        wait_until("the outage is not noticed", || scene.link.traffic.lock().reads_begun >= goal);

        scene.end_outage();
        drop(first);
        assert_eq!(waiter.join().ok(), Some(token), "the waiter lost its place");
    });
}

#[test]
fn a_waiter_whose_key_was_created_again_queues_again() {
    let scene = Scene::new();
    let first = scene.other.lock("job", "first", 10 * PATIENCE, PATIENCE).unwrap().unwrap();
    thread::scope(|scope| {
        let waiter = scope.spawn(|| scene.acquire().0);
        let (key, token) = scene.await_waiter(&first);
        let lease = scene.lease_of(&key);
        scene.other.txn().delete(&key).put_with(&key, "copy", lease).commit().unwrap();
        drop(first);
        assert!(
            waiter.join().unwrap().token() > token,
            "the waiter took a key that is not its own"
        );
    });
}

#[test]
fn the_next_check_tells_a_holder_that_its_key_is_gone() {
    let scene = Scene::new();
    for commands in [
        "DEL KEY",
        "FLUSHDB",
        "FLUSHALL",
        "RENAME KEY elsewhere",
        "PEXPIREAT KEY 1",
        "MULTI; DEL KEY; SET KEY holder; EXEC",
        "MULTI; DEL KEY; HSET KEY field value; EXEC",
    ] {
        let (lock, _) = scene.acquire();
        scene.run(commands, lock.key());
        let begun = scene.link.traffic.lock().reads_begun;
        let is_lost = lock.wait_until_lost(PATIENCE);
        let checks = scene.link.traffic.lock().reads_begun - begun;
        assert!(is_lost && checks <= 1, "the holder does not notice {commands}: {checks} checks");
        scene.run("DEL KEY", lock.key());
    }
}

#[test]
fn a_lock_survives_a_new_value_and_deletions_of_other_keys() {
    let scene = Scene::new();
    let (lock, lease) = scene.acquire();
    scene.run("SET KEY other; SET lock/job/x y; DEL lock/job/x", lock.key());
    scene.run("SELECT 1; SET KEY other; DEL KEY; FLUSHDB", lock.key());
    let goal = scene.link.traffic.lock().reads_answered + 3;
    wait_until("the checks have ended", || scene.link.traffic.lock().reads_answered >= goal);
    scene.link.await_renewals(lease, "the lock was given up");
}

#[test]
fn a_check_without_an_answer_neither_ends_a_lock_nor_delays_its_renewals() {
    let scene = Scene::new();
    for reads in [Reads::AreDenied, Reads::Hang, Reads::Fail] {
        let (lock, lease) = scene.acquire();
        scene.link.set(|traffic| traffic.reads = reads);
        let begun = scene.link.traffic.lock().reads_begun;
        wait_until("the key is not checked", || scene.link.traffic.lock().reads_begun > begun);
        scene.link.await_renewals(lease, &format!("renewals end when reads {reads:?}"));

        scene.other.delete(lock.key()).unwrap();
        scene.link.set(|traffic| traffic.reads = Reads::Pass);
        assert!(lock.wait_until_lost(PATIENCE), "checks do not resume after reads {reads:?}");
    }
}
