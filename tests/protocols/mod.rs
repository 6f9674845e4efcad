//! Tests that span the protocols.

mod client;
mod connections;
mod manual;
mod neighbours;
mod node_states;
mod promises;
mod reads;

use serde_json::json;

use crate::common::grpc::field;
use crate::common::native::clerk_at;
use crate::common::resp::bulk;
use crate::common::{Nodes, PATIENCE, gateway, grpc, http};

#[test]
fn every_protocol_at_every_node_reads_what_another_has_written() {
    let nodes = Nodes::steady(3);
    let put = [field(1, b"k"), field(2, b"v")].concat();
    let mut writer = grpc::Client::connect(nodes.address(0), "");
    writer.call("KV/Put", &put).unwrap();
    let refusal = writer.call("KV/Put", b"").unwrap_err();
    assert!(refusal.contains("key is not provided"), "{refusal}");
    for place in 0..3 {
        let at = nodes.address(place);
        let clerk = clerk_at(vec![at.to_string()], PATIENCE);
        assert_eq!(clerk.get("k").unwrap().unwrap(), "v");
        assert_eq!(nodes.client(place).ask("GET k"), bulk("v"));
        assert_eq!(http::get(at, "/keys/k").text(), "v");
        let (_, range) = gateway::Client::connect(at, "").call("kv/range", json!({"key": "aw=="}));
        assert_eq!(range["kvs"][0]["value"], "dg==");
        let range = grpc::Client::connect(at, "").call("KV/Range", &field(1, b"k"));
        assert!(range.unwrap().windows(3).any(|it| it == field(5, b"v")));
    }
}
