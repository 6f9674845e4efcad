//! `kvcli bench` on a cluster of processes.

use std::fs;
use std::process::Stdio;

use crate::common::processes::{Cluster, kvcli, text};

#[test]
fn a_benchmark_reports_as_text_json_and_svg() {
    let cluster = Cluster::start(1);
    let file = |name: &str| cluster.dir().join(name);
    let (json, svg) = (file("report.json"), file("report.svg"));
    let paths = [json.to_str().unwrap(), svg.to_str().unwrap()];
    let mix = "put=2,append=1,get=2,delete=1";
    let output = cluster.run(&[
        "bench",
        "-n",
        "500",
        "-w",
        "0",
        "-c",
        "5",
        "-C",
        "2",
        "-P",
        "3",
        "-k",
        "50",
        "--prefill",
        "-d",
        "zipfian",
        "-m",
        mix,
        "--json",
        paths[0],
        "--svg",
        paths[1],
    ]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(text(&output.stdout).contains("requests/s"), "{output:?}");
    let report = fs::read(&json).unwrap();
    let report: serde_json::Value = serde_json::from_slice(&report).unwrap();
    assert_eq!((&report["requests"], &report["failures"]), (&500.into(), &0.into()));
    let kinds = ["put", "append", "get", "delete"].map(|kind| &report["latency_us"][kind]);
    let counts = kinds.map(|latency| latency["count"].as_u64().unwrap());
    assert_eq!(counts.iter().sum::<u64>(), 500, "{counts:?}");
    let picture = fs::read_to_string(&svg).unwrap();
    assert!(picture.starts_with("<svg") && picture.contains("p99"), "{picture:.300}");
}

#[test]
fn a_rate_limited_benchmark_starts_requests_on_time_and_counts_late_ones() {
    let cluster = Cluster::start(1);
    let run = |rate: &str| {
        let words = ["-o", "json", "bench", "-s", "0.5", "-w", "0", "-r", rate];
        let output = cluster.run(&words);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
    };
    // On a busy machine, the last ones may be late.
    let report = run("20");
    let [begun, late] = ["requests", "not_begun"].map(|name| report[name].as_u64().unwrap_or(0));
    assert!(begun > 0 && begun + late == 10, "{report}");
    // No cluster executes that many sequentially.
    let report = run("1000000");
    let [begun, not_begun] = ["requests", "not_begun"].map(|name| report[name].as_u64().unwrap());
    assert!(not_begun > 10 * begun, "{begun} {not_begun}");
    assert!((490_000..=500_000).contains(&(begun + not_begun)), "{begun} {not_begun}");
}

#[test]
fn threaded_benchmark_clients_respect_the_request_count_and_rate() {
    let cluster = Cluster::start(1);
    let run = |words: &[&str]| {
        let usual = ["-o", "json", "bench", "--threads", "-c", "4", "-w", "0"];
        let output = cluster.run(&[&usual, words].concat());
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["failures"], 0, "{report}");
        ["requests", "not_begun"].map(|name| report[name].as_u64().unwrap())
    };
    assert_eq!(run(&["-n", "400", "-m", "put,append,get,delete"])[0], 400);
    // On a busy machine, the last ones may be late.
    let [begun, late] = run(&["-s", "0.5", "-r", "20"]);
    assert!(begun > 0 && begun + late == 10, "{begun} {late}");
}

#[test]
fn each_append_of_a_benchmark_is_executed_once_though_the_leader_dies() {
    let mut cluster = Cluster::start(3);
    let (appends, size) = (4000, 10);
    let count = appends.to_string();
    let words =
        ["-o", "json", "bench", "-m", "append", "-k", "1", "-v", "10", "-c", "4", "-w", "0"];
    let bench =
        cluster.cli().args(words).args(["-n", &count]).stdout(Stdio::piped()).spawn().unwrap();
    let clerk = cluster.clerk();
    let value = || clerk.get("b000000000000000").unwrap().unwrap_or_default();
    while value().len() < appends * size / 8 {}
    let leader = cluster.leader();
    cluster.kill([leader]).unwrap();
    let output = bench.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["requests"], &report["failures"]), (&appends.into(), &0.into()));
    assert!(report["retries"].as_u64() > Some(0), "{report}");
    assert_eq!(value().len(), appends * size);
}

#[test]
fn kvcli_help_bench_shows_the_benchmark_options() {
    let output = kvcli().args(["help", "bench"]).output().unwrap();
    assert!(output.status.success());
    assert!(text(&output.stdout).contains("--rate"));
}
