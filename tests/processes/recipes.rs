//! Runs the shell commands of docs/clients/recipes.md, so that the page shows their real output.

use super::examples;
use crate::common::processes::Cluster;

#[test]
fn the_recipes_work_as_documented() {
    let cluster = Cluster::start(3);
    // The nodes have agreed on what they can do when this is answered.
    cluster.clerk().revision().unwrap();
    let addresses: Vec<_> = cluster.addresses().into_iter().collect();
    for block in examples::blocks(include_str!("../../docs/clients/recipes.md")) {
        examples::check("sh", "", &block, |shell| {
            shell.env("RAFTKV_CLUSTER", addresses.join(","));
        });
    }
}
