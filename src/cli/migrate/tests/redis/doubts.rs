//! An import must keep its copy if the source loses its keys, and must skip a value that changes
//! during its read. Evictions and unreachable peers must not fail the import.

use super::*;
use crate::cli::error::exit;
use crate::cli::migrate::redis::replies::Info;
use crate::cli::migrate::redis::role;

impl Redis {
    /// Copies into `target`. `before` sees each command, and may give the reply.
    fn copy_observed<R: std::fmt::Display>(
        self,
        target: &Clerk,
        before: impl FnMut(&mut Self, &str) -> Option<R> + Send + 'static,
    ) -> Report {
        let state = Mutex::new((self, before));
        let address = serve_commands(move |command, mut socket| {
            let (redis, before) = &mut *state.lock();
            match before(redis, command) {
                Some(reply) => write!(socket, "{reply}\r\n").ok(),
                None => redis.answer(command, socket),
            }
        });
        let url = Url::parse(&format!("redis://:@{address}"), None).unwrap();
        load(target, |sink| read(&mut Server::open(&url, LONG).unwrap(), sink).unwrap())
    }
}

#[test]
fn a_source_that_comes_back_without_most_keys_leaves_the_copy_as_it_is() {
    let empty = "run_id:restarted\nrole:master\nrdb_last_load_keys_loaded:0\naof_enabled:0\n\
                 second_repl_offset:-1";
    let empty_with_aof = "run_id:restarted\nrole:master\nrdb_last_load_keys_loaded:0\n\
                          aof_enabled:1\naof_base_size:0\nsecond_repl_offset:-1";
    for info in ["run_id:restarted", "master_replid:another", empty, empty_with_aof] {
        let rewrite = if [empty, empty_with_aof].contains(&info) {
            "; MSET a 2 b 2 c 2"
        } else {
            "; SET a 2"
        };
        for since in ["", "; SET new 2", rewrite] {
            let mut redis = Redis::with("MSET a 1 b 1 c 1");
            redis.on_scan.push_back(Box::new(move |redis| {
                redis.replica.take().unwrap().shutdown(Shutdown::Both).unwrap();
                (redis.has_backlog, redis.info) = (false, info.into());
                redis.write(&format!("DEL a b c{since}"));
            }));
            let target = store("");
            let followed = redis.try_follow(&target, "", AT_ONCE, &Interrupt::that_ends());
            assert_eq!(run(&target, "MGET a b c"), "1 1 1", "the only copy is gone");
            assert!(followed.unwrap_err().to_string().contains("The copy is kept"));
        }
    }
}

/// What a primary says that has got no data at its start.
const STARTED_EMPTY: &str = "role:master\nrdb_last_load_keys_loaded:0\nsecond_repl_offset:-1";

#[test]
fn a_source_has_started_empty_only_if_no_file_and_no_primary_gave_it_data() {
    for (info, is_empty) in [
        (STARTED_EMPTY.into(), true),
        (format!("{STARTED_EMPTY}\naof_enabled:1\naof_base_size:0"), true),
        (format!("{STARTED_EMPTY}\naof_enabled:1\naof_base_size:89"), false),
        (STARTED_EMPTY.replace("loaded:0", "loaded:1"), false),
        (STARTED_EMPTY.replace("master", "slave"), false),
        // A promoted replica.
        (STARTED_EMPTY.replace("-1", "100"), false),
        // Redis before 7.0.
        (STARTED_EMPTY.replace("rdb_last_load_keys_loaded:0\n", ""), false),
        (String::new(), false),
    ] {
        assert_eq!(Info(info.clone()).has_started_empty(), is_empty, "{info}");
    }
}

