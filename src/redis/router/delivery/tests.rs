use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::frontend::local_state::tests::node_at;
use crate::kv::redis::table::READ;
use crate::net::TestConnection;
use crate::redis::OutageErrors;
use crate::redis::pubsub::notifier::Listeners;
use crate::redis::router::tests::{start, take_task, unflushed_acceptor};
use crate::resp::binary::put_value;
use crate::testkit::FakeNode;

/// Encodes the store's response to jobs of one command each. `Some` is a command's reply. `None`
/// says that the command would write, so the router must send it again through the log.
fn response_of(jobs: &[Option<Value>]) -> Reply {
    let mut out = vec![1];
    for reply in jobs {
        reply.iter().for_each(|reply| put_value(&mut out, reply));
        out.extend([0, reply.is_none().into(), 0, 0]);
    }
    Reply::Value(Some(out.into()))
}

fn received(client: &mut TestConnection) -> String {
    String::from_utf8(client.receive().unwrap()).unwrap()
}

#[test]
fn a_response_with_too_few_or_too_many_results_fails_every_client() {
    let acceptor = unflushed_acceptor(&FakeNode::new());
    let error = "-ERR unexpected reply from the cluster: wrong reply type\r\n";
    for (results, expected) in [(0, error), (1, error), (2, "+OK\r\n"), (3, error)] {
        let (clients, tasks): (Vec<_>, _) = (0..2).map(|_| start(&acceptor, "SET a 1")).unzip();
        let sent = Sent { needs: WRITE, began: Duration::ZERO };
        let reply = response_of(&vec![Some(Value::OK); results]);
        acceptor.server.router.distribute(tasks, sent, reply, &mut Replies::new());
        for mut client in clients {
            assert_eq!(received(&mut client), expected, "{results} results");
        }
    }
}

#[test]
fn a_wrong_prediction_is_retried_as_a_write_and_doubles_the_evidence_for_the_next() {
    let mut node = FakeNode::new();
    let acceptor = unflushed_acceptor(&node);
    let router = &acceptor.server.router;
    let mut client = TestConnection::new(&acceptor, &mut node).unwrap();
    let attempts = [
        (false, Some(Value::Null)),
        (true, Some(Value::Null)),
        (true, None),
        (false, Some(Value::text("job"))),
        (false, Some(Value::Null)),
        (false, Some(Value::Null)),
        (true, Some(Value::Null)),
    ];

    for (place, (is_tentative, reply)) in attempts.into_iter().enumerate() {
        if router.groups.lock().is_empty() {
            client.send(b"LPOP jobs\r\n");
            client.hear(&mut node);
        }
        let task = take_task(router);
        assert_eq!(task.is_tentative, is_tentative, "attempt {place}");
        let sent = Sent { needs: task.needs(task.load()), began: Duration::ZERO };
        router.distribute(vec![task], sent, response_of(&[reply]), &mut Replies::new());
    }
    assert_eq!(received(&mut client), "$-1\r\n$-1\r\n$3\r\njob\r\n$-1\r\n$-1\r\n$-1\r\n");
}

#[test]
fn only_a_tentative_write_that_needs_the_log_is_not_counted_as_a_request() {
    for (needs, reply, expected) in [
        (TENTATIVE, None, 0),
        (TENTATIVE, Some(Value::Null), 1),
        (READ, None, 1),
        (WRITE, Some(Value::Null), 1),
    ] {
        let acceptor = unflushed_acceptor(&FakeNode::new());
        let router = &acceptor.server.router;
        let (_client, task) = start(&acceptor, if needs == READ { "GET a" } else { "LPOP a" });
        router.forwarder.attach(node_at(1));

        let case = format!("{needs}, {reply:?}");
        let sent = Sent { needs, began: Duration::ZERO };
        router.distribute(vec![task], sent, response_of(&[reply]), &mut Replies::new());
        assert_eq!(router.forwarder.node().unwrap().requests.served(), expected, "{case}");
    }
}

#[test]
fn a_job_counts_as_refused_by_the_whole_code_of_its_first_refusal() {
    let error = |text: &'static str| Value::error(text);
    for (replies, expected) in [
        (vec![], Outcome::Ok),
        (vec![error("OOM full")], Outcome::Refused),
        (vec![error("NOPERM no")], Outcome::Denied),
        (vec![error("OOMPH full"), error("NOPERMS no"), error("ERR OOM full")], Outcome::Ok),
        (vec![Value::Simple("OOM full".into()), Value::text("NOPERM no")], Outcome::Ok),
        (vec![Value::OK, error("ERR no"), error("OOM full"), Value::OK], Outcome::Refused),
        (vec![error("NOPERM no"), error("OOM full")], Outcome::Denied),
    ] {
        let result = JobResult::of(1, &replies, End::Stopped);
        assert_eq!(outcome_of_job(&result), expected, "{replies:?}");
    }
}

