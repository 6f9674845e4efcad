//! Each test causes one finding, in a cluster of which nothing else is to be said.

mod polls;

use super::*;
use crate::cli::commands::status::tests::status;
use crate::cli::error::exit;
use crate::cli::output::Forms;
use crate::health::gauges;
use crate::raft::{Configuration, LoggedConfiguration, RoleName};
use crate::wire::client::{DiskStatus, Stage, Status};
use crate::wire::replica::gauge;

type Answers = Vec<Result<Status, String>>;

fn sound() -> Answers {
    let role = |id| match id {
        2 => RoleName::Leader,
        _ => RoleName::Follower,
    };
    (1..=3).map(|id| Ok(status(id, role(id), 5))).collect()
}

fn found(answers: Answers) -> Findings {
    let answers = (7001..).zip(answers);
    let answers = answers.map(|(port, answer)| (format!("127.0.0.1:{port}"), answer));
    Findings::of(&Report::new(answers.collect()), None)
}

/// What is found if the first node, which does not lead, is changed in this way.
fn with(change: impl FnOnce(&mut Status)) -> Findings {
    let mut answers = sound();
    change(answers[0].as_mut().expect("it answers"));
    found(answers)
}

#[track_caller]
fn check(findings: &Findings, expected: &[(Severity, &str)]) {
    let found = findings.0.iter().map(|it| (it.severity, it.what.as_str()));
    assert_eq!(found.collect::<Vec<_>>(), expected, "{}", findings.table());
}

#[test]
fn a_server_outside_the_cluster_that_refuses_the_login_may_be_a_new_node() {
    let mut answers = sound();
    answers.push(Err("denied: wrong user or password".into()));
    let findings = found(answers);
    let [finding] = &findings.0[..] else { panic!("{}", findings.table()) };
    assert!(finding.advice.contains("kvcli member add ID=127.0.0.1:7004"), "{finding:?}");
}

#[test]
fn snapshots_that_are_unreadable_or_unchecked_are_reported() {
    let reporting = |name: &str| with(|status| status.gauges.push((name.into(), 1)));
    let what = "node 1 cannot decode the snapshots that it writes";
    check(&reporting(gauges::SNAPSHOT_UNREADABLE), &[(Severity::Danger, what)]);
    let what = "node 1 has too little memory to check its snapshots";
    check(&reporting(gauges::SNAPSHOT_UNCHECKED), &[(Severity::Warning, what)]);
}

#[test]
fn an_open_embedded_node_is_not_advised_to_add_users() {
    let findings = with(|status| {
        status.access.is_open = true;
        status.gauges.push((crate::wire::embedded::GAUGE.into(), 1));
    });
    assert!(findings.0[0].advice.starts_with("require a certificate"), "{}", findings.table());
}

#[test]
fn a_clock_that_is_a_second_off_is_reported() {
    let skewed = |ms| {
        let gauges = [(gauge::CLOCK_SKEW_MS, ms), (gauge::CLOCK_SKEW_NODE, 3)];
        with(|status| status.gauges.extend(gauges.map(|(name, it)| (name.into(), it))))
    };
    assert!(skewed(999).0.is_empty());
    let what = "the clock of node 3 differs from the majority's by 120.0 s";
    assert_eq!(skewed(120_000).0[0].what, what);
}

#[test]
fn a_scheduled_backup_that_is_overdue_or_has_never_succeeded_is_reported() {
    let reporting = |name: &str, value| {
        with(|status| {
            status.uptime_ms = 0;
            let interval = gauge::BACKUP_INTERVAL_MS.into();
            status.gauges.push((interval, 3_600_000));
            status.gauges.push((name.into(), value));
        })
    };
    check(&reporting(gauge::BACKUP_FAILURES, 0), &[]);
    check(&reporting(gauge::BACKUP_AGE_MS, 3_700_000), &[]);
    let never = "node 1 has not written its first scheduled backup";
    let failed = reporting(gauge::BACKUP_FAILURES, 1);
    check(&failed, &[(Severity::Warning, never)]);
    let lost = "node 1 has no backup from which its latest state can be restored";
    check(&reporting(gauge::BACKUP_NEEDED, 1), &[(Severity::Warning, lost)]);
    let late = reporting(gauge::BACKUP_AGE_MS, 7_200_000);
    assert!(late.0[0].what.contains("backup of node 1 is overdue"));
}