#[test]
fn a_new_copy_is_refused_only_if_a_restart_without_data_would_replace_imported_keys() {
    let loaded = STARTED_EMPTY.replace("loaded:0", "loaded:1");
    for (keys, run_id, start, is_refused) in [
        ("SET a old", "second", STARTED_EMPTY, true),
        ("", "second", STARTED_EMPTY, false),
        ("SET a old", "first", STARTED_EMPTY, false),
        ("SET a old", "second", &loaded, false),
    ] {
        let info = format!("run_id:{run_id}\n{start}");
        let case = format!("{keys:?}, then {info:?}");
        let mut redis = Redis::with(keys);
        redis.info = format!("run_id:first\n{STARTED_EMPTY}");
        redis.on_scan.push_back(Box::new(move |redis| {
            redis.replica.take().unwrap().shutdown(Shutdown::Both).unwrap();
            redis.has_backlog = false;
            redis.info = info;
            redis.write("SET a new");
        }));

        let target = store("");
        let followed = redis.try_follow(&target, "", AT_ONCE, &Interrupt::that_ends());
        assert_eq!(followed.is_err(), is_refused, "{case}: {followed:?}");
        assert_eq!(run(&target, "GET a"), if is_refused { "old" } else { "new" }, "{case}");
    }
}

#[test]
fn a_source_counts_as_lost_if_more_keys_are_gone_than_remain() {
    for gone in 0..5 {
        for remaining in 0..5 {
            let code = follow::check_loss(gone, gone + remaining).err().map(|loss| loss.code());
            assert_eq!(code, (gone > remaining).then_some(exit::NO), "{gone} and {remaining}");
        }
    }
}

#[test]
fn only_deletions_beyond_the_evictions_count_as_writes() {
    for (evicted, is_busy) in [(5, true), (6, true), (7, false)] {
        let mut redis = Redis::with("MSET a 1 b 1 c 1");
        redis.info = "maxmemory:1\nevicted_keys:5".into();
        redis.on_scan.push_back(Box::new(move |redis| {
            redis.info = format!("maxmemory:1\nevicted_keys:{evicted}");
            redis.write("DEL a; UNLINK b");
        }));
        let (followed, _) = redis.follow_into(&store(""), "");
        assert_eq!((followed.differing, followed.is_source_busy), (0, is_busy));
    }
}

#[test]
fn a_peer_that_cannot_be_asked_fails_nothing_and_a_lost_one_gets_no_password() {
    for (info, gets_password) in [
        ("role:slave\nmaster_host:127.0.0.1\nmaster_port:PORT", true),
        ("role:master\nslave0:ip=127.0.0.1,port=PORT,state=online,offset=1,lag=9", false),
    ] {
        let (sender, commands) = crossbeam::channel::bounded::<String>(8);
        let peer = serve_commands(move |command, mut socket| {
            sender.send(command.into()).ok()?;
            write!(socket, "-NOAUTH\r\n").ok()
        });
        let info = info.replace("PORT", &peer.port().to_string());
        let source = serve_commands(move |_, mut socket| {
            write!(socket, "${}\r\n{info}\r\n", info.len()).ok()
        });
        let url = Url::parse(&format!("redis://:secret@{source}"), None).unwrap();
        let mut server = Server::open(&url, LONG).unwrap();
        assert!(role::confirm(&mut server, &Report::quiet()).unwrap());
        assert_eq!(commands.recv_timeout(LONG).unwrap(), "INFO");
        assert_eq!(
            commands.try_iter().any(|it| it == "AUTH secret"),
            gets_password,
            "the password"
        );
    }
}

#[test]
fn a_small_collection_is_paged_only_if_its_dump_is_refused_or_undecodable() {
    for write in ["RPUSH k a b", "SADD k a b", "ZADD k 1 a", "HSET k f v", "XADD k 1-1 f v"] {
        for dump in [None, Some("-NOPERM"), Some("+unknown")] {
            let was_paged = Arc::new(Mutex::new(false));
            let seen = was_paged.clone();
            let target = store("");
            Redis::with(write).copy_observed(&target, move |_, command| {
                *seen.lock() |= command.contains("RANGE k") || command.contains("SCAN k");
                match command.split(' ').next()? {
                    "MEMORY" => Some(":100"),
                    name => dump.filter(|_| name == "DUMP"),
                }
            });
            assert_eq!(reply(&target, "DUMP k"), reply(&store(write), "DUMP k"));
            assert_eq!(*was_paged.lock(), dump.is_some(), "{write}");
        }
    }
}