#[test]
fn the_last_revision_follows_only_a_higher_result() {
    let acceptor = unflushed_acceptor(&FakeNode::new());
    let router = &acceptor.server.router;
    for (revision, expected) in [(1, 1), (5, 5), (4, 5), (5, 5), (6, 6)] {
        let (_client, task) = start(&acceptor, "GET a");
        let result = JobResult::of(revision, &[Value::Null], End::Stopped);
        router.deliver(task, result, &mut Replies::new());
        assert_eq!(router.last_revision(), expected, "after {revision}");
    }
}

#[test]
fn a_read_that_needs_the_log_is_logged_unless_it_is_slow_and_can_run_locally() {
    for (command, has_node, expected) in [
        ("GET a", false, "logged alone"),
        ("GET a", true, "logged alone"),
        ("KEYS *", false, "logged alone"),
        ("KEYS *", true, "local"),
        ("LPOP a", false, "batched"),
        ("SUNIONSTORE a b", true, "batched"),
    ] {
        let acceptor = unflushed_acceptor(&FakeNode::new());
        let router = &acceptor.server.router;
        let (_client, task) = start(&acceptor, command);
        if has_node {
            router.forwarder.attach(node_at(1));
        }

        router.deliver(task, JobResult::of(1, &[], End::NeedsLog), &mut Replies::new());
        let local = router.local.lock().pop();
        let next = match local {
            Some((LocalRead::AfterWrite, _)) => "local",
            _ if take_task(router).is_logged => "logged alone",
            _ => "batched",
        };
        assert_eq!(next, expected, "{command}, with a node: {has_node}");
    }
}

#[test]
fn a_failed_job_ends_its_batch_only_for_a_standalone_client_and_an_unknown_outcome() {
    for (errors, failure, expected) in [
        (OutageErrors::Cluster, Failure::Unknown, Some("-UNKNOWN why\r\n")),
        (OutageErrors::Standalone, Failure::NoLeader, Some("-LOADING why\r\n")),
        (OutageErrors::Standalone, Failure::Unknown, None),
    ] {
        let mut acceptor = unflushed_acceptor(&FakeNode::new());
        Arc::get_mut(&mut acceptor.server).unwrap().outage_errors = errors;
        let router = &acceptor.server.router;
        let (mut client, task) = start(&acceptor, "INCR a;MULTI;INCR b;EXEC");

        router.fail_job(task, failed(failure, "why"), &mut Replies::new());
        let replies = received(&mut client);
        assert_eq!(replies.split_inclusive('\n').next(), expected);
        assert_eq!(client.is_open(), expected.is_some());
        assert_eq!(router.groups.lock().len(), usize::from(expected.is_some()));
    }
}

#[test]
fn a_batch_waits_for_invalidations_only_with_tracking_and_a_write_and_replies_to_send() {
    crate::util::time_slice::make_unlimited();
    for (tracking, command, replies, waits) in [
        ("ON", "DEL a", 1, true),
        ("ON", "DEL a", 0, false),
        ("ON", "EXISTS a", 1, false),
        ("OFF", "DEL a", 1, false),
    ] {
        let mut node = FakeNode::new();
        let acceptor = unflushed_acceptor(&node);
        let (server, router) = (&acceptor.server, &acceptor.server.router);
        let mut listeners = Listeners::new(&server.notifier, router);
        let mut run_feed =
            || server.notifier.run_jobs(&mut listeners, &mut Replies::new(), Default::default);
        let mut client = TestConnection::new(&acceptor, &mut node).unwrap();
        client.send(format!("HELLO 3\r\nCLIENT TRACKING {tracking}\r\n").as_bytes());
        let flush = |node: &mut FakeNode| router.flush() | server.frontend.flush(node);
        while client.hear(&mut node) | flush(&mut node) | run_feed() {}
        assert!(received(&mut client).ends_with("+OK\r\n"));

        client.send(format!("{command}\r\n").repeat(2).as_bytes());
        client.hear(&mut node);
        let result = JobResult::of(1, &vec![Value::Int(0); replies], End::Stopped);
        router.deliver(take_task(router), result, &mut Replies::new());
        assert_eq!(router.groups.lock().is_empty(), waits, "{tracking}, {command}, {replies}");

        run_feed();
        assert_eq!(take_task(router).job.steps.len(), 2 - replies);
        assert_eq!(received(&mut client), ":0\r\n".repeat(replies));
    }
}