#[test]
fn an_archive_is_reported_if_it_is_behind_or_no_node_has_one_without_a_gap() {
    let reporting = |gaps: [u64; 3], lag_ms| {
        let mut answers = sound();
        for (status, gaps) in answers.iter_mut().flatten().zip(gaps) {
            let gauges = [
                (gauge::BACKUP_AGE_MS, 0),
                (gauge::ARCHIVE_GAPS, gaps),
                (gauge::ARCHIVE_WINDOW_MS, status.id * 7_200_000),
                (gauge::ARCHIVE_LAG_MS, lag_ms * u64::from(status.id == 3)),
            ];
            status.gauges.extend(gauges.map(|(name, value)| (name.into(), value)));
        }
        found(answers)
    };
    let [four, six] = [4, 6].map(|hours| crate::cli::output::format::duration(hours * 3_600_000));
    let window = format!("the log archive of node 3 can restore any moment of the last {six}");
    assert_eq!(reporting([1, 1, 0], 1000).table(), format!("all is well\n\n{window}"));
    let gaps = "every node's log archive has a gap";
    check(&reporting([1, 2, 1], 0), &[(Severity::Warning, gaps)]);
    let behind = reporting([0; 3], 4 * 3_600_000);
    let what = format!("the log archive of node 3 is {four} behind");
    check(&behind, &[(Severity::Warning, &what)]);
    assert_eq!(behind.json()["archive"]["node"], 2);
    assert_eq!(reporting([0; 3], 30_000).json()["archive"]["node"], 2);
}

#[test]
fn a_full_archive_is_reported_only_if_it_has_the_longest_window() {
    let reporting = |full| {
        let mut answers = sound();
        for status in answers.iter_mut().flatten() {
            status.gauges.push((gauge::ARCHIVE_WINDOW_MS.into(), status.id * 3_600_000));
            if status.id == full {
                status.gauges.push((gauge::ARCHIVE_SHORTENED.into(), 1));
            }
        }
        found(answers)
    };
    check(&reporting(2), &[]);
    let window = crate::cli::output::format::duration(3 * 3_600_000);
    let what = format!("the log archive is full, and reaches back only {window}");
    check(&reporting(3), &[(Severity::Warning, &what)]);
}

#[test]
fn a_lowered_quota_is_reported_in_place_of_a_full_database() {
    let [left, set] = [1000, 4000].map(crate::cli::output::format::size);
    let what = format!("database 1 may take only {left} of its memory quota of {set}");
    for (used, severity) in [(0, Severity::Warning), (990, Severity::Danger)] {
        let gauges = [
            ("used_bytes", used),
            ("quota_bytes", 3000),
            ("db1_used_bytes", used),
            ("db1_quota_bytes", 1000),
            ("db1_configured_quota_bytes", 4000),
            ("db1_eviction_policy", 0),
        ];
        let mut answers = sound();
        for status in answers.iter_mut().flatten() {
            status.gauges.extend(gauges.map(|(name, it)| (name.into(), it)));
        }
        check(&found(answers), &[(severity, &what)]);
    }
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    let findings = found(sound());
    check(&findings, &[]);
    assert_eq!(findings.table(), "all is well");
    assert_eq!(findings.code(), exit::DONE);
}

#[test]
fn an_unreachable_node_is_reported_as_leaving_no_failure_tolerance() {
    let mut answers = sound();
    answers[2] = Err("connection refused".into());
    let findings = found(answers);
    let what = "node 3 at 127.0.0.1:7003 does not answer: connection refused";
    check(&findings, &[(Severity::Danger, what)]);
    assert_eq!(findings.code(), exit::NO);
    let expected = format!(
        "danger: {what}\n  means: no other voter may fail now\n  do: start it again. If it has \
         moved: kvcli member move 3=HOST:PORT. If its machine is gone, start a new node 3 with \
         --join, then: kvcli member replace 3=HOST:PORT"
    );
    assert_eq!(findings.table(), expected);
}

