//! The rules of HTTP/1.1 that HTTP/2 expresses differently.

use crate::common::{Nodes, grpc, http};

#[test]
fn a_put_with_neither_a_body_nor_a_length_is_refused_and_keeps_the_value() {
    let nodes = Nodes::steady(1);
    let mut client = grpc::Client::connect(nodes.address(0), "");
    for (length, body, status, value) in [
        (None, None, "411", "old"),
        (Some("0"), None, "204", ""),
        (None, Some(""), "204", ""),
        (None, Some("new"), "204", "new"),
    ] {
        client.http("PUT", "/keys/k", Some("3"), Some("old"));
        let head = client.http("PUT", "/keys/k", length, body);
        assert!(head.contains(&format!(":status\\x03{status}")), "{head}");
        assert_eq!(http::get(nodes.address(0), "/keys/k").text(), value);
    }
}

#[test]
fn a_patch_with_a_body_is_refused_with_or_without_a_length() {
    let nodes = Nodes::steady(1);
    let mut client = grpc::Client::connect(nodes.address(0), "");
    client.http("PUT", "/keys/k", None, Some("old"));
    for (length, body, status) in [(None, "", 204), (None, "new", 400), (Some("3"), "new", 400)] {
        let head = client.http("PATCH", "/keys/k?ttl=1h", length, Some(body));
        assert!(head.contains(&format!(":status\\x03{status}")), "{head}");
    }
}