#[test]
fn a_collection_of_several_pages_and_batches_is_copied_whole() {
    // `#` stands for the number of an element, and `@` for a long text that begins with it.
    let cases = [
        ("RPUSH k @", "LRANGE k 0 -1"),
        ("SADD k @", "SORT k ALPHA"),
        ("ZADD k # @", "ZRANGE k 0 -1 WITHSCORES"),
        ("HSET k # @", "HLEN k; HGET k #"),
        ("HSET k # @; HPEXPIRE k #000 FIELDS 1 #", "HGET k #; HPTTL k FIELDS 1 #"),
        ("XADD k #-1 f @", "XRANGE k - +"),
        ("XADD k #-1 f @; XREADGROUP GROUP g c# STREAMS k >", "XPENDING k g"),
    ];
    let for_each_element = |commands: &str| {
        let count = if commands.contains(['#', '@']) { 200 } else { 1 };
        let commands = commands.replace('@', &format!("#{}", "x".repeat(4000)));
        let all = Vec::from_iter((1..=count).map(|at: u32| commands.replace('#', &at.to_string())));
        all.join("; ")
    };
    for (write, read) in cases {
        let redis = Redis::with("");
        if write.contains("GROUP") {
            run(&redis.keys, "XGROUP CREATE k g 0 MKSTREAM");
        }
        run(&redis.keys, &for_each_element(write));
        let read = for_each_element(read);
        let expected = run(&redis.keys, &read);
        let (target, pages) = (store(""), Arc::new(Mutex::new(0_usize)));
        let counted = pages.clone();
        redis.copy_observed(&target, move |_, command| {
            let is_page = command.contains("RANGE k") || command.contains("SCAN k");
            *counted.lock() += usize::from(is_page);
            command.starts_with("MEMORY").then_some(":800000")
        });
        assert!(*pages.lock() > 2, "{write}");
        assert!(run(&target, &read) == expected, "the copy differs: {write}");
    }
}

#[test]
fn a_value_that_changes_between_its_parts_is_skipped() {
    let versions = [
        ("SETRANGE k 20000 x", "SETRANGE k 0 y; SETRANGE k 20000 y"),
        ("RPUSH k a b c d e f", "LMOVE k k LEFT RIGHT"),
        ("ZADD k 1 a 2 b 3 c 4 d", "ZADD k 0 d"),
        ("XADD k 1-1 f v; XADD k 2-1 f v; XADD k 3-1 f v", "XDEL k 1-1"),
    ];
    for (first, change) in versions {
        for change in [change, "INCR other"] {
            let mut redis = Redis::with(first);
            redis.info =
                "maxmemory:1\nused_memory:1\nrdb_last_save_time:1\nrdb_changes_since_last_save:0"
                    .into();
            let target = store("");
            let mut parts = 0;
            let report = redis.copy_observed(&target, move |redis, command| {
                if command.contains("RANGE k") {
                    parts += 1;
                    redis.write(if parts == 2 { change } else { "" });
                }
                command.starts_with("MEMORY").then_some(":1000000")
            });
            let is_changed = change.contains(" k ");
            let expected = store(if is_changed { "" } else { first });
            assert!(
                reply(&target, "DUMP k") == reply(&expected, "DUMP k"),
                "a mixture after {change}"
            );
            assert_eq!(report.skipped.get(), u64::from(is_changed));
        }
    }
}

