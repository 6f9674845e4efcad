//! Rotates a password with the commands of docs/operate/users.md, while the application writes.

use std::fs;
use std::process::Output;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raftkv::client::{Clerk, Login, Options};

use super::{add, assert_done, assert_no, run};
use crate::common::processes::{Cluster, text};
use crate::common::{PATIENCE, resp};
use crate::processes::examples::{Example, blocks, check};

const DAY_ONE: &str = include_str!("../../../docs/operate/day-one.md");
const USERS: &str = include_str!("../../../docs/operate/users.md");

const OLD: &str = "shop";
const NEW: &str = "shop-b";

/// Nothing expires during the test.
const TTL: Duration = Duration::from_secs(3600);

/// The code blocks under a heading.
fn section(page: &str, heading: &str) -> Vec<Vec<Example>> {
    let mut sections = page.split("\n## ");
    blocks(sections.find(|section| section.starts_with(heading)).expect(heading))
}

/// Runs a block as the administrator. Its password files go to the cluster's directory.
fn follow(cluster: &Cluster, block: &[Example]) {
    check("bash", "", block, |shell| {
        shell.current_dir(cluster.dir()).env("RAFTKV_CLUSTER", cluster.addresses().join(","));
        shell.env("RAFTKV_USER", "root").env("RAFTKV_PASSWORD", "root's");
        shell.env("RAFTKV_TIMEOUT", "60s");
    });
}

fn password(cluster: &Cluster, user: &str) -> String {
    let file = cluster.dir().join(format!("{user}-password"));
    fs::read_to_string(file).unwrap().trim_end().to_string()
}

fn cli(cluster: &Cluster, user: &str, words: &str) -> Output {
    let mut command = cluster.cli();
    command.env("RAFTKV_USER", user).env("RAFTKV_PASSWORD", password(cluster, user));
    command.args(words.split(' ')).output().unwrap()
}

fn clerk(cluster: &Cluster, user: &str) -> Clerk {
    let login = Some(Login { user: user.into(), password: password(cluster, user) });
    let options = Options { login, deadline: PATIENCE, ..Options::default() };
    Clerk::with_options(cluster.addresses(), options).unwrap()
}

/// A Redis client in the application's database.
fn redis(cluster: &Cluster, user: &str) -> resp::Client {
    let mut client = resp::Client::connect(cluster.address(1));
    client.wait_for(&format!("AUTH {user} {}", password(cluster, user)), "+OK\r\n");
    assert_eq!(client.ask("SELECT 3"), "+OK\r\n");
    client
}

/// A user's line in `kvcli user list`, without the name.
fn grants(cluster: &Cluster, user: &str) -> String {
    let (listed, name) = (run(cluster, "root", "user list"), format!("name={user} "));
    let line = text(&listed.stdout).lines().find_map(|line| line.strip_prefix(name.as_str()));
    line.expect(user).to_string()
}

/// A process of the application. It counts orders from its start to its end, and no write may fail.
struct Worker {
    running: SyncSender<()>,
    thread: JoinHandle<i64>,
}

impl Worker {
    fn start(clerk: Clerk) -> Self {
        let order = move || clerk.add("shop/orders", 1).expect("the application had an outage");
        order();
        let (running, stopped) = mpsc::sync_channel::<()>(1);
        let thread = thread::spawn(move || {
            let mut orders = 1;
            loop {
                let signal = stopped.recv_timeout(Duration::from_millis(10));
                order();
                orders += 1;
                if signal == Err(RecvTimeoutError::Disconnected) {
                    return orders;
                }
            }
        });
        Self { running, thread }
    }

    /// Ends the process after one more order, and returns how many it has counted.
    fn stop(self) -> i64 {
        drop(self.running);
        self.thread.join().unwrap()
    }
}

