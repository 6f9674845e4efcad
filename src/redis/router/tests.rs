use crate::kv::Limits;
use crate::testkit::RedisNode;

/// Sends inline commands, separated by semicolons. Returns the replies on one line.
fn ask(node: &mut RedisNode, client: usize, commands: &str) -> String {
    node.send(client, (commands.replace(';', "\r\n") + "\r\n").as_bytes());
    node.run();
    let replies = String::from_utf8(node.receive(client).unwrap()).unwrap();
    replies.trim_end().replace("\r\n", " ")
}

#[test]
fn nothing_is_done_if_a_watched_key_has_changed() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [watcher, other] = [(); 2].map(|()| node.connect().unwrap());
    for (change, expected) in [
        ("SET b 1", "*1 +OK :1"),
        ("SET a 1", "*-1 :0"),
        ("EXPIRE a 100", "*-1 :0"),
        ("DEL a", "*-1 :0"),
        ("SET missing 1;DEL missing", "*-1 :0"),
    ] {
        ask(&mut node, watcher, "DEL done;SET a 1;WATCH a missing");
        ask(&mut node, other, change);
        let replies = ask(&mut node, watcher, "MULTI;SET done 1;EXEC;EXISTS done");
        let expected = format!("+OK +QUEUED {expected}");
        assert_eq!(replies, expected, "only a watched key aborts it: {change}");
    }
}

#[test]
fn a_transaction_that_exceeds_a_limit_is_undone() {
    let limits = Limits {
        max_key_bytes: 8,
        ..Limits::default()
    };
    let mut node = RedisNode::new(limits).unwrap();
    let client = node.connect().unwrap();
    let replies = ask(&mut node, client, "MULTI;SET a 1;SET too-long-a-key 1;EXEC");
    assert!(replies.starts_with("+OK +QUEUED +QUEUED -ERR"), "{replies}");
    let exists = ask(&mut node, client, "EXISTS a");
    assert_eq!(exists, ":0", "all of a transaction is done, or nothing");
}
