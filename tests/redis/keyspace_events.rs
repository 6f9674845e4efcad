//! Keyspace events before and after `notify-keyspace-events` is set.

use super::oracle::Redis;
use crate::common::Nodes;
use crate::common::installed::{self, Server};
use crate::common::processes::Cluster;
use crate::common::resp::Client;

/// Each kind of change, on each type.
const COMMANDS: &str = "SET a 1; SET a 2 EX 100; INCR a; DECRBY a 2; INCRBYFLOAT a 1; APPEND a 1; \
    SETRANGE a 0 1; SETBIT a 40 1; BITFIELD a SET u8 0 7; BITOP NOT b a; GETSET b 1; \
    MSET b 2 c 3; EXPIRE b 100; PERSIST b; GETEX b EX 200; GETDEL b; EXPIRE c 0; COPY a b; \
    RENAME a c; MOVE c 1; PFADD h x; PFMERGE i h; RPUSH l x; RENAME l m; SORT m ALPHA STORE n; \
    LPOP m; SADD s x; HSET t f v; GEOADD z 1 1 x; GEORADIUS z 1 1 1 km STORE y; \
    GEOSEARCHSTORE y z FROMMEMBER x BYRADIUS 1 m; XADD x 1-0 f v; XADD x MAXLEN 1 2-0 f v; \
    XGROUP CREATE x g 0; XREADGROUP GROUP g ann STREAMS x >; XCLAIM x g bob 0 2-0; \
    XGROUP DELCONSUMER x g eve; XGROUP DELCONSUMER x g bob; DEL x; FLUSHALL";

/// The channel and the text of each message that the commands cause.
fn events(connect: impl Fn() -> Client, commands: &str) -> Vec<String> {
    let (mut subscriber, mut writer) = (connect(), connect());
    subscriber.ask("PSUBSCRIBE *");
    for line in commands.split("; ").chain(["PUBLISH end now"]) {
        let reply = writer.ask(line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    let messages = std::iter::repeat_with(|| {
        let message = subscriber.answer();
        let lines: Vec<&str> = message.lines().collect();
        format!("{} {}", lines[6], lines[8])
    });
    messages.take_while(|it| it != "end now").collect()
}

#[test]
#[ignore = "needs redis-server"]
fn event_names_and_classes_match_redis_once_notifications_are_configured() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let (theirs, ours) = (|| Client::connect(redis.address), || nodes.client(0));
    let commands = match installed::server() {
        // Valkey reports this deletion as `expired`.
        Server::Valkey(..) => COMMANDS.replace("EXPIRE c 0", "DEL c"),
        Server::Redis(..) => COMMANDS.into(),
    };
    for classes in ["EKA", "nE", "Kg", "E$", "Elh", "Eszt", "A", "''"] {
        for line in [
            &format!("CONFIG SET notify-keyspace-events {classes}"),
            "CONFIG GET notify-keyspace-events",
        ] {
            assert_eq!(ours().ask(line), theirs().ask(line));
        }
        assert_eq!(events(ours, &commands), events(theirs, &commands), "{classes}");
    }
}

#[test]
fn only_those_who_ask_get_key_names_until_the_setting_is_set() {
    let nodes = Nodes::start(1);
    let commands = "INCR a; EXPIRE a 100; RENAME a b; FLUSHALL";
    let mut asking = nodes.client(0);
    asking.ask("PSUBSCRIBE __keyevent@*");
    assert!(events(|| nodes.client(0), commands).is_empty(), "a pattern for all hears of keys");
    for name in ["incrby", "expire", "rename_from", "rename_to"] {
        assert!(asking.answer().contains(&format!("@0__:{name}\r")), "{name}");
    }

    nodes.client(0).ask("CONFIG SET notify-keyspace-events EA");
    let all = events(|| nodes.client(0), commands).join(", ").replace("__keyevent@0__:", "");
    assert_eq!(all, "incrby a, expire a, rename_from a, rename_to b");
}

#[test]
fn a_flag_sets_the_setting_at_the_start() {
    let cluster = Cluster::start_with(1, &["--notify-keyspace-events", "Ex"]);
    cluster.redis(1).wait_for("CONFIG GET notify-keyspace-events", "\nxE\r");
}