#[test]
fn a_lost_quorum_is_the_first_finding() {
    let mut answers = sound();
    answers[1] = Err("no route".into());
    answers[2] = Err("no route".into());
    let findings = found(answers);
    assert_eq!(findings.code(), exit::UNAVAILABLE);
    // Node 1 still hears the leader.
    let summary =
        "1 of 3 voters answers, no status from the leader; a quorum needs 2: start the others";
    let unreachable_node = |id| format!("node {id} at 127.0.0.1:700{id} does not answer: no route");
    check(
        &findings,
        &[
            (Severity::Bad, summary),
            (Severity::Danger, &unreachable_node(2)),
            (Severity::Danger, &unreachable_node(3)),
        ],
    );
}

#[test]
fn a_majority_without_a_leader_cannot_write() {
    let mut answers = sound();
    answers[1] = Ok(status(2, RoleName::Candidate, 5));
    answers.iter_mut().flatten().for_each(|status| status.leader = None);
    let findings = found(answers);
    check(&findings, &[(Severity::Bad, "3 of 3 voters answer, no leader")]);
}

#[test]
fn a_cluster_of_two_voters_gets_a_warning() {
    let both = (1..=2).map(|id| {
        let mut status = status(id, RoleName::Leader, id);
        status.members.truncate(2);
        Ok(status)
    });
    check(&found(both.collect()), &[(Severity::Warning, "there are 2 voters")]);
}

/// It took the two addresses that it had asked for two voters.
#[test]
fn no_voter_count_is_reported_if_no_node_answers() {
    let unreachable_node = || Err("no route".to_string());
    let findings = found(vec![unreachable_node(), unreachable_node()]);
    assert!(!findings.table().contains("there are 2 voters"));
    assert_eq!(findings.0.len(), 3, "{}", findings.table());
}

#[test]
fn disk_problems_are_reported_with_their_measurements() {
    let disk = |disk: DiskStatus| with(|status| status.disk = disk);
    let hangs = disk(DiskStatus { write_ms: 2100, ..DiskStatus::default() });
    let message = "node 1 has a stalled disk: a write is pending for 2.1 s";
    check(&hangs, &[(Severity::Danger, message)]);
    let full = disk(DiskStatus {
        no_space: Some("cannot make a segment".into()),
        ..DiskStatus::default()
    });
    let message = "node 1 has a full disk: cannot make a segment";
    check(&full, &[(Severity::Danger, message)]);
    let damaged = disk(DiskStatus {
        damage: Some("log-3 is damaged at offset 9".into()),
        ..DiskStatus::default()
    });
    let message = "node 1 detected corruption: log-3 is damaged at offset 9";
    check(&damaged, &[(Severity::Danger, message)]);
    let nearly_full = disk(DiskStatus { free_bytes: Some(100 << 20), ..DiskStatus::default() });
    let message = "node 1 is low on disk space: 100.0 MiB";
    check(&nearly_full, &[(Severity::Warning, message)]);
}

#[test]
fn slow_disk_syncs_are_reported() {
    let findings = with(|status| {
        status.stages = vec![Stage {
            name: "sync".into(),
            count: 40,
            p50_ns: 1_000_000,
            p99_ns: 80_000_000,
            max_ns: 90_000_000,
        }];
    });
    let message = "node 1 has a slow disk: p99 fsync latency is 80 ms";
    check(&findings, &[(Severity::Warning, message)]);
}

#[test]
fn a_lagging_or_older_node_is_reported() {
    let mut answers = sound();
    for answer in &mut answers[1..] {
        answer.as_mut().expect("it answers").applied = 50_040;
    }
    let message = "node 1 is 50000 entries behind, 1h 02m after its start";
    check(&found(answers), &[(Severity::Warning, message)]);
    let old_version = with(|status| status.max_version = 0);
    let message = "node 1 runs an older version than others";
    check(&old_version, &[(Severity::Warning, message)]);
}

#[test]
fn a_node_without_authentication_is_reported() {
    let findings = with(|status| status.access.is_open = true);
    let message = "node 1 allows unauthenticated access (--insecure)";
    check(&findings, &[(Severity::Warning, message)]);
    assert!(findings.0[0].advice.contains("add an administrator"), "{}", findings.table());
}