/// The command that adds an element, and the one that reads all. `#` stands for the number of the
/// element, and `@` for the version of the collection.
const COLLECTIONS: [(&str, &str); 5] = [
    ("HSET k f# @", "HMGET k f1 f2 f3 f4"),
    ("SADD k #-@", "SORT k ALPHA"),
    ("RPUSH k #-@", "LRANGE k 0 -1"),
    ("ZADD k #@ m#", "ZRANGE k 0 -1 WITHSCORES"),
    ("XADD k #-1 f @", "XRANGE k - +"),
];

/// The commands that replace the collection by one of this version and size.
fn rewrite(add: &str, version: u32, size: u32) -> String {
    let add = add.replace('@', &version.to_string());
    let adds = (1..=size).map(|number| format!("; {}", add.replace('#', &number.to_string())));
    format!("DEL k{}", String::from_iter(adds))
}

fn is_page(command: &str) -> bool {
    command.contains("RANGE k") || command.contains("SCAN k")
}

/// Makes every collection seem so large that each page has one element.
fn reply_in_pages(redis: &Redis, command: &str) -> Option<String> {
    let (name, cursor, width) = match Vec::from_iter(command.split(' '))[..] {
        ["MEMORY", ..] => return Some(":100000000".into()),
        ["XINFO", ..] if run(&redis.keys, "EXISTS k") == ":0" => {
            return Some("-ERR no such key".into());
        }
        [name @ "SSCAN", _, cursor, ..] => (name, cursor, 1),
        [name @ "HSCAN", _, cursor, ..] => (name, cursor, 2),
        _ => return None,
    };
    let all = run(&redis.keys, &format!("{name} k 0"));
    let cursor: usize = cursor.parse().unwrap();
    let mut unread = all.split(' ').skip(1 + cursor * width);
    let page = Vec::from_iter(unread.by_ref().take(width).map(|word| format!("\r\n+{word}")));
    let next = if unread.next().is_some() { cursor + 1 } else { 0 };
    Some(format!("*2\r\n+{next}\r\n*{}{}", page.len(), page.concat()))
}

#[test]
fn a_collection_that_changes_before_any_page_is_copied_in_one_version_or_skipped() {
    for (add, read) in COLLECTIONS {
        for (old_size, new_size) in [(2, 2), (3, 3), (3, 2), (2, 4), (3, 0)] {
            let old = rewrite(add, 1, old_size);
            let new = rewrite(add, 2, new_size);
            let [absent, expected] = ["", &new].map(|commands| run(&store(commands), read));

            for changed_page in 1..=old_size {
                let case = format!("{new} before page {changed_page} of {old_size}");
                let change = new.clone();
                let mut page = 0;
                let target = store("");
                let report = Redis::with(&old).copy_observed(&target, move |redis, command| {
                    if is_page(command) {
                        page += 1;
                        redis.write(if page == changed_page { &change } else { "" });
                    }
                    reply_in_pages(redis, command)
                });

                let copy = run(&target, read);
                let is_skipped = report.skipped.get() == 1;
                let allowed = if is_skipped { &absent } else { &expected };
                assert_eq!(&copy, allowed, "pages of two versions are mixed: {case}");
                if changed_page == 1 && new_size > 0 {
                    assert!(!is_skipped, "all pages are of one version: {case}");
                }
            }
        }
    }
}

#[test]
fn a_paged_hash_may_lose_fields_only_by_expiry() {
    for (ttl_ms, change, skipped) in [
        (500, "HDEL k b", 0),
        (900_000, "HDEL k b", 1),
        (900_000, "HSETEX k KEEPTTL FIELDS 1 b 2", 1),
        (500, "HDEL k a", 1),
        (500, "HSETEX k EX 900 FIELDS 1 d 1", 1),
    ] {
        let redis = Redis::with(&format!("HSET k a 1 b 1 c 1; HPEXPIRE k {ttl_ms} FIELDS 1 b"));
        let mut page = 0;
        let report = redis.copy_observed(&store(""), move |redis, command| {
            let reply = reply_in_pages(redis, command);
            page += u32::from(is_page(command));
            // After the last page of the first read.
            if is_page(command) && page == 3 {
                redis.write(change);
            }
            reply
        });
        assert_eq!(report.skipped.get(), skipped, "{change} with a TTL of {ttl_ms} ms");
    }
}