#[test]
fn a_rotation_causes_no_outage_and_carries_over_keys_but_no_lease_lock_or_session() {
    let cluster = Cluster::steady(3, &[]);
    cluster.await_newest_version();
    assert_done(&add(&cluster, "root", &["--admin"]));
    follow(&cluster, &section(DAY_ONE, "5. Add a user per application")[0]);
    let steps = section(USERS, "Rotating a password without an outage");
    let [add_new_user, remove_old_user] = &steps[..] else {
        panic!("the procedure has {} code blocks", steps.len());
    };

    // The old process holds a lease, a lock, a session and a Redis lock.
    let old_worker = Worker::start(clerk(&cluster, OLD));
    let granted = cli(&cluster, OLD, "lease grant 1h");
    assert_done(&granted);
    let lease = text(&granted.stdout).trim();
    assert_done(&cli(&cluster, OLD, &format!("put shop/instance old --lease {lease}")));
    let old_clerk = clerk(&cluster, OLD);
    let old_lock = old_clerk.lock("shop", "old", TTL, PATIENCE).unwrap().expect("it is free");
    let mut old_redis = redis(&cluster, OLD);
    let opened = old_redis.ask("ONCE OPEN");
    let session = opened.strip_prefix(':').expect(&opened).trim_end();
    let visit = format!("ONCE {session} 1 INCR visits");
    assert_eq!(old_redis.ask(&visit), ":1\r\n");
    assert_eq!(old_redis.ask("SET mutex old NX EX 3600"), "+OK\r\n");

    follow(&cluster, add_new_user);
    assert_eq!(grants(&cluster, NEW), grants(&cluster, OLD));
    let new_worker = Worker::start(clerk(&cluster, NEW));
    let (new_clerk, mut new_redis) = (clerk(&cluster, NEW), redis(&cluster, NEW));

    // Both users see the same keys, which include Redis locks.
    assert_eq!(text(&cli(&cluster, NEW, "get shop/instance").stdout), "old");
    assert_eq!(new_redis.ask("SET mutex new NX"), "$-1\r\n");
    assert_eq!(new_redis.ask("EXPIRE mutex 3600"), ":1\r\n");

    // Only the old user can renew its leases, of which one is that of the lock.
    let listed = run(&cluster, "root", "lease list");
    let ids = text(&listed.stdout).split_whitespace().filter_map(|word| word.strip_prefix("id="));
    let ids = Vec::from_iter(ids);
    assert_eq!(ids.len(), 2, "{listed:?}");
    for id in ids {
        let renew = format!("lease keep {id} --once");
        assert_no(&cli(&cluster, NEW, &renew), "belongs to another user");
        assert_done(&cli(&cluster, OLD, &renew));
    }
    assert!(new_clerk.lock("shop", "new", TTL, Duration::from_millis(100)).unwrap().is_none());

    // Only the old user can resume its session.
    let refused = new_redis.ask(&visit);
    assert!(refused.starts_with("-ERR there is no such session"), "{refused}");
    assert_eq!(old_redis.ask(&visit), ":1\r\n");

    // The old process ends, and its lock passes on.
    drop(old_lock);
    let old_orders = old_worker.stop();
    let new_lock = new_clerk.lock("shop", "new", TTL, PATIENCE).unwrap().expect("it was released");
    follow(&cluster, remove_old_user);

    // What is left of the old process has no access, and its lease stays.
    assert_no(&cli(&cluster, OLD, "get shop/instance"), "there is no such user");
    assert_eq!(old_redis.rest(), "");
    assert_eq!(text(&cli(&cluster, NEW, "get shop/instance").stdout), "old");
    let renew = format!("lease keep {lease} --once");
    assert_no(&cli(&cluster, NEW, &renew), "belongs to another user");

    assert!(new_lock.is_held());
    assert_eq!(new_redis.ask("GET visits"), resp::bulk("1"));
    let orders = old_orders + new_worker.stop();
    assert_eq!(text(&cli(&cluster, NEW, "get shop/orders").stdout), orders.to_string());
}