#[test]
fn a_certificate_is_reported_a_month_before_it_expires() {
    let left = |left| with(|status| status.access.certificate_left_s = Some(left));
    let day = 24 * 3600;
    check(&left(30 * day), &[]);
    let soon = "the certificate of node 1 expires in 29 days";
    check(&left(30 * day - 1), &[(Severity::Danger, soon)]);
    let over = "the certificate of node 1 has expired";
    check(&left(0), &[(Severity::Danger, over)]);
}

#[test]
fn a_node_with_a_different_member_list_is_reported() {
    let findings = with(|status| status.members[2].1 = "127.0.0.1:9".into());
    let message = "node 1 has a different member list than the leader";
    check(&findings, &[(Severity::Warning, message)]);
}

#[test]
fn a_blocked_membership_change_is_reported_with_its_reason() {
    let answers = (7001..).zip(sound());
    let answers = answers.map(|(port, answer)| (format!("127.0.0.1:{port}"), answer));
    let members = MembersReport {
        id: 2,
        leader: Some(2),
        term: 5,
        commit: 40,
        last_index: 41,
        configuration: LoggedConfiguration::founding(Configuration::default()),
        committed: 3,
        blocker: Some("node 4 catches up".into()),
        members: Vec::new(),
    };
    let findings = Findings::of(&Report::new(answers.collect()), Some(&members));
    let message = "a membership change is blocked: node 4 catches up";
    check(&findings, &[(Severity::Warning, message)]);
}

#[test]
fn with_two_histories_the_leader_of_the_majority_is_the_reference() {
    let mut answers = sound();
    answers[0] = Ok(status(1, RoleName::Leader, 9));
    for (status, lineage) in answers.iter_mut().flatten().zip([7, 8, 8]) {
        status.gauges.push(("lineage".into(), lineage));
    }
    let addresses = (1..).map(|id| format!("127.0.0.1:700{id}"));
    let report = Report::new(addresses.zip(answers).collect());
    assert_eq!(report.leader, Some(2));
    let what =
        "two clusters of the same name run, with leaders at 127.0.0.1:7001 and 127.0.0.1:7002";
    check(&Findings::of(&report, None), &[(Severity::Bad, what)]);
}

#[test]
fn a_voter_that_the_leader_cannot_reach_does_not_count() {
    let mut answers = sound();
    answers[1].as_mut().unwrap().active = vec![1, 2];
    let what = "node 3 runs, but the leader does not hear it";
    check(&found(answers), &[(Severity::Danger, what)]);
}

#[test]
fn no_replacement_is_advised_without_a_quorum() {
    let mut answers = sound();
    answers[1..].fill(Err("connection refused".into()));
    let table = found(answers).table();
    assert!(!table.contains("member replace"), "{table}");
}

#[test]
fn no_replacement_is_advised_while_a_new_cluster_lacks_a_founder() {
    let mut answers = wiped(&[1, 2, 3]);
    answers[2] = Err("connection refused".into());
    let table = found(answers).table();
    assert!(table.contains("needs all its initial members"), "{table}");
    assert!(!table.contains("member replace"), "{table}");
    assert!(!table.contains("may fail"), "{table}");
}

#[test]
fn neither_the_jump_of_a_restore_nor_another_history_counts_as_lag() {
    const OFFSET: u64 = 1 << 50;
    let mut answers = sound();
    for status in answers[1..].iter_mut().flatten() {
        status.applied += OFFSET;
        status.gauges.push((gauge::INDEX_OFFSET.into(), OFFSET));
    }
    check(&found(answers), &[]);

    let mut answers = sound();
    for (status, lineage) in answers.iter_mut().flatten().zip([7, 8, 8]) {
        status.gauges.push((gauge::LINEAGE.into(), lineage));
    }
    answers[0].as_mut().unwrap().applied = 50_000;
    let table = found(answers).table();
    assert!(!table.contains("entries behind"), "{table}");
}

