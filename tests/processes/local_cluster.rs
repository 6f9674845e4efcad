//! How `scripts/run.sh` divides the machine's memory.

use std::path::Path;

use raftkv::node::memory_limit;
use raftkv::testkit::program;
use serde_json::Value;

#[test]
fn the_nodes_of_the_run_script_share_the_memory_unless_the_user_sets_a_limit() {
    let data = tempfile::tempdir().unwrap();
    let programs = Path::new(env!("CARGO_BIN_EXE_kvcli")).parent().unwrap();
    let half = memory_limit().unwrap() / 100 * 50;
    // The last run finds data that was written under another limit.
    for (own, expected) in [(None, half), (Some("1GiB"), 1 << 30), (None, half)] {
        let mut script = program(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/run.sh"));
        script.env("RAFTKV_BIN_DIR", programs);
        script.envs(own.map(|limit| ("RAFTKV_MEMORY_LIMIT", limit)));
        script.arg("--data").arg(data.path());
        script.args("--nodes 2 --ports 7401 status -o json".split(' '));
        let output = script.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        for node in 0..2 {
            let limit = &status["nodes"][node]["gauges"]["memory_limit_bytes"];
            assert_eq!(limit.as_u64(), Some(expected), "{own:?}");
        }
    }
}
