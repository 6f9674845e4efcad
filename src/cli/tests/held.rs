//! Leases, watches, and programs that run under a lock.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use super::cluster::{StoreCluster, Trouble};
use super::{clerk, code, pipe, request, single};
use crate::cli::commands::watch::late_start;
use crate::cli::error::exit;
use crate::cli::parse::request::{Command, Format};

fn text(cluster: &Arc<StoreCluster>, line: &str) -> String {
    let (out, result) = single(cluster, line);
    match result {
        Ok(_) => String::from_utf8(out).unwrap().trim_end().to_string(),
        Err(failure) => panic!("{line}: {failure}"),
    }
}

/// Waits until this holds.
fn wait_until(mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "the condition never held");
        let _ = crossbeam::channel::after(Duration::from_millis(1)).recv();
    }
}

#[test]
fn leased_keys_expire_with_the_lease_unless_it_is_renewed() {
    let cluster = Arc::<StoreCluster>::default();
    let id = text(&cluster, "lease grant 10s");
    text(&cluster, &format!("put a 1 --lease {id}"));
    text(&cluster, &format!("put 'b c' 2 --lease {id}"));
    assert_eq!(text(&cluster, "ttl a"), format!("lease:{id}"));
    cluster.pass(Duration::from_secs(8));
    let listed = format!("id={id} lasts=10s left=2s keys=2");
    assert_eq!(text(&cluster, "lease list"), listed);
    assert_eq!(text(&cluster, &format!("lease keep {id} --once")), "10s");
    cluster.pass(Duration::from_secs(8));
    let shown = format!("{listed}\na\n\"b c\"");
    assert_eq!(text(&cluster, &format!("lease show {id}")), shown);
    assert_eq!(text(&cluster, &format!("lease revoke {id}")), "2");
    assert_eq!(text(&cluster, "lease list"), "(empty)");
    assert!(cluster.all().is_empty());
}

#[test]
fn lease_keep_exits_with_1_when_the_lease_has_ended() {
    let cluster = Arc::<StoreCluster>::default();
    let id = text(&cluster, "lease grant 30ms");
    let keeper = {
        let (cluster, line) = (Arc::clone(&cluster), format!("lease keep {id}"));
        thread::spawn(move || code(&single(&cluster, &line).1))
    };
    // It is renewed each time that 10 ms have passed, and the first time at once.
    cluster.pass(Duration::from_secs(1));
    assert_eq!(keeper.join().unwrap(), exit::NO);
}

#[test]
fn lease_keep_exits_before_expiry_if_the_cluster_is_unreachable() {
    let cluster = Arc::<StoreCluster>::default();
    let id = text(&cluster, "lease grant 600ms");
    // `lease keep` renews the lease twice at its start. The server answers these two requests, and
    // none after them.
    cluster.trouble_after(2, Trouble::Hang);
    *cluster.timeout.lock() = Duration::from_secs(3600);
    let keeper = thread::spawn(move || single(&cluster, &format!("lease keep {id}")).1);
    // The third renewal never ends, and the cluster's time stands still.
    wait_until(|| keeper.is_finished());
    let kept = keeper.join().unwrap();
    assert_eq!(code(&kept), exit::NO);
    assert!(kept.unwrap_err().to_string().contains("is lost"));
}

