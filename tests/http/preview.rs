//! Previews of keys of any type.

use serde_json::{Value, json};

use super::users::add_users;
use crate::common::Nodes;
use crate::common::http::{ask, get, login};

#[test]
fn a_preview_has_the_type_the_length_and_a_bounded_part() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let long = "€".repeat(1000);
    let commands = format!("RPUSH q <b> \"\\xff\" {long} last\r\nSELECT 3\r\nHSET h f v\r\n");
    let mut redis = nodes.client(0);
    redis.write(commands.as_bytes());
    assert_eq!([(); 3].map(|()| redis.answer()).concat(), ":4\r\n+OK\r\n:1\r\n");
    let preview = |path| serde_json::from_str::<Value>(&get(at, path).text()).unwrap();

    let list = preview("/keys/q?preview&limit=3");
    let items = json!(["<b>", {"base64": "/w=="}, {"start": "€".repeat(341), "bytes": 3000}]);
    assert_eq!((&list["type"], &list["length"]), (&json!("list"), &json!(4)));
    assert_eq!((&list["items"], &list["truncated"]), (&items, &json!(true)));
    let hash = preview("/keys/h?preview&db=3");
    assert_eq!((&hash["items"], &hash["truncated"]), (&json!([["f", "v"]]), &json!(false)));

    assert!(get(at, "/keys/q").text().starts_with("wrong type"), "the page relies on this");
    assert_eq!(get(at, "/keys/h?preview").status, 404);
    assert_eq!(get(at, "/keys/h?preview&db=16").status, 400);
    assert_eq!(ask(at, "DELETE /keys/q?preview", &[], "").status, 400);

    add_users(&nodes);
    assert_eq!(get(at, "/keys/q?preview").status, 401);
    assert_eq!(ask(at, "GET /keys/q?preview", &[&login("eve")], "").status, 403);
}

#[test]
fn a_preview_of_a_stream_can_have_its_newest_entries() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let long = "€".repeat(1000);
    let mut redis = nodes.client(0);
    let commands = format!("XADD s 1 f a\r\nXADD s 2 f b\r\nXADD s 3 f {long}\r\nSET k v\r\n");
    redis.write(commands.as_bytes());
    assert!([(); 4].map(|()| redis.answer()).concat().ends_with("3-0\r\n+OK\r\n"));
    let preview = |path| serde_json::from_str::<Value>(&get(at, path).text()).unwrap();

    let stream = preview("/keys/s?preview=newest&limit=2");
    let cut = json!({"start": "€".repeat(341), "bytes": 3000});
    assert_eq!(stream["items"], json!([["3-0", "f", cut], ["2-0", "f", "b"]]));
    assert_eq!((&stream["length"], &stream["truncated"]), (&json!(3), &json!(true)));
    assert_eq!(preview("/keys/s?preview&limit=1")["items"], json!([["1-0", "f", "a"]]));
    assert_eq!(preview("/keys/s?preview=newest&limit=0")["items"], json!([]));
    assert_eq!(get(at, "/keys/k?preview=newest").status, 400);
    assert_eq!(get(at, "/keys/none?preview=newest").status, 404);
    assert!(get(at, "/keys?key=none").text().starts_with("key not found"), "the page relies on it");

    add_users(&nodes);
    assert_eq!(ask(at, "GET /keys/s?preview=newest", &[&login("eve")], "").status, 403);
}
