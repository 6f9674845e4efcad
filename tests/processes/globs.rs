//! The hint for a glob, in the commands that need a real node. `cli::tests::globs` has the others.

use super::examples::{Example, check};
use crate::common::processes::Cluster;

#[test]
fn previews_and_bulk_commands_explain_a_glob_only_if_nothing_matches() {
    let cluster = Cluster::start_newest(1, &[]);
    let directory = tempfile::tempdir().unwrap();
    let prelude = "{ kvcli put 'a*' 1; kvcli backup backup; kvcli export lines; } >&2";
    let commands = ["show", "export --prefix", "import lines --prefix", "restore backup --prefix"];
    let examples = commands.iter().flat_map(|command| {
        [("a*", 0), ("b*", 1)].map(|(name, hints)| Example {
            command: format!("kvcli {command} '{name}' 2>&1 >/dev/null | grep -c literally\n"),
            shown: format!("{hints}\n"),
        })
    });
    check("sh", prelude, &Vec::from_iter(examples), |shell| {
        shell.current_dir(directory.path());
        shell.env("RAFTKV_CLUSTER", cluster.addresses().join(","));
    });
}