#[test]
fn a_watch_prints_each_change_once_with_its_revision() {
    let cluster = Arc::<StoreCluster>::default();
    text(&cluster, "put a/1 x --ttl 1s");
    text(&cluster, "txn put a/2 'y z' and put a/4 4 and put b 1");
    text(&cluster, "txn -o json put a/3 3");
    cluster.pass(Duration::from_secs(2));
    let all = text(&cluster, "watch --prefix a/ --from 2 --limit 5");
    let lines: Vec<_> = all.lines().map(|line| line.split_once(' ').unwrap()).collect();
    let changes: Vec<_> = lines.iter().map(|(_, change)| *change).collect();
    let expected = ["put a/1 x", "put a/2 \"y z\"", "put a/4 4", "put a/3 3", "expire a/1"];
    assert_eq!(changes, expected);
    let revisions: Vec<u64> = lines.iter().map(|(number, _)| number.parse().unwrap()).collect();
    assert!(revisions.is_sorted() && revisions[1] == revisions[2], "{revisions:?}");
    // From there on, in json, with the value before.
    let line = format!("watch a/1 --from {} --limit 1 --previous", revisions[4]);
    let (out, _, _) = pipe(&cluster, line.as_bytes(), Format::Json, false);
    let revision = revisions[4];
    let expected =
        format!(r#"{{"change":"expire","key":"a/1","previous":"x","revision":{revision}}}"#);
    assert_eq!(out.trim_end(), expected);
}

#[test]
fn resuming_a_watch_after_its_last_revision_skips_nothing_at_any_limit() {
    let cluster = Arc::<StoreCluster>::default();
    let mut expected = Vec::new();
    for (number, size) in [1, 3, 2, 1, 4].into_iter().enumerate() {
        let keys = Vec::from_iter((0..size).map(|place| format!("k/{number}/{place}")));
        let steps = Vec::from_iter(keys.iter().map(|key| format!("put {key} v")));
        text(&cluster, &format!("txn {}", steps.join(" and ")));
        expected.extend(keys);
    }

    for limit in 1..=5 {
        let (mut from, mut seen) = (2, Vec::new());
        while seen.last() != expected.last() {
            // A higher limit would wait for further changes.
            let limit = limit.min(expected.len() - seen.len());
            let line = format!("watch --prefix k/ --from {from} --limit {limit}");
            for change in text(&cluster, &line).lines() {
                let words = Vec::from_iter(change.split(' '));
                from = words[0].parse::<u64>().unwrap() + 1;
                seen.push(words[2].to_string());
            }
            let is_whole = expected.get(seen.len()).is_none_or(|next| next.ends_with("/0"));
            assert!(is_whole, "a watch ends within a revision: {seen:?}");
        }
        assert_eq!(seen, expected);
    }
}

#[test]
fn a_watch_ends_with_the_revision_in_which_it_reaches_its_limit() {
    let cluster = Arc::<StoreCluster>::default();
    for line in ["put k1 v", "txn put k2 v and put k3 v and put k4 v", "put k5 v", "put k6 v"] {
        text(&cluster, line);
    }
    for (limit, expected) in [(1, 1), (2, 4), (3, 4), (4, 4), (5, 5)] {
        let changes = text(&cluster, &format!("watch --prefix k --from 2 --limit {limit}"));
        assert_eq!(changes.lines().count(), expected, "{limit}");
    }
}

#[test]
fn a_watch_that_ends_among_the_current_values_advises_no_revision() {
    let cluster = Arc::<StoreCluster>::default();
    // These are two pages, whose revisions are not in the order of the keys.
    cluster.put(&[("a4", "4"), ("a3", "3"), ("a2", "2"), ("a1", "1")]);
    for limit in 1..=4 {
        let (_, result) = single(&cluster, &format!("watch --prefix a --present --limit {limit}"));
        let note = result.unwrap().note;
        assert_eq!(note.is_some_and(|note| note.contains("--present")), limit < 4, "{limit}");

        let program = format!("sh -c 'test $RAFTKV_VALUE != {limit}'");
        let (_, result) = single(&cluster, &format!("watch --prefix a --present -- {program}"));
        let error = result.unwrap_err().to_string();
        assert!(error.contains("--present") && !error.contains("--from"), "{error}");
    }
}

#[test]
fn a_watch_from_now_on_gets_a_notice_only_if_it_starts_late() {
    let has_notice = |line, position, waited_ms| {
        let Command::Watch(args) = request(line).command else { panic!("{line}") };
        late_start(&args, position, Duration::from_millis(waited_ms)).is_some()
    };
    assert!(has_notice("watch a", 8, 3000));
    assert!(!has_notice("watch a", 8, 500) && !has_notice("watch a", 0, 3000));
    assert!(!has_notice("watch a --present", 8, 3000) && !has_notice("watch a --from 8", 8, 3000));
}

#[test]
fn a_watch_without_a_revision_waits_for_new_changes() {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[("a", "old")]);
    let watch = {
        let cluster = Arc::clone(&cluster);
        thread::spawn(move || text(&cluster, "watch a --limit 1"))
    };
    // The watch may begin behind the first of these, so there are some until it has ended.
    wait_until(|| {
        cluster.put(&[("b", "other"), ("a", "new")]);
        watch.is_finished()
    });
    assert!(watch.join().unwrap().ends_with(" put a new"));
}

