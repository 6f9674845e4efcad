//! `/du`: the memory of the keys, by prefix.

use serde_json::{Value, json};

use super::users::add_users;
use crate::common::http::{ask, get, login};
use crate::common::{Nodes, resp};

#[test]
fn du_reads_all_pages_of_all_databases_and_shows_a_user_only_its_keys() {
    let nodes = Nodes::start(3);
    let mut redis = resp::Client::connect(nodes.address(0));
    let mut run = |line: &str| {
        redis.write(format!("{line}\r\n").as_bytes());
        assert!(!redis.answer().starts_with('-'), "{line}");
    };
    run("MSET a/1 v a/2 v \"\\xff:1\" v");
    run("SELECT 5");
    for batch in 0..5 {
        let pairs: String = (0..1000).map(|n| format!(" s:{batch}-{n}:x v")).collect();
        run(&format!("MSET{pairs}"));
    }

    for place in 0..3 {
        let du = |path: &str| -> Value {
            serde_json::from_str(&get(nodes.address(place), path).text()).unwrap()
        };
        let all = du("/du");
        assert_eq!((&all["keys"], &all["bytes"]), (&json!(5003), &all["used_bytes"]));
        let groups = all["groups"].as_array().unwrap().iter();
        let groups: Value = groups.map(|group| json!([group["db"], group["prefix"]])).collect();
        assert_eq!(groups, json!([[5, "s:"], [0, "a/"], [0, {"base64": "/zo="}]]));
        assert_eq!(du("/du?prefix=s:&limit=999999")["rest"]["groups"], 4900);
        assert_eq!(du("/du?db=0&prefix=%ff")["keys"], 1);
    }

    let at = nodes.address(0);
    for (line, status) in [("GET /du?db=16", 400), ("GET /du?limit=0", 400), ("DELETE /du", 405)] {
        assert_eq!(ask(at, line, &[], "").status, status, "{line}");
    }
    add_users(&nodes);
    let as_eve = |line| ask(at, line, &[&login("eve")], "");
    assert_eq!(as_eve("GET /du?prefix=s:").status, 403);
    let own: Value = serde_json::from_str(&as_eve("GET /du?limit=1").text()).unwrap();
    let key = json!({
        "db": 0, "key": "a/1", "truncated": false, "type": "string", "length": 1, "bytes": 52,
    });
    let expected = json!({
        "keys": 2, "bytes": 104, "keys_without_ttl": 2, "partial": true, "used_bytes": null,
        "databases": [{"db": 0, "keys": 2, "bytes": 104, "keys_without_ttl": 2}],
        "groups": [{"db": 0, "prefix": "a/", "keys": 2, "bytes": 104, "keys_without_ttl": 2}],
        "rest": {"groups": 0, "keys": 0, "bytes": 0, "keys_without_ttl": 0},
        "largest_keys": [key],
    });
    assert_eq!(own, expected);
}
