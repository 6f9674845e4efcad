//! Prometheus itself scrapes a cluster, and its own tool judges the metrics, the alerts and the
//! dashboard.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Child, Command, Stdio};

use crate::common::http::get;
use crate::common::{Nodes, wait_for};
use raftkv::testkit::free_addresses;

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/prometheus");

/// Runs the tool with these words and this input. Returns what it says, as an error if it finds
/// anything wrong.
fn promtool(words: &[&str], input: &str) -> Result<String, String> {
    let mut tool = Command::new("promtool");
    tool.args(words).current_dir(DIR);
    tool.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let tool = tool.spawn();
    let mut tool = tool.expect("this test needs promtool: apt-get install prometheus");
    tool.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = tool.wait_with_output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8(said).unwrap();
    if output.status.success() { Ok(said) } else { Err(said) }
}

#[test]
#[ignore = "needs promtool"]
fn the_metrics_pass_promtool_check() {
    let nodes = Nodes::start(1);
    promtool(&["check", "metrics"], &get(nodes.address(0), "/metrics").text()).unwrap();
}

#[test]
#[ignore = "needs promtool"]
fn each_alert_fires_in_its_intended_situation() {
    promtool(&["check", "rules", "raftkv.rules.yml"], "").unwrap();
    promtool(&["test", "rules", "raftkv.rules.test.yml"], "").unwrap();
    let read = |name: &str| std::fs::read_to_string(format!("{DIR}/{name}")).unwrap();
    let (rules, tests) = (read("raftkv.rules.yml"), read("raftkv.rules.test.yml"));
    for name in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let situations = tests.split("  - name: ").filter(|it| it.contains(name));
        let raised = situations.filter(|it| it.contains("exp_alerts"));
        assert!(raised.count() > 0, "{name} has no situation in which it is raised");
    }
}

/// The words of a text that can be names of metrics.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let is_name = |word: &&str| word.starts_with("raftkv_") || word.starts_with("process_");
    words.filter(is_name).collect()
}

#[test]
fn the_dashboard_and_the_alerts_use_only_existing_metrics() {
    let nodes = Nodes::start(1);
    let metrics = get(nodes.address(0), "/metrics").text();
    let known = names(&metrics);
    let read = |name: &str| std::fs::read_to_string(format!("{DIR}/{name}")).unwrap();
    let dashboard = read("raftkv.dashboard.json");
    serde_json::from_str::<serde_json::Value>(&dashboard).unwrap();
    for text in [dashboard, read("raftkv.rules.yml"), read("raftkv.rules.test.yml")] {
        let asked = names(&text);
        assert!(asked.len() > 10, "the names are found");
        let unknown: Vec<_> = asked.difference(&known).collect();
        assert!(unknown.is_empty(), "{unknown:?}");
    }
}

/// Ends the process with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs prometheus promtool"]
fn prometheus_logs_in_at_each_node_and_identifies_the_leader() {
    let nodes = Nodes::start(3);
    super::users::add_users(&nodes);
    let dir = tempfile::tempdir().unwrap();
    let targets = [0, 1, 2].map(|place| nodes.address(place).to_string());
    let config = format!(
        "global: {{scrape_interval: 1s}}\nrule_files: [\"{DIR}/raftkv.rules.yml\"]\n\
         scrape_configs:\n  - job_name: raftkv\n    \
         basic_auth: {{username: eve, password: eve's}}\n    \
         static_configs:\n      - targets: {targets:?}\n"
    );
    let file = dir.path().join("prometheus.yml");
    std::fs::write(&file, config).unwrap();
    let at = free_addresses(1).unwrap()[0];
    let program = Command::new("prometheus")
        .arg(format!("--config.file={}", file.display()))
        .arg(format!("--storage.tsdb.path={}", dir.path().display()))
        .arg(format!("--web.listen-address={at}"))
        .stderr(Stdio::null())
        .spawn();
    let _running = Running(program.expect("this test needs prometheus: apt-get install it"));
    for (question, answer) in [("sum(up)", "{} => 3 @"), ("sum(raftkv_is_leader)", "{} => 1 @")] {
        // Until it listens and has scraped all nodes, it knows less, or nothing.
        let query = ["query", "instant", &format!("http://{at}"), question];
        wait_for(|| match promtool(&query, "") {
            Ok(said) if said.starts_with(answer) => Ok(()),
            said => Err(format!("{question}: {said:?}")),
        });
    }
}
