//! TTLs end on time although the cluster was down, or its keys were in a backup.

use std::time::Duration;
use std::{fs, thread};

use crate::common::processes::{Cluster, text};
use crate::common::wait_until;

#[test]
fn an_expired_token_returns_neither_after_a_restart_nor_from_a_backup() {
    let mut cluster = Cluster::start_newest(1, &[]);
    let mut redis = cluster.redis(1);
    for line in ["SET token v EX 3", "SET lasting v EX 1000", "HSETEX user EX 3 FIELDS 1 token v"] {
        assert!(!redis.ask(line).starts_with('-'), "{line}");
    }
    let file = cluster.back_up("backup");
    cluster.kill([1]).unwrap();
    // An outage counts from its second second on.
    thread::sleep(Duration::from_millis(4500));

    let check = |cluster: &Cluster, when: &str| {
        let clerk = cluster.clerk();
        assert_eq!(clerk.get("token").unwrap(), None, "{when}");
        let mut redis = cluster.redis(1);
        assert_eq!(redis.ask("EXISTS token user"), ":0\r\n", "{when}");
        let left: u64 = redis.ask("TTL lasting")[1..].trim_end().parse().unwrap();
        assert!((900..=997).contains(&left), "{when}: {left}");
    };
    cluster.restart([1]).unwrap();
    check(&cluster, "after a restart");
    wait_until("no log line has the outage's length", || {
        fs::read_to_string(cluster.log(1)).unwrap().contains("an outage of ")
    });

    cluster.redis(1).ask("FLUSHALL");
    let restored = cluster.run(&["-o", "json", "restore", file.to_str().unwrap()]);
    assert!(text(&restored.stdout).contains(r#""restored":1"#), "{restored:?}");
    check(&cluster, "after kvcli restore");

    cluster.kill([1]).unwrap();
    cluster.restore(&file, [1]);
    cluster.restart([1]).unwrap();
    check(&cluster, "after kvnode restore");
}