#[test]
fn a_watch_can_start_with_the_current_values_without_repeating_them() {
    let cluster = Arc::<StoreCluster>::default();
    // These are two pages.
    cluster.put(&[("a1", "1"), ("a2", "2"), ("a3", "3"), ("a4", "0"), ("b", "")]);
    let watch = {
        let cluster = Arc::clone(&cluster);
        thread::spawn(move || text(&cluster, "watch --prefix a --present --limit 6"))
    };
    let mut last = 0;
    wait_until(|| {
        last += 1;
        cluster.put(&[("a4", &last.to_string())]);
        watch.is_finished()
    });
    let all = watch.join().unwrap();
    let lines: Vec<Vec<&str>> = all.lines().map(|line| line.split(' ').collect()).collect();
    let keys: Vec<_> = lines.iter().map(|words| words[2]).collect();
    assert_eq!(keys, ["a1", "a2", "a3", "a4", "a4", "a4"]);
    let values: Vec<u64> = lines[3..].iter().map(|words| words[3].parse().unwrap()).collect();
    // None is missing between the one that was read and the next ones, and none comes twice.
    assert_eq!(values[1..], [values[0] + 1, values[0] + 2], "{all}");
}

#[test]
fn a_watch_runs_a_program_for_each_change_and_stops_if_it_fails() {
    let cluster = Arc::<StoreCluster>::default();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("seen");
    cluster.put(&[("k", "one"), ("k", "two")]);
    cluster.put(&[("k", "")]);
    text(&cluster, "delete k");
    let script = format!(
        "(echo $RAFTKV_CHANGE $RAFTKV_KEY $RAFTKV_VERSION ${{RAFTKV_VALUE-none}}; cat) >> {}; \
         test $RAFTKV_CHANGE = put || exit 7",
        file.display()
    );
    let line = format!("watch k --from 2 -- sh -c '{script}'");
    let (_, result) = single(&cluster, &line);
    assert_eq!(code(&result), 7);
    let error = result.unwrap_err().to_string();
    assert!(error.contains("for the change of k at revision "), "{error}");
    assert!(error.contains("with this change: --from "), "{error}");
    let seen = fs::read(file).unwrap();
    let expected = b"put k 1 one\nonekput k 2 two\ntwoput k 3\ndelete k none\n";
    let expected = String::from_utf8_lossy(expected).replace("onek", "one");
    assert_eq!(String::from_utf8_lossy(&seen), expected);
}

#[test]
fn a_watch_gives_its_program_the_whole_change_or_does_not_run_it() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("seen");
    let script = format!("(printf %s \"${{RAFTKV_VALUE-none}}:\"; cat) > {}", file.display());
    let (longest, too_long) = (&"x".repeat(120 << 10)[..], &"x".repeat((120 << 10) + 1)[..]);
    for (key, value, options, expected) in [
        ("k", longest, "", Ok(format!("{longest}:{longest}"))),
        ("k", too_long, "", Err("add --value stdin")),
        ("k", "a\0b", "", Err("add --value stdin")),
        ("k", too_long, "--value stdin", Ok(format!("none:{too_long}"))),
        ("k", "a\0b", "--value stdin", Ok("none:a\0b".into())),
        ("k", "a\0b", "--value none", Ok("none:".into())),
        ("k", "v", "--value stdin --previous", Err("RAFTKV_PREVIOUS cannot hold")),
        ("k\0", "v", "--value stdin", Err("RAFTKV_KEY cannot hold")),
    ] {
        let cluster = Arc::<StoreCluster>::default();
        cluster.put(&[(key, "\0"), (key, value)]);
        let _ = fs::remove_file(&file);
        let line = format!("watch --prefix k --from 5 --limit 1 {options} -- sh -c '{script}'");
        let (_, result) = single(&cluster, &line);
        let seen = fs::read_to_string(&file).ok();
        match expected {
            Ok(text) => assert!(result.is_ok() && seen == Some(text), "{options}: {result:?}"),
            Err(why) => {
                assert!(seen.is_none(), "the program ran without a variable: {why}");
                assert_eq!(code(&result), exit::NO);
                let error = result.unwrap_err().to_string();
                assert!(error.contains(why) && error.ends_with("--from 5"), "{error}");
            }
        }
    }
}