#[test]
fn a_recovered_cluster_has_not_started_empty_for_a_node_that_joins_it() {
    for origin in [0, 5] {
        let mut answers = sound();
        for status in answers.iter_mut().flatten() {
            status.gauges.push((gauge::LINEAGE.into(), 7));
        }
        answers[0].as_mut().unwrap().gauges.push((gauge::ORIGIN.into(), origin));
        answers[1].as_mut().unwrap().gauges.push((gauge::EARLIER_BACKUPS.into(), 1));
        let table = found(answers).raw().join("\n");
        assert_eq!(table.contains("started empty"), origin == 0, "{table}");
    }
}

#[test]
fn only_an_origin_or_a_fork_of_its_own_lineage_shows_that_a_cluster_has_not_started_empty() {
    for sign in [gauge::ORIGIN, gauge::FORK_OFFSET] {
        for (lineage, value, is_empty) in [(7, 0, true), (7, 1, false), (9, 1, true)] {
            let mut answers = sound();
            for (status, lineage) in answers.iter_mut().flatten().zip([lineage, 7, 7]) {
                status.gauges.push((gauge::LINEAGE.into(), lineage));
            }
            answers[0].as_mut().unwrap().gauges.push((sign.into(), value));
            answers[1].as_mut().unwrap().gauges.push((gauge::EARLIER_BACKUPS.into(), 1));
            let table = found(answers).raw().join("\n");
            let is_reported = table.contains("has backups of an earlier one");
            assert_eq!(is_reported, is_empty, "{sign} {value} of lineage {lineage}: {table}");
        }
    }
}

#[test]
fn a_node_that_is_open_to_nodes_is_reported_once_and_not_beside_an_open_port() {
    for (affected, is_open, count) in [(0, false, 0), (1, false, 1), (3, false, 1), (1, true, 0)] {
        let mut answers = sound();
        for status in answers.iter_mut().flatten().rev().take(affected) {
            status.gauges.push((gauges::OPEN_TO_NODES.into(), 1));
            status.access.is_open = is_open;
        }
        let findings = found(answers);
        let reported = findings.0.iter().filter(|finding| finding.what.contains("no proof"));
        assert_eq!(reported.count(), count, "{}", findings.table());
    }
}

/// The cluster after these nodes have come back on empty directories.
fn wiped(ids: &[u64]) -> Answers {
    let mut answers = sound();
    for status in answers.iter_mut().flatten() {
        if ids.contains(&status.id) {
            (status.role, status.leader) = (RoleName::Follower, None);
            (status.term, status.applied, status.last_index) = (0, 0, 0);
        } else {
            status.applied = 50_000;
            status.gauges.push((gauge::LINEAGE.into(), 7));
        }
    }
    answers
}

#[test]
fn backups_beside_an_empty_node_call_for_a_restore_only_if_no_node_has_the_data() {
    for (empty, is_lost) in [(&[3][..], false), (&[2, 3], false), (&[1, 2, 3], true)] {
        for lineage in [None, Some(0)] {
            let mut answers = wiped(empty);
            let gauges = &mut answers[2].as_mut().unwrap().gauges;
            gauges.push((gauge::EARLIER_BACKUPS.into(), 1));
            gauges.extend(lineage.map(|lineage| (gauge::LINEAGE.into(), lineage)));
            let text = found(answers).raw().join("\n");
            assert_eq!(text.contains("--backup-dir"), is_lost, "{empty:?}: {text}");
            assert_eq!(text.contains("node 3 has an empty data directory"), is_lost, "{text}");
        }
    }
}

#[test]
fn backups_of_an_earlier_cluster_are_not_reported_beside_the_only_copy_of_the_present_one() {
    for (empty, is_reported) in [(&[][..], true), (&[3], true), (&[2, 3], false)] {
        let mut answers = wiped(empty);
        answers[0].as_mut().unwrap().gauges.push((gauge::EARLIER_BACKUPS.into(), 1));
        let text = found(answers).raw().join("\n");
        assert_eq!(text.contains("node 1 has backups of an earlier one"), is_reported, "{text}");
    }
}

