//! What a node counts, as its metrics show it.

use std::collections::BTreeMap;

use crate::common::http::get;
use crate::common::{Nodes, PATIENCE, wait_for, wait_until};
use raftkv::client::{Clerk, Options};

/// The samples by their names and labels. Fails on any line that is not of the format.
fn scrape(nodes: &Nodes, place: usize) -> BTreeMap<String, f64> {
    let text = get(nodes.address(place), "/metrics").text();
    let samples = text.lines().filter(|line| !line.starts_with("# "));
    let sample = |line: &str| {
        let (name, value) = line.rsplit_once(' ').expect(line);
        (name.to_string(), value.parse().expect(line))
    };
    samples.map(sample).collect()
}

#[test]
fn client_requests_show_in_the_leaders_metrics() {
    let nodes = Nodes::steady(3);
    let addresses = [0, 1, 2].map(|place| nodes.address(place).to_string());
    // A repeated attempt would count as another request.
    let options = Options { deadline: PATIENCE, attempt_timeout: PATIENCE, ..Options::default() };
    let clerk = Clerk::with_options(addresses, options).unwrap();
    clerk.put("colour", "green").unwrap();
    let leader = (0..3).find(|place| scrape(&nodes, *place)["raftkv_is_leader"] == 1.0);
    let leader = leader.expect("a node leads");
    let before = scrape(&nodes, leader);
    let syncs = "raftkv_stage_duration_seconds_count{stage=\"sync\"}";
    let mut after = before.clone();
    for _ in 0..10 {
        clerk.put("colour", "red").unwrap();
        clerk.get("colour").unwrap();
        // The followers can commit a write alone. The leader would then sync it with the next one.
        after = wait_for(|| match scrape(&nodes, leader) {
            now if now[syncs] > after[syncs] => Ok(now),
            now => Err(format!("{now:?}")),
        });
    }
    let grown = |name: &str| after[name] - before[name];
    assert_eq!(
        grown("raftkv_requests_total{kind=\"write\",outcome=\"ok\",protocol=\"native\"}"),
        10.0
    );
    assert!(
        grown("raftkv_requests_total{kind=\"read\",outcome=\"ok\",protocol=\"native\"}") >= 10.0
    );
    assert_eq!(
        grown("raftkv_request_duration_seconds_count{kind=\"write\",protocol=\"native\"}"),
        10.0
    );
    let seconds = "raftkv_request_duration_seconds_sum{kind=\"write\",protocol=\"native\"}";
    assert!(grown(seconds) > 0.0);
    assert!(grown("raftkv_write_entries_sum") >= 10.0);
    assert!(grown("raftkv_commit_index") >= 10.0);
    assert_eq!(after["raftkv_keys"], 1.0);
    assert_eq!(after["raftkv_members{role=\"voter\"}"], 3.0);
    assert!(after["raftkv_clients"] >= 1.0);
    assert!(after["process_resident_memory_bytes"] > 1e6);
    let lags = after.keys().filter(|name| name.starts_with("raftkv_follower_lag_entries"));
    assert_eq!(lags.count(), 2);
}

#[test]
fn a_snapshot_and_its_duration_show_in_the_metrics() {
    let nodes = Nodes::start(1);
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    clerk.put("colour", "green").unwrap();
    assert_eq!(scrape(&nodes, 0)["raftkv_snapshot_duration_seconds_count"], 0.0);
    assert!(nodes.nodes[0].take_snapshot(), "there is something new");
    wait_until("no snapshot", || {
        scrape(&nodes, 0)["raftkv_snapshots_total{from=\"taken\"}"] >= 1.0
    });
    let numbers = scrape(&nodes, 0);
    assert_eq!(numbers["raftkv_snapshot_duration_seconds_count"], 1.0);
    assert!(numbers["raftkv_snapshot_duration_seconds_sum"] < 20.0);
}

#[test]
fn the_metrics_docs_list_every_metric_with_its_help_text() {
    let nodes = Nodes::start(1);
    let text = get(nodes.address(0), "/metrics").text();
    let mut rows = Vec::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("# HELP ")) {
        let (name, help) = line.split_once(' ').unwrap();
        let kind = text.lines().find_map(|line| line.strip_prefix(&format!("# TYPE {name} ")));
        rows.push(format!("| `{name}` | {} | {help} |", kind.unwrap()));
    }
    let page = include_str!("../../docs/reference/metrics.md");
    let listed: Vec<&str> = page.lines().filter(|line| line.starts_with("| `")).collect();
    assert_eq!(
        listed,
        rows,
        "docs/reference/metrics.md should have these rows:\n{}\n",
        rows.join("\n")
    );
}