#[test]
fn a_paged_collection_is_read_again_unless_the_source_has_certainly_not_changed() {
    let counted = |saved_at, changes| {
        format!("rdb_last_save_time:{saved_at}\nrdb_changes_since_last_save:{changes}\n")
    };
    let idle = counted(1, 0);
    let raftkv = "raft_applied:1\nraft_last_write:1".to_string();
    for (sign, before, after) in [
        ("none", idle.clone(), idle.clone()),
        ("a counted write", idle.clone(), counted(1, 1)),
        ("a save", idle.clone(), counted(2, 0)),
        ("an eviction", idle.clone() + "evicted_keys:0", idle.clone() + "evicted_keys:1"),
        ("the offset", idle.clone(), idle.clone()),
        ("a new connection", idle.clone(), idle.clone()),
        ("no counters", String::new(), String::new()),
        ("a node that may lag", raftkv.clone(), raftkv),
    ] {
        let mut redis = Redis::with("SADD k a b");
        redis.info = format!("run_id:same\n{before}");
        let reads = Arc::new(Mutex::new(0));
        let counter = reads.clone();
        let mut is_first = true;
        let target = store("");
        redis.copy_observed(&target, move |redis, command| {
            if is_page(command) && std::mem::take(&mut is_first) {
                redis.info = format!("run_id:same\n{after}");
                match sign {
                    "the offset" => redis.send("SET other 1"),
                    "a new connection" => return Some("-LOADING data".into()),
                    _ => {}
                }
            }
            *counter.lock() += u32::from(command.starts_with("SSCAN k 0"));
            reply_in_pages(redis, command)
        });

        // If the counters leave open whether any key has changed, all are read once more.
        let expected = match sign {
            "none" => 1,
            "a save" | "no counters" => 3,
            _ => 2,
        };
        assert_eq!(*reads.lock(), expected, "{sign}");
        assert_eq!(run(&target, "SORT k ALPHA"), "a b", "{sign}");
    }
}

#[test]
fn a_large_string_comes_whole_if_the_source_has_memory_to_spare() {
    let target = store("");
    Redis::with("SETRANGE k 600000 x")
        .copy_observed(&target, |_, it| it.starts_with("GETRANGE").then_some("+"));
    assert_eq!(reply(&target, "STRLEN k"), b":600001\r\n");
}

/// Copies a source whose other database is written all the time. `before` sees each command.
fn copy_of_tenant(
    source: Redis,
    target: &Clerk,
    keyspace: &'static str,
    mut before: impl FnMut(&mut Redis, &str) + Send + 'static,
) -> Report {
    let mut changes = 0;
    source.copy_observed(target, move |redis, command| {
        changes += 1;
        redis.info = format!(
            "rdb_last_save_time:1\nrdb_changes_since_last_save:{changes}\n{keyspace}\ndb1:keys=1"
        );
        before(redis, command);
        None::<&str>
    })
}

