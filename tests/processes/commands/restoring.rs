//! One key that cannot be restored does not keep `kvcli restore` from restoring the others.

use raftkv::kv::{Life, MAX_STEPS};

use super::{DONE, NO};
use crate::cluster::{Cluster, text};

#[test]
fn restore_names_a_key_beyond_the_limits_and_restores_the_others() {
    let source = Cluster::start(1);
    let clerk = source.clerk();
    let txn = (0..MAX_STEPS).fold(clerk.txn(), |txn, n| txn.put(n.to_string(), "v"));
    txn.commit().unwrap();
    clerk.put("5 large", [b'x'; 2000]).unwrap();
    clerk
        .put_with("longest ttl", "v", Life::For(u64::MAX))
        .unwrap();
    let file = source.folder().join("backup");
    let file = file.to_str().unwrap();
    assert_eq!(source.run(&["backup", file]).status.code(), DONE);

    let target = Cluster::start_with(1, &["--max-value-bytes", "1000"]);
    let output = target.run(&["restore", file]);
    assert_eq!(output.status.code(), NO, "{output:?}");
    let error = text(&output.stderr);
    assert!(
        error.contains("\"5 large\"") && error.contains("max_value_bytes"),
        "{error}"
    );
    assert_eq!(target.clerk().delete_prefix(""), Ok(MAX_STEPS as u64 + 1));
}
