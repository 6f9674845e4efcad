//! A node of 0.12.0 whose users have limits: some from its snapshot, and some from its log.

use tempfile::TempDir;

use super::cluster::Cluster;
use super::fixture;
use crate::common::processes::{kvcli, text};
use crate::upgrade::unpack_directory;

#[test]
fn a_data_directory_of_0_12_0_keeps_the_limits_of_its_users() {
    let directory = TempDir::new().unwrap();
    unpack_directory(&fixture("0.12.0/limits/node-1"), &directory.path().join("1"));
    // The second start is from a snapshot that this version wrote.
    for _ in 0..2 {
        let cluster = Cluster::of_one_node("0.12.0", directory.path());
        let mut command = kvcli();
        command.arg(format!("--cluster={}", cluster.first_address()));
        command.args(["--timeout=60s", "--user=root", "user", "list"]);
        let output = command.env("RAFTKV_PASSWORD", "password of root").output().unwrap();
        assert!(output.status.success(), "{output:?}");

        let list = text(&output.stdout);
        let row = |name| list.lines().find(|line| line.contains(name)).expect(name);
        assert!(row("ann").contains(" share=20% connections=100 "), "{list}");
        assert!(row("bob").contains(" share=0% "), "{list}");
        assert!(!row("eve").contains("share"), "{list}");
        cluster.take_snapshots();
    }
}
