//! One client's expensive requests beside the requests of others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use raftkv::kv::{Kv, Limits};
use raftkv::raft::Payload;
use serde_json::json;

use crate::common::native::clerk_at;
use crate::common::resp::{Client, strings};
use crate::common::{Nodes, PATIENCE, gateway, wait_until};

/// Fills the sorted set `large`, and returns a command that takes long to read it.
fn expensive_read(client: &mut Client) -> &'static str {
    for first in (0..20_000).step_by(5000) {
        let members = (first..first + 5000).map(|member| format!(" {member} {member}"));
        client.ask(&format!("ZADD large{}", members.collect::<String>()));
    }
    "ZINTERCARD 2 large large"
}

#[test]
fn an_expensive_read_at_any_node_sees_the_writes_before_it() {
    let nodes = Nodes::steady(3);
    let mut writer = nodes.client(nodes.leader());
    let read = expensive_read(&mut writer);
    for (place, added) in (0..3).cycle().zip(1..=9) {
        writer.ask(&format!("ZADD large 0 new{added}"));
        let mut reader = nodes.client(place);
        reader.write(format!("ZCARD large\r\n{read}\r\nSET k {added}\r\n{read}\r\n").as_bytes());
        let count = format!(":{}\r\n", 20_000 + added);
        let replies = [(); 4].map(|()| reader.answer());
        assert_eq!(replies, [&count, &count, "+OK\r\n", &count]);
    }
    let members = strings(&nodes.client(0).ask("ZRANGE large 0 -1"));
    assert_eq!(members.len(), 20_009);
}

#[test]
fn an_expensive_read_holds_no_lock_that_a_write_needs() {
    let nodes = Nodes::steady(1);
    let (mut reader, mut writer) = (nodes.client(0), nodes.client(0));
    let read = format!("{}\r\n", expensive_read(&mut writer));
    reader.write(format!("MULTI\r\n{}", read.repeat(100)).as_bytes());
    (0..=100).for_each(|_| drop(reader.answer()));
    let has_ended = AtomicBool::new(false);
    let writes = thread::scope(|scope| {
        scope.spawn(|| {
            assert!(reader.ask("EXEC").starts_with("*100\r\n:20000\r\n"));
            has_ended.store(true, Ordering::SeqCst);
        });
        let writes = (0..50).take_while(|_| {
            assert_eq!(writer.ask("SET k v"), "+OK\r\n");
            !has_ended.load(Ordering::SeqCst)
        });
        writes.count()
    });
    assert_eq!(writes, 50, "writes wait for an expensive read");
}

#[test]
#[cfg(feature = "lua")]
fn leases_are_renewed_while_a_script_runs() {
    let limit = Some(Kv::MAX_SCRIPT_TIME_LIMIT);
    let nodes = Nodes::of_store(|| Kv::new(Limits::default()).with_script_time_limit(limit));
    let at = nodes.address(0);
    let clerk = clerk_at(vec![at.to_string()], PATIENCE);
    let lease = clerk.grant(Duration::from_secs(600)).unwrap();
    let has_ended = AtomicBool::new(false);
    let renewals = thread::scope(|scope| {
        scope.spawn(|| {
            let reply = nodes.client(0).eval("while true do end", "0");
            assert!(reply.contains("time limit"), "{reply}");
            has_ended.store(true, Ordering::SeqCst);
        });
        // A renewal counts if it began while the script held up a write.
        let mut writer = nodes.client(0);
        writer
            .socket()
            .set_read_timeout(Some(Duration::from_millis(300)))
            .unwrap();
        loop {
            writer.send("SET k v");
            if writer.try_answer().is_err() || has_ended.load(Ordering::SeqCst) {
                break;
            }
        }
        clerk.renew(lease).unwrap();
        let request = json!({"ID": lease.to_string()});
        let mut stream = gateway::Client::connect(at, "");
        assert_eq!(stream.stream("lease/keepalive", &request.to_string()), 200);
        let reply = stream.chunk().unwrap();
        assert_eq!(reply["result"]["TTL"], "600", "{reply}");
        !has_ended.load(Ordering::SeqCst)
    });
    assert!(renewals, "renewals wait for the script");
}

#[test]
fn leases_are_renewed_while_a_transaction_runs() {
    let nodes = Nodes::steady(1);
    let (at, mut slow) = (nodes.address(0), nodes.client(0));
    let read = format!("{}\r\n", expensive_read(&mut slow));
    let clerk = clerk_at(vec![at.to_string()], PATIENCE);
    let lease = clerk.grant(Duration::from_secs(600)).unwrap();
    slow.write(format!("MULTI\r\nINCR n\r\n{}", read.repeat(200)).as_bytes());
    (0..=201).for_each(|_| drop(slow.answer()));
    // The transaction is the only long command.
    let is_long = |it: &Payload| matches!(it, Payload::Command(bytes) if bytes.len() > 2000);
    let is_running = || {
        nodes.nodes[0].with_raft(|raft| {
            let mut unapplied = raft.applied_index() + 1..=raft.commit();
            unapplied.any(|index| is_long(&raft.entry(index).unwrap().payload))
        })
    };
    slow.send("EXEC");
    wait_until("the transaction is not committed", is_running);
    clerk.renew(lease).unwrap();
    let request = json!({"ID": lease.to_string()});
    let mut stream = gateway::Client::connect(at, "");
    assert_eq!(stream.stream("lease/keepalive", &request.to_string()), 200);
    assert_eq!(stream.chunk().unwrap()["result"]["TTL"], "600");
    assert!(is_running(), "renewals wait for the transaction");
    assert!(slow.answer().starts_with("*201\r\n"));
}