#[test]
fn an_empty_node_outside_the_cluster_is_added_at_the_address_that_it_advertises() {
    for (advertised, expected) in [("node-4:7000", "node-4:7000"), ("", "127.0.0.1:7004")] {
        let mut answers = wiped(&[]);
        let members = vec![(4, advertised.into())];
        let empty = wiped(&[3]).remove(2).unwrap();
        answers.push(Ok(Status { id: 4, members, ..empty }));
        let text = found(answers).raw().join("\n");
        assert!(text.contains("node 4 at 127.0.0.1:7004 has no data"), "{text}");
        assert!(text.contains(&format!("kvcli member add 4={expected}")), "{text}");
    }
}

fn leaderless() -> Answers {
    let follower = |id| Status { leader: None, ..status(id, RoleName::Follower, 5) };
    (1..=3).map(|id| Ok(follower(id))).collect()
}

#[test]
fn a_server_is_not_called_new_if_it_is_a_member_or_silent_or_no_node_leads() {
    let denied = "denied: wrong user or password";
    for (mut answers, place, error) in
        [(sound(), 2, denied), (sound(), 3, "connection refused"), (leaderless(), 3, denied)]
    {
        answers.truncate(place);
        answers.push(Err(error.into()));
        let text = found(answers).raw().join("\n");
        assert!(text.contains(error) && !text.contains("if it is a new node"), "{text}");
    }
}

#[test]
fn a_new_address_is_one_finding_with_the_command_that_records_it() {
    let what = "node 3 has a new address, which is not recorded";
    for (address, is_listed, command) in [
        ("new:3", false, "move 3=new:3"),
        ("new:3", true, "move 3=new:3"),
        ("127.0.0.1:7001", false, ":7001 --force"),
    ] {
        let mut answers = sound();
        answers[1].as_mut().unwrap().active = vec![1, 2];
        answers[2].as_mut().unwrap().gauges.push(gauges::unrecorded(address, is_listed));
        let findings = found(answers);
        check(&findings, &[(Severity::Warning, what)]);
        assert!(findings.0[0].advice.ends_with(command), "{findings:?}");
    }
}

#[test]
fn an_unfinished_move_of_the_last_release_is_reported_before_the_upgrade() {
    let findings = with(|status| status.gauges.push((gauges::MOVING.into(), 1)));
    let what = "node 1 has a new address in its settings, and its move is not complete";
    check(&findings, &[(Severity::Warning, what)]);
}

#[test]
fn without_a_leader_new_addresses_need_reach_unless_a_list_has_them_all() {
    let reach = "--reach 2=new:2,3=new:3 until this is done: kvcli member move 2=new:2; kvcli";
    for (is_listed, advice) in [(false, reach), (true, "give each member the same --cluster")] {
        let mut answers = leaderless();
        for status in answers[1..].iter_mut().flatten() {
            status.gauges.push(gauges::unrecorded(&format!("new:{}", status.id), is_listed));
        }
        let first = &found(answers).0[0];
        assert!(first.severity == Severity::Bad && first.advice.contains(advice), "{first:?}");
    }
}

#[test]
fn a_lost_majority_is_one_finding_that_names_the_only_copy() {
    let findings = found(wiped(&[2, 3]));
    let what = "the majority is lost: nodes 2 and 3 have lost their data, and node 1 holds the \
                only copy";
    check(&findings, &[(Severity::Bad, what)]);
    assert!(findings.raw()[0].contains("stop node 1, run kvnode recover"));
}

#[test]
fn a_survivor_beside_restored_nodes_is_not_called_empty() {
    let mut answers = wiped(&[2, 3]);
    for status in answers[1..].iter_mut().flatten() {
        status.last_index = 30;
        status.gauges.push((gauge::ORIGIN.into(), 9));
    }
    let table = found(answers).table();
    assert!(table.contains("node 1 has data and was not restored"), "{table}");
    assert!(table.contains("see kvnode recover"), "{table}");
}

#[test]
fn an_empty_minority_is_not_blamed_on_the_network() {
    let mut answers = wiped(&[3]);
    answers[1].as_mut().unwrap().active = vec![1, 2];
    let what = "node 3 has lost its data, and does not vote";
    check(&found(answers), &[(Severity::Danger, what)]);
}