#[test]
fn a_program_runs_under_its_lock_and_its_exit_code_is_passed_on() {
    let cluster = Arc::<StoreCluster>::default();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    let script = format!("echo $RAFTKV_LOCK $RAFTKV_TOKEN >> {}; exit 5", file.display());
    for _ in 0..2 {
        let (_, result) = single(&cluster, &format!("lock 'a b' -- sh -c '{script}'"));
        assert_eq!(code(&result), 5, "{result:?}");
    }
    let seen = fs::read_to_string(file).unwrap();
    let tokens = seen.lines().map(|line| line.strip_prefix("a b ").unwrap());
    let tokens: Vec<u64> = tokens.map(|token| token.parse().unwrap()).collect();
    assert!(tokens.len() == 2 && tokens[0] < tokens[1], "{tokens:?}");
    let (out, result) = single(&cluster, "holder 'a b'");
    assert_eq!((&out[..], code(&result)), (&b"(free)\n"[..], exit::NO));
    let (_, result) = single(&cluster, "lock a -- /no/such/program");
    assert_eq!(code(&result), exit::USAGE);
    assert!(cluster.all().is_empty(), "the lock is released");
}

#[test]
fn the_elected_leader_is_shown_and_a_late_candidate_gives_up() {
    let cluster = Arc::<StoreCluster>::default();
    let dir = tempfile::tempdir().unwrap();
    let end = dir.path().join("end");
    let leader = {
        let script = format!("until test -e {}; do sleep 0.01; done", end.display());
        let (cluster, line) =
            (Arc::clone(&cluster), format!("elect boss 'host 1' -- sh -c '{script}'"));
        thread::spawn(move || code(&single(&cluster, &line).1))
    };
    wait_until(|| !cluster.all().is_empty());
    let shown = text(&cluster, "leader boss");
    assert!(shown.starts_with("\"host 1\" token="), "{shown}");
    let (_, result) = single(&cluster, "lock boss --wait 20ms -- true");
    assert_eq!(code(&result), exit::NO);
    let error = result.unwrap_err().to_string();
    assert_eq!(error, "the lock boss was not acquired within 20ms: \"host 1\" holds it");
    fs::write(end, "").unwrap();
    assert_eq!(leader.join().unwrap(), exit::DONE);
}

#[test]
fn a_waiter_that_lost_its_queue_position_must_queue_again_for_the_lock() {
    let cluster = Arc::<StoreCluster>::default();
    let clerk = clerk(&cluster);
    let lock = |who| clerk.lock("l", who, Duration::from_secs(10), Duration::MAX);
    let first = lock("first").unwrap().unwrap();
    thread::scope(|scope| {
        let waiter = scope.spawn(|| lock("second").unwrap().unwrap());
        wait_until(|| cluster.all().len() == 2);
        let leases = clerk.leases().unwrap();
        clerk.revoke(leases.last().unwrap().id).unwrap();
        drop(first);
        let lock = waiter.join().unwrap();
        let holder = clerk.lock_holder("l").unwrap();
        let expected = Some(("second".into(), lock.token()));
        assert_eq!(holder, expected, "whoever has the lock is in the queue");
    });
}

