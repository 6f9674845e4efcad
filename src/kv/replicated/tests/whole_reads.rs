//! A part never looks whole: on every path and with any budget, the reply to a Redis read is
//! complete, is a page with a cursor, or is an error.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use super::generated_commands::{Client, calls, specs};
use super::*;
use crate::kv::redis::execute::reading::Read;
use crate::kv::redis::execute::streaming::{Stream, Streamed};
use crate::kv::redis::execute::{Executor, Setting};
use crate::kv::redis::request::{Body, Call, Job, Mode};
use crate::kv::redis::response;
use crate::kv::redis::table::WRITE;
use crate::raft::tests::dice::Dice;
use crate::resp::Value;
use crate::testkit::RedisRequest;

/// What is added to each collection, and to the keys.
const ELEMENTS: u64 = 200;
const AMPLE: Budget = Budget { work: 1 << 40, memory: 1 << 40 };

/// Reads of whole collections, which the generated calls seldom are.
const WIDE: &str = "KEYS *,KEYS *7,SCAN 0 COUNT 999,MGET string k1 k2,GET bitmap,LCS k1 k2 IDX,\
    GETRANGE bitmap 0 -1,BITCOUNT bitmap,BITPOS bitmap 1 9,PFCOUNT dense hyperloglog,\
    LRANGE list 0 -1,LPOS list 1 COUNT 0,SORT_RO list ALPHA,SORT_RO integers GET k*,\
    HGETALL hash,HKEYS hash,HVALS hash,HRANDFIELD hash 999 WITHVALUES,HRANDFIELD hash -300,\
    SMEMBERS set,SRANDMEMBER set 150,SUNION set integers,SINTER set set,SDIFF set integers,\
    SINTERCARD 2 set set,ZRANGE sorted-set 0 -1 WITHSCORES,ZREVRANGE sorted-set 0 -1,\
    ZRANGEBYSCORE sorted-set -inf inf,ZREVRANGEBYSCORE sorted-set inf -inf,ZLEXCOUNT names - +,\
    ZRANGEBYLEX names - +,ZREVRANGEBYLEX names + -,ZRANDMEMBER sorted-set 999 WITHSCORES,\
    ZUNION 2 sorted-set set WITHSCORES,ZINTER 2 sorted-set names,ZDIFF 2 sorted-set geo,\
    ZINTERCARD 2 sorted-set names,GEORADIUS_RO geo 1 1 999 km WITHDIST,\
    GEORADIUSBYMEMBER_RO geo 1 999 km ASC,GEOSEARCH geo FROMMEMBER 1 BYBOX 999 999 km,\
    XRANGE stream - +,XREVRANGE stream + -,XPENDING stream 1,XPENDING stream 1 - + 999,\
    XINFO STREAM stream FULL COUNT 0,XINFO GROUPS stream,XINFO CONSUMERS stream 1,\
    XREAD STREAMS stream stream 0 0,XREAD COUNT 150 STREAMS stream 0,\
    XREAD STREAMS missing stream stream stream 0 $ + 9-50,\
    DUMP list,DUMP hash,DUMP set,DUMP sorted-set,DUMP stream,MEMORY USAGE hash,\
    OBJECT ENCODING hash,PUBSUB NUMSUB a";