#[test]
fn a_tenant_of_a_busy_source_fails_exactly_if_its_copy_differs() {
    const KEYS: &str = "SET b 1; HSET d f 1; RPUSH f 1 2; SET h 1; ZADD j 1 m";
    let contents = |clerk: &Clerk| {
        let keys = run(clerk, "KEYS *");
        let read = |key| run(clerk, &format!("FINGERPRINT {key}; PTTL {key}"));
        (Vec::from_iter(keys.split(' ').map(read)), keys)
    };

    for write in [
        "",
        "SET b 1",
        "SET b 2",
        "SET a 1",
        "DEL d",
        "RENAME h a",
        "RENAME b z",
        "EXPIRE b 900",
        "HSET d g 1",
        "LSET f 0 2",
        "ZADD j 2 m",
    ] {
        let mut failures = 0;
        for position in 0..6 {
            let source = Redis::with(KEYS);
            let (original, target) = (source.keys.sibling(), store(""));
            let mut scans = 0;
            let report = copy_of_tenant(source, &target, "", move |redis, command| {
                if command.starts_with("SCAN") {
                    if scans == position {
                        redis.write(write);
                    }
                    scans += 1;
                }
            });

            // A TTL that both reads have seen shrinks on the way.
            if write.starts_with("EXPIRE") && position == 0 {
                continue;
            }
            let differs = contents(&original) != contents(&target);
            assert_eq!(report.is_inconsistent.get(), differs, "misjudged: {write} at {position}");
            failures += u32::from(differs);
        }
        assert_eq!(failures == 0, ["", "SET b 1"].contains(&write), "{write}");
    }
}

#[test]
fn between_the_two_reads_of_a_tenant_only_expiry_is_no_change() {
    for (keys, change, is_inconsistent) in [
        ("SET a 1 PX 900", "DEL a", false),
        ("SET a 1 EX 900", "DEL a", true),
        ("SET a 1 PX 900", "EXPIRE a 900", true),
        ("SET a 1 PX 900", "PERSIST a", true),
        ("HSET a f 1 g 2; HPEXPIRE a 900 FIELDS 1 f", "HDEL a f", false),
        ("HSET a f 1; HPEXPIRE a 900 FIELDS 1 f", "HDEL a f", false),
        ("HSET a f 1 g 2; HPEXPIRE a 900 FIELDS 1 f", "HDEL a g", true),
        ("HSET a f 1 g 2; HPEXPIREAT a 70000000000000 FIELDS 1 f", "HDEL a f", true),
    ] {
        let mut passes = 0;
        let report = copy_of_tenant(Redis::with(keys), &store(""), "", move |redis, command| {
            passes += u32::from(command.starts_with("FUNCTION"));
            if passes == 2 && command.starts_with("FUNCTION") {
                redis.write(change);
            }
        });
        assert_eq!(report.is_inconsistent.get(), is_inconsistent, "{keys}; {change}");
    }
}

#[test]
fn a_key_that_both_reads_of_a_tenant_miss_is_found_by_the_count() {
    for (keyspace, is_inconsistent) in [
        ("db0:keys=1,expires=0", false),
        ("db0:keys=2,expires=1", false),
        ("db0:keys=2,expires=0", true),
    ] {
        let report = copy_of_tenant(Redis::with("SET a 1"), &store(""), keyspace, |_, _| {});
        assert_eq!(report.is_inconsistent.get(), is_inconsistent, "{keyspace}");
    }
}

#[test]
fn following_needs_a_source_that_has_every_key_of_the_target() {
    for (keys, extra) in [("", None), ("MSET b old d old", None), ("MSET b 1 c 1", Some("key c"))] {
        let (url, clerk) = (Redis::with("MSET b 1 d 1").start(), store(keys));
        let target = follow::redis::Target { clerk: &clerk, database: 0 };
        let checked = follow::redis::check_target(&mut Server::open(&url, LONG).unwrap(), target);
        let error = checked.err().map(|error| error.to_string());
        assert_eq!(error.as_ref().map(|it| &it[..5]), extra, "the target is misjudged: {keys}");
    }
}

#[test]
fn a_server_without_auth_does_not_get_the_password_printed() {
    let refusal = "-ERR unknown command 'AUTH', with args beginning with: 'hidden'";
    let source = serve_commands(move |_, mut socket| write!(socket, "{refusal}\r\n").ok());
    let url = Url::parse(&format!("redis://:hidden@{source}"), None).unwrap();
    let error = connect(&url, LONG).map(drop).unwrap_err();
    assert_eq!(error.to_string(), "ERR unknown command 'AUTH'");
}