#[test]
fn waiters_that_lose_their_keys_or_leases_never_share_the_lock() {
    // Each bit of `losers` stands for one of three waiters.
    for (losers, loses_lease) in (1..8).flat_map(|losers| [(losers, false), (losers, true)]) {
        let cluster = Arc::<StoreCluster>::default();
        let clerk = &clerk(&cluster);
        // No renewal is due during the test, so only the queue can tell a waiter of its loss.
        let ttl = Duration::from_secs(600);
        let lock = |who: usize| clerk.lock("l", who.to_string(), ttl, ttl).unwrap().unwrap();
        thread::scope(|scope| {
            let first = lock(3);
            let (acquired, holders) = crossbeam::channel::bounded(0);
            let mut leases = Vec::new();
            for who in 0..3 {
                let acquired = acquired.clone();
                scope.spawn(move || drop(acquired.send((who, lock(who)))));
                wait_until(|| cluster.all().len() == who + 2);
                leases.extend(clerk.leases().unwrap().iter().map(|lease| lease.id).max());
            }
            let (lost, kept): (Vec<usize>, _) = (0..3).partition(|who| losers >> who & 1 == 1);
            for &who in lost.iter().rev() {
                if loses_lease {
                    clerk.revoke(leases[who]).unwrap();
                } else {
                    clerk.delete(&clerk.lease_keys(leases[who]).unwrap()[0]).unwrap();
                }
            }
            drop(first);
            let order = Vec::from_iter(holders.iter().take(3).map(|(who, held)| {
                let expected = Some((who.to_string().into(), held.token()));
                assert_eq!(clerk.lock_holder("l").unwrap(), expected, "the lock has two holders");
                who
            }));
            assert_eq!(order[..kept.len()], kept, "waiters {lost:?} have not queued again");
        });
    }
}

#[test]
fn a_program_is_terminated_when_its_lock_is_lost() {
    let cluster = Arc::<StoreCluster>::default();
    let dir = tempfile::tempdir().unwrap();
    let runs = dir.path().join("runs");
    let holder = {
        let script = format!("echo > {}; exec sleep 20", runs.display());
        let line = format!("lock l --ttl 4s -- sh -c '{script}'");
        let cluster = Arc::clone(&cluster);
        thread::spawn(move || single(&cluster, &line).1)
    };
    // Before, the holder would queue up again.
    wait_until(|| runs.exists());
    let listed = text(&cluster, "lease list");
    let id = listed.split(['=', ' ']).nth(1).unwrap();
    text(&cluster, &format!("lease revoke {id}"));
    let result = holder.join().unwrap();
    assert_eq!(code(&result), exit::UNKNOWN);
    let error = result.unwrap_err().to_string();
    assert_eq!(error, "the lock l was deleted or could not be renewed, so sh was terminated");
}

#[test]
fn a_program_that_ignores_sigterm_is_killed_when_its_lock_is_gone() {
    let cluster = Arc::<StoreCluster>::default();
    let dir = tempfile::tempdir().unwrap();
    let runs = dir.path().join("runs");
    let holder = {
        let runs = runs.display();
        let script = format!("trap : TERM; echo > {runs}; while :; do sleep 0.05; done");
        let line = format!("lock l --ttl 6s -- sh -c '{script}'");
        let cluster = Arc::clone(&cluster);
        thread::spawn(move || code(&single(&cluster, &line).1))
    };
    wait_until(|| runs.exists());
    let listed = text(&cluster, "lease list");
    let id = listed.split(['=', ' ']).nth(1).unwrap();
    text(&cluster, &format!("lease revoke {id}"));
    // The holder hears of it with the next renewal.
    wait_until(|| holder.is_finished());
    assert_eq!(holder.join().unwrap(), exit::UNKNOWN);
}

#[test]
fn a_pipe_starts_no_programs() {
    let input = b"lock l -- true\nwatch k -- true\nput a 1\n";
    let (out, errors, code) = pipe(&Arc::default(), input, Format::Raw, false);
    assert_eq!((&*out, code), ("(error)\n(error)\nok\n", exit::USAGE));
    assert_eq!(errors.matches("piped commands cannot run programs").count(), 2, "{errors}");
}