/// `#` is the cursor.
const PAGED: [&str; 4] = [
    "XREAD BLOCK 1 STREAMS stream #",
    "HSCAN hash # COUNT 999",
    "SSCAN set # COUNT 999",
    "ZSCAN sorted-set # COUNT 999",
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Path {
    Leader,
    Quick,
    Capped,
    /// With one of this many parts of the budget.
    Local(u64),
    Stream,
    Logged,
    #[cfg(feature = "lua")]
    Script,
    Transaction,
    /// The only path on which a command can wait.
    Blocking,
}

const PATHS: &[Path] = &[
    Path::Leader,
    Path::Quick,
    Path::Capped,
    Path::Local(8),
    Path::Local(1),
    Path::Stream,
    Path::Logged,
    #[cfg(feature = "lua")]
    Path::Script,
    Path::Transaction,
    Path::Blocking,
];

fn split(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

fn generated_store() -> Kv {
    let mut client = Client::new();
    client.replica.apply(&Command::Raise { cluster_version: cluster_version::NEWEST });
    let mut dice = Dice::new(1);
    let mut lines = Vec::new();
    for number in 0..ELEMENTS {
        let text = format!("{number}-{}", "x".repeat(dice.pick(&[0, 5, 20, 90])));
        let score = dice.below(1000) as f64 / 1000.0;
        lines.push(format!(
            "SET k{number} {text},RPUSH list {text} 1,HSET hash f{number} {text},SADD set {text},\
             SADD integers {number},ZADD sorted-set {score} {text},ZADD names 0 {text},\
             GEOADD geo {score} 1 {text},XADD stream 9-{number} field {text},\
             XREADGROUP GROUP 1 c{} STREAMS stream >",
            number % 20
        ));
    }
    for line in lines.iter().flat_map(|lines| lines.split(',')) {
        assert_ne!(client.log(&RedisRequest::new(0, &split(line)).unwrap())[0], b'-', "{line}");
    }
    client.replica.kv
}

/// The reply in RESP2. `None` for an error, and if the node would try another path.
fn answer(kv: &Kv, path: Path, budget: Budget, words: &[String]) -> Option<Vec<u8>> {
    let script: &[&str] = match path {
        #[cfg(feature = "lua")]
        Path::Script => &["EVAL", "return redis.call(unpack(ARGV))", "0"],
        _ => &[],
    };
    let words = script.iter().copied().chain(words.iter().map(String::as_str));
    let words = words.map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let mode = match path {
        Path::Transaction => Mode::Transaction(Vec::new()),
        Path::Blocking => Mode::Blocking,
        _ => Mode::Pipeline,
    };
    answer_job(kv, path, budget, Job::of(mode, [Call { database: 0, words }]))
}

/// As [`answer`], for the last reply of a job.
fn answer_job(kv: &Kv, path: Path, budget: Budget, job: Job) -> Option<Vec<u8>> {
    let source = &Bytes::from(client::body(job));
    let mut request = Body::open(source).unwrap().decode_in(source).unwrap();

    let setting = Setting {
        version: kv.version,
        limits: &kv.limits,
        users: &kv.users,
        principal: Principal::Anonymous,
        source,
        at: At { index: kv.last.index + 1, ..kv.last },
        quota: None,
        budget: Some(budget),
    };
    let (mut keyspace, mut state) = (kv.keyspace.clone(), kv.redis.clone());
    let executor = Executor::new(&mut keyspace, &mut state, setting);
    let response = match path {
        Path::Leader | Path::Blocking => {
            executor.read(&mut request, Read::Whole { room: usize::MAX })?
        }
        Path::Quick => executor.read(&mut request, Read::Whole { room: 4096 })?,
        Path::Capped => executor.read(&mut request, Read::Capped { room: usize::MAX })?,
        Path::Local(parts) => {
            executor.read(&mut request, Read::Locally { is_at_log_time: true, parts })?
        }
        Path::Logged | Path::Transaction => executor.write(&mut request, false, &mut Vec::new()).0,
        #[cfg(feature = "lua")]
        Path::Script => {
            let time_limit = Some(std::time::Duration::from_secs(60));
            executor.evaluate(&mut request, time_limit, 1 << 24).response.into()
        }
        Path::Stream => {
            let out = Rc::new(RefCell::new(Vec::new()));
            let sink = out.clone();
            let send = Box::new(move |piece: &[u8]| {
                sink.borrow_mut().extend(piece);
                true
            });
            let stream = Stream { version: Default::default(), known: &[], send };
            match executor.stream(&request, stream) {
                Streamed::Sent => {}
                Streamed::Refused(_) => return None,
                Streamed::Interrupted => panic!("a limit has ended a stream halfway"),
            }
            return Some(out.take()).filter(|reply| reply[0] != b'-').map(with_one_null);
        }
    };

    let mut result = response::decode(&Reply::Value(Some(response))).unwrap().remove(0);
    let is_blocked = matches!(result.end, response::End::Blocked(_));
    let reply = if is_blocked { Value::NullArray } else { result.replies.pop()? };
    let mut out = Vec::new();
    reply.write(Default::default(), &mut out);
    (!matches!(reply, Value::Error(_))).then(|| with_one_null(out))
}

/// Lua has only one null.
fn with_one_null(reply: Vec<u8>) -> Vec<u8> {
    let lines = reply.split_inclusive(|byte| *byte == b'\n');
    lines.flat_map(|line| if line == b"*-1\r\n" { b"$-1\r\n" } else { line }).copied().collect()
}

/// Only a scan has a cursor, and only a read that can wait is a consumer's.
fn is_paged(words: &[String], path: Path) -> bool {
    let has = |name| words.iter().any(|word| word.eq_ignore_ascii_case(name));
    ["HSCAN", "SSCAN", "ZSCAN"].into_iter().any(has) || path == Path::Blocking && has("BLOCK")
}

fn budgets() -> impl Iterator<Item = Budget> + Clone {
    let memory = [2 << 10, 16 << 10, 64 << 10, 512 << 10].map(|memory| Budget { memory, ..AMPLE });
    let work = [3000, 12_000, 50_000].map(|work| Budget { work, ..AMPLE });
    memory.into_iter().chain(work)
}

#[test]
fn a_read_is_whole_or_fails_on_every_path_and_with_any_budget() {
    let kv = &generated_store();
    let reads = || specs().filter(|spec| !spec.is(WRITE));
    let generated = reads().flat_map(|spec| {
        let valid = |words: &Vec<String>| answer(kv, Path::Leader, AMPLE, words).is_some();
        calls(spec).into_iter().filter(valid).take(4)
    });
    let first_pages = PAGED.map(|line| split(&line.replace('#', "0")));
    let all = BTreeSet::from_iter(generated.chain(WIDE.split(',').map(split)).chain(first_pages));
    let is_covered = |name| all.iter().any(|words| words[0].eq_ignore_ascii_case(name));
    let uncovered = Vec::from_iter(reads().map(|spec| spec.name).filter(|name| !is_covered(name)));
    assert_eq!(uncovered, [""; 0], "add these commands to WIDE");

    let mut wrong = Vec::new();
    // The last two differ from the others only for a read that can wait.
    let common_paths = PATHS.len() - 2;
    // For each path, how often a read has failed, and how often it was answered.
    let mut counts = vec![[0; 2]; PATHS.len()];
    for words in &all {
        let name = words[0].to_ascii_uppercase();
        let paths = if name == "XREAD" { PATHS } else { &PATHS[..common_paths] };
        for (&path, counts) in paths.iter().zip(&mut counts) {
            // Scripts and streams have other random numbers.
            let is_random = name.contains("RAND") && !matches!(path, Path::Quick | Path::Capped);
            let whole = answer(kv, if is_random { path } else { Path::Leader }, AMPLE, words);
            assert!(whole.is_some(), "{words:?}");

            for budget in budgets().chain([AMPLE]) {
                let reply = answer(kv, path, budget, words);
                counts[usize::from(reply.is_some())] += 1;
                // A page depends on nothing but the memory of the whole budget.
                let page = || answer(kv, Path::Blocking, Budget { work: 1 << 40, ..budget }, words);
                if reply.is_some() && reply != whole && !(is_paged(words, path) && reply == page())
                {
                    wrong.push(format!("{} on {path:?} with {budget:?}", words.join(" ")));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "a part looks whole:\n{}", wrong.join("\n"));
    assert!(counts[..common_paths].as_flattened().iter().all(|count| *count > 50), "{counts:?}");
}

/// The strings of all pages, and the number of pages. `None` if a page fails.
fn follow(kv: &Kv, path: Path, budget: Budget, line: &str) -> Option<(Vec<String>, usize)> {
    let (mut all, mut cursor) = (Vec::new(), "0".to_string());
    for pages in 1..1000 {
        let reply = answer(kv, path, budget, &split(&line.replace('#', &cursor)))?;
        let reply = String::from_utf8(reply).unwrap();
        let strings = reply.lines().filter(|line| !line.starts_with(['*', '$']));
        // The first string is the cursor of a scan, or the name of the stream.
        let strings = Vec::from_iter(strings.map(String::from));
        let Some((first, elements)) = strings.split_first() else {
            return Some((all, pages));
        };

        all.extend_from_slice(elements);
        if first == "0" {
            return Some((all, pages));
        }
        let is_stream = line.starts_with("XREAD");
        cursor = if is_stream { last_entry_id(&reply) } else { first.clone() };
    }
    panic!("the pages of {line} do not end");
}

/// An entry is an array of its id and an array of its fields.
fn last_entry_id(reply: &str) -> String {
    let lines = Vec::from_iter(reply.lines());
    let fields = lines.iter().rposition(|line| line.starts_with('*')).unwrap();
    lines[fields - 1].into()
}

#[test]
fn the_cursors_of_pages_lead_to_every_element_once() {
    let kv = &generated_store();
    for line in PAGED {
        let (whole, fewest) = follow(kv, Path::Leader, AMPLE, line).unwrap();
        assert!(whole.len() >= ELEMENTS as usize, "{line}");
        for &path in PATHS.iter().filter(|path| is_paged(&split(line), **path)) {
            let results = budgets().filter_map(|budget| follow(kv, path, budget, line));
            let pages = results.map(|(all, pages)| {
                assert!(all == whole, "{line} on {path:?}");
                pages
            });
            assert!(pages.max() > Some(fewest), "{line} on {path:?} has no short page");
        }
    }
}

#[test]
fn a_streamed_xread_needs_little_memory_and_older_versions_keep_their_page() {
    let mut kv = generated_store();
    let words = &split("XREAD STREAMS stream missing stream 0 0 9-9");
    let whole = answer(&kv, Path::Leader, AMPLE, words);
    assert!(answer(&kv, Path::Stream, Budget { memory: 16 << 10, ..AMPLE }, words) == whole);

    kv.version = cluster_version::V10_OUTAGES;
    let [logged, streamed] = [Path::Logged, Path::Stream]
        .map(|path| answer(&kv, path, Budget { memory: 128 << 10, ..AMPLE }, words));
    assert!(logged.is_some() && logged != whole && streamed == logged);
}

#[test]
fn a_consumer_gets_an_empty_list_only_for_a_stream_without_pending_entries() {
    let mut client = client::Client::newest();
    let large = "x".repeat(100 << 10);
    for key in ["a", "b", "c"] {
        client.redis(&format!("XGROUP CREATE {key} g 0 MKSTREAM; XADD {key} 1 f {large}"));
    }
    client.redis("XREADGROUP GROUP g me STREAMS a b > >");

    let listed = |kv: &Kv, memory| {
        let words = split("XREADGROUP GROUP g me STREAMS a b c 0 0 0");
        let reply = answer(kv, Path::Logged, Budget { memory, ..AMPLE }, &words).unwrap();
        let reply = String::from_utf8(reply).unwrap();
        let after = |key| reply.split_once(&format!("\r\n{key}\r\n"));
        ["a", "b", "c"].map(|key| after(key).map_or("", |(_, rest)| &rest[..2])).join(",")
    };
    let kv = &mut client.replica.kv;
    assert_eq!(listed(kv, 1 << 20), "*1,*1,*0");
    assert_eq!(listed(kv, 500 << 10), "*1,,*0", "pending entries look acknowledged");
    kv.version = cluster_version::V10_OUTAGES;
    assert_eq!(listed(kv, 500 << 10), "*1,*0,*0");
}

#[test]
fn only_a_read_on_its_own_thread_searches_keys_beyond_the_budget() {
    let kv = &generated_store();
    let budget = Budget { work: 1000, ..AMPLE };
    let answered = |line| {
        let is_answered = |path: &&Path| answer(kv, **path, budget, &split(line)).is_some();
        // Quick and capped queries have a small budget of their own.
        let paths = PATHS.iter().filter(|path| !matches!(path, Path::Quick | Path::Capped));
        Vec::from_iter(paths.filter(is_answered).copied())
    };
    let expected = [Path::Local(8), Path::Local(1), Path::Stream];
    assert_eq!(answered("KEYS *7"), expected, "the paths without a limit on work");
    assert_eq!(answered("SCAN 0 COUNT 999"), []);
}

#[test]
fn keys_has_a_limit_on_its_work_beside_any_other_command() {
    let kv = &generated_store();
    for (lines, is_answered) in [
        (&["KEYS *7"][..], true),
        (&["KEYS *7", "KEYS *7"], false),
        (&["GET k1", "KEYS *7"], false),
    ] {
        let call = |line: &&str| Call {
            database: 0,
            words: split(line).into_iter().map(Bytes::from).collect(),
        };
        let job = Job::of(Mode::Pipeline, lines.iter().map(call));
        let reply = answer_job(kv, Path::Local(1), Budget { work: 1000, ..AMPLE }, job);
        assert_eq!(reply.is_some_and(|reply| reply.starts_with(b"*")), is_answered, "{lines:?}");
    }
}
