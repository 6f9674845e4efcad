//! The status of all members through the port of one.

use std::net::TcpListener;

use serde_json::Value;

use super::users::add_users;
use crate::common::http::{Client, ask, get, login};
use crate::common::{Nodes, wait_for, wait_until};

/// The status of a member through node 1.
fn status_of(nodes: &Nodes, id: usize, headers: &[&str]) -> Value {
    wait_for(|| {
        let text = ask(nodes.address(0), &format!("GET /status/{id}"), headers, "").text();
        serde_json::from_str::<Value>(&text).map_err(|error| format!("{error}: {text}"))
    })
}

#[test]
fn a_node_reports_its_members_to_users_and_nothing_else() {
    // Without the HTTP front end, node 3 has only the native reports.
    let nodes = Nodes::start_with(3, |config| {
        if config.id == 3 {
            config.hosts = vec![raftkv::redis::host];
        }
    });
    let check = |headers: &[&str]| {
        for id in 1..=3 {
            let status = status_of(&nodes, id, headers);
            assert_eq!(status["id"], id);
            assert_eq!(status["members"].as_array().unwrap().len(), 3);
            assert_eq!(status["requests"].is_object(), id != 3, "{status}");
        }
    };
    check(&[]);
    let at = nodes.address(0);
    for other in ["0", "4", "", &nodes.address(1).to_string()] {
        assert_eq!(get(at, &format!("/status/{other}")).status, 404, "{other}");
    }
    add_users(&nodes);
    wait_until("no login is needed", || get(at, "/status/2").status == 401);
    check(&[&login("eve")]);
}

#[test]
fn a_member_that_requires_a_login_is_not_reported_to_anonymous_clients() {
    let nodes = Nodes::start_with(3, |config| {
        config.requires_login = config.id != 1;
        if config.id == 3 {
            config.hosts = vec![raftkv::redis::host];
        }
    });
    for path in ["/status/2", "/status/3"] {
        let status = wait_for(|| match get(nodes.address(0), path) {
            answer if answer.status == 503 => Err(answer.text()),
            answer => Ok(answer.status),
        });
        assert_eq!(status, 403, "an anonymous client has read {path}");
    }
}

#[test]
fn without_a_quorum_a_live_member_is_reported_and_a_silent_one_times_out() {
    let nodes = Nodes::start(4);
    let at = nodes.address(0);
    let silent = nodes.address(3);
    nodes.nodes[2..].iter().for_each(|node| node.shutdown());
    let _silent = wait_for(|| TcpListener::bind(silent));
    let mut waiting = Client::connect(at);
    waiting.ask(at, "GET /status/4", &[], "");
    assert_eq!(status_of(&nodes, 2, &[])["id"], 2);
    for answer in [get(at, "/status/3"), waiting.answer(true)] {
        assert_eq!(answer.status, 503);
        assert!(answer.text().starts_with("cannot get the status of node"));
    }
}