#[test]
fn control_characters_from_a_node_are_escaped() {
    let mut answers = sound();
    answers[2] = Err("no\x1b[2J\nbad: forged".into());
    let table = found(answers).table();
    assert!(table.contains(r"no\u001b[2J\nbad: forged"), "{table}");
}

#[test]
fn a_missing_connection_is_reported_only_between_voters_that_work() {
    let mut answers = sound();
    let unconnected = (gauges::unconnected(3), 1);
    answers[0].as_mut().unwrap().gauges.push(unconnected);
    check(&found(answers.clone()), &[(Severity::Warning, "node 1 cannot reach node 3")]);
    answers[2] = Err("connection refused".into());
    assert!(!found(answers).table().contains("cannot reach"));
}

#[test]
fn a_missing_connection_of_a_learner_or_without_a_leader_is_not_reported() {
    let is_reported = |from: usize, to, change: fn(&mut Status)| {
        let mut answers = sound();
        answers.iter_mut().flatten().for_each(change);
        answers[from - 1].as_mut().unwrap().gauges.push((gauges::unconnected(to), 1));
        found(answers).table().contains(&format!("node {from} cannot reach node {to}"))
    };
    for (from, to) in [(1, 3), (3, 1)] {
        assert!(is_reported(from, to, |_| {}));
        assert!(!is_reported(from, to, |status| status.learners = vec![3]));
        assert!(!is_reported(from, to, |status| status.active = vec![1, 2]));
        assert!(!is_reported(from, to, |status| status.role = RoleName::Follower));
    }
}

#[test]
fn only_a_silent_node_that_a_quorum_follows_is_said_to_lead() {
    // Of five voters, node 2 and the last ones do not answer.
    let findings_with = |leader, last_answering| {
        let answers = (1..=5).map(|id| {
            let mut status = status(id, RoleName::Follower, 5);
            status.leader = leader;
            status.members = (1..=5).map(|id| (id, format!("127.0.0.1:700{id}"))).collect();
            let answers = id != 2 && id <= last_answering;
            if answers { Ok(status) } else { Err("connection refused".into()) }
        });
        found(answers.collect()).0
    };
    for (leader, last_answering, is_led) in
        [(Some(2), 4, true), (None, 4, false), (Some(2), 3, false)]
    {
        let findings = findings_with(leader, last_answering);
        let verdict = &findings[0];
        assert_eq!(verdict.meaning.contains("clients on this machine"), is_led, "{verdict:?}");
        assert_eq!(verdict.advice.contains("followers hear a leader"), is_led, "{verdict:?}");
        assert_eq!(verdict.what.contains("no leader"), leader.is_none(), "{verdict:?}");

        for finding in &findings {
            let leads = is_led && finding.what.starts_with("node 2 ");
            assert_eq!(finding.advice.contains("it still leads"), leads, "{finding:?}");
        }
    }
}

#[test]
fn a_leader_that_followers_hear_is_not_called_absent() {
    let mut answers = sound();
    answers[1] = Err("timed out".into());
    let text = found(answers).table();
    assert!(text.contains("no status from the leader") && !text.contains("no leader"), "{text}");
    assert!(!text.contains("member replace"), "{text}");
}

#[test]
fn a_voter_lags_by_one_entry_unless_it_gets_a_snapshot_or_the_term_has_changed() {
    let report = |term, last_index, matched, snapshot| MembersReport {
        id: 2,
        leader: Some(2),
        term,
        commit: last_index,
        last_index,
        configuration: LoggedConfiguration::founding(Configuration::of(1, vec![], vec![])),
        committed: 0,
        blocker: None,
        members: vec![crate::wire::members::MemberReport {
            id: 1,
            dir: None,
            matched,
            silent_ms: 0,
            snapshot,
            round: None,
            is_departing: false,
        }],
    };
    let lags = |latest| links::lags(1, &report(5, 10, 9, None), &latest);
    assert!(lags(report(5, 10, 9, None)));
    assert!(!lags(report(5, 9000, 10, None)), "it only trails under load");
    assert!(!lags(report(5, 10, 9, Some((1, 2)))));
    assert!(!lags(report(6, 11, 0, None)));
}
