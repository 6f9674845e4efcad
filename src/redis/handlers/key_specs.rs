//! Where a command's keys are and how it uses them, in the terms of Redis's key specifications.

use bytes::Bytes;

use super::guards;
use crate::kv::redis::table::{DERIVE, GROW, Keys, READ, SCRIPT, Spec, WRITE};
use crate::redis::command::Command;
use crate::resp::Value;

const READS: &str = "RO access";
const OVERWRITES: &str = "OW update";
const POPS: &str = "RW access delete";
const UPDATES: &str = "RW access update";

/// The flags of a command's first key and of its other keys, where its row does not imply them.
#[rustfmt::skip]
const USES: &[(&str, &str, &str)] = &[
    ("exists hexists hlen hstrlen llen memory object scard sismember strlen touch type watch xlen \
      zcard", "RO", "RO"),
    ("copy georadius georadiusbymember sort", READS, OVERWRITES),
    ("eval_ro evalsha_ro fcall_ro", READS, READS),
    ("pfcount", "RW access", "RW access"),
    ("pfmerge", "RW access insert", READS),
    ("msetnx setnx", "OW insert", "OW insert"),
    ("mset psetex restore setex", OVERWRITES, OVERWRITES),
    ("del unlink", "RM delete", "RM delete"),
    ("blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel hgetdel lmpop lpop rpop spop zmpop \
      zpopmax zpopmin", POPS, POPS),
    ("blmove brpoplpush lmove rpoplpush smove", POPS, "RW insert"),
    ("rename", POPS, OVERWRITES),
    ("renamenx", POPS, "OW insert"),
    ("bitfield decr decrby getex getset hgetex hincrby hincrbyfloat incr incrby incrbyfloat move \
      set setbit xreadgroup zincrby", UPDATES, UPDATES),
    ("delex hdel lrem ltrim srem xautoclaim xdel xtrim zrem zremrangebylex zremrangebyrank \
      zremrangebyscore", "RW delete", "RW delete"),
    ("append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd", "RW insert", "RW insert"),
];

/// The flags of the first key, and of the others.
fn uses(spec: &Spec) -> [&'static str; 2] {
    let is_listed = |names: &str| names.split(' ').any(|name| name == spec.name);
    match USES.iter().find(|(names, ..)| is_listed(names)) {
        Some((_, first, others)) => [*first, *others],
        None if spec.is(SCRIPT) => [UPDATES; 2],
        None if spec.is(DERIVE) => [OVERWRITES, READS],
        None if spec.is(READ) && !spec.is(GROW) => [READS; 2],
        None => ["RW update"; 2],
    }
}

/// The options that name a destination key, and the first argument at which they can stand.
fn store_options(spec: &Spec) -> (&'static [&'static str], usize) {
    match spec.name {
        "sort" => (&["STORE"], 2),
        "georadius" => (&["STORE", "STOREDIST"], 6),
        "georadiusbymember" => (&["STORE", "STOREDIST"], 5),
        _ => (&[], 0),
    }
}

/// Whether the first key, last key and step of `COMMAND INFO` miss some keys.
pub fn are_movable(spec: &Spec) -> bool {
    let (options, _) = store_options(spec);
    !matches!(spec.keys, Keys::Range(..)) || !options.is_empty() || spec.name == "sort_ro"
}

/// The first key, the last key and the step.
pub fn range(keys: Keys) -> [i64; 3] {
    match keys {
        Keys::Range(first, last, step) => [first as i64, last as i64, step as i64],
        Keys::StoreCounted => [1, 1, 1],
        _ => [0, 0, 0],
    }
}

/// The keys of a call, each with its flags, such as `RO access`.
pub fn keys<'a>(spec: &Spec, args: &'a [Bytes]) -> Vec<(&'a Bytes, &'static str)> {
    let is = |arg: &Bytes, word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    let [mut first, others] = uses(spec);
    if spec.name == "set" && !args.iter().skip(3).any(|arg| is(arg, "GET")) {
        first = OVERWRITES;
    }

    let (options, start) = store_options(spec);
    let mut rest = args.iter().skip(start);
    let mut stored = None;
    while let Some(arg) = rest.next().filter(|_| !options.is_empty()) {
        if options.iter().any(|option| is(arg, option)) {
            stored = rest.next().or(stored);
        } else if is(arg, "BY") || is(arg, "GET") {
            rest.next();
        }
    }

    let max_keys = if options.is_empty() { usize::MAX } else { 1 };
    let flags = std::iter::once(first).chain(std::iter::repeat(others));
    spec.keys(args).take(max_keys).chain(stored).zip(flags).collect()
}

/// The keys that a call names and may change.
pub fn written_keys(args: &[Bytes]) -> Vec<&Bytes> {
    // `ONCE client number` wraps another command.
    let args = match args {
        [name, _, _, inner @ ..] if name.eq_ignore_ascii_case(b"ONCE") => inner,
        _ => args,
    };

    let Some(command) = args.first().and_then(|name| Command::of_store(name)) else {
        return Vec::new();
    };
    let spec = command.spec;
    if !(spec.is(WRITE) && spec.accepts(args.len()) && guards::may_write(command, args)) {
        return Vec::new();
    }

    let written = keys(spec, args).into_iter().filter(|(_, flags)| !flags.starts_with("RO"));
    written.map(|(key, _)| key).collect()
}

/// Space-separated flags as a reply.
pub fn flags(flags: &'static str) -> Value {
    Value::Set(flags.split(' ').map(|flag| Value::Simple(flag.into())).collect())
}

fn step<const N: usize>(kind: &str, fields: [(&str, Value); N]) -> Value {
    Value::map([("type", Value::text(kind)), ("spec", Value::map(fields))])
}

fn at(index: usize) -> Value {
    step("index", [("index", Value::count(index))])
}

fn after(keyword: &str, start: usize) -> Value {
    let fields = [("keyword", Value::text(keyword)), ("startfrom", Value::count(start))];
    step("keyword", fields)
}

/// `last` is relative to the first key, or if negative to the end.
fn span(last: isize, key_step: usize, limit: i64) -> Value {
    let fields = [
        ("lastkey", Value::Int(last as i64)),
        ("keystep", Value::count(key_step)),
        ("limit", Value::Int(limit)),
    ];
    step("range", fields)
}

fn counted() -> Value {
    let fields = [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)];
    step("keynum", fields.map(|(name, number)| (name, Value::Int(number))))
}

/// The key specifications of `COMMAND INFO`.
pub fn specifications(spec: &Spec) -> Vec<Value> {
    let [first, others] = uses(spec);
    let one = |uses, begin, find| {
        Value::map([("flags", flags(uses)), ("begin_search", begin), ("find_keys", find)])
    };
    let single = |uses, index| one(uses, at(index), span(0, 1, 0));
    let from = |uses, start: usize, last: isize, step| {
        let last = if last < 0 { last } else { last - start as isize };
        one(uses, at(start), span(last, step, 0))
    };

    let (options, options_start) = store_options(spec);
    if !options.is_empty() {
        let stored = |option: &&str| one(others, after(option, options_start), span(0, 1, 0));
        let source = std::iter::once(single(first, 1));
        return source.chain(options.iter().map(stored)).collect();
    }

    match spec.keys {
        Keys::Range(0, ..) => Vec::new(),
        Keys::Range(start, last, step) if first == others => vec![from(first, start, last, step)],
        Keys::Range(start, last, step) => {
            vec![single(first, start), from(others, start + step, last, step)]
        }
        Keys::Counted(index) => vec![one(first, at(index), counted())],
        Keys::StoreCounted => vec![single(first, 1), one(others, at(2), counted())],
        Keys::Streams => {
            let start = if spec.name == "xreadgroup" { 4 } else { 1 };
            vec![one(first, after("STREAMS", start), span(-1, 1, 2))]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_written_keys_of_a_call_exclude_those_that_it_only_reads() {
        for (line, expected) in [
            ("MSET a 1 b 2", "a b"),
            ("RENAME a b", "a b"),
            ("BLMOVE a b LEFT LEFT 0", "a b"),
            ("COPY a b", "b"),
            ("SUNIONSTORE a b c", "a"),
            ("SORT a STORE b", "b"),
            ("SORT a", ""),
            ("GET a", ""),
            ("PFCOUNT a", ""),
            ("WATCH a", ""),
            ("EVAL return 2 a b c", "a b"),
            ("EVAL #!lua\tflags=no-writes\nreturn 1 a", ""),
            ("EVALSHA_RO 0 1 a", ""),
            ("once 1 1 incr a", "a"),
            ("ONCE 1 1 GET a", ""),
            // Nothing has checked the command within `ONCE`, or the calls of a script.
            ("ONCE 1 1", ""),
            ("ONCE 1 1 EVAL", ""),
            ("ONCE 1 1 SET a", ""),
            ("ONCE 1 1 UNKNOWN a", ""),
        ] {
            let word = |word: &str| Bytes::from(word.replace('\t', " "));
            let args = Vec::from_iter(line.split(' ').map(word));
            let expected = Vec::from_iter(expected.split_whitespace().map(word));
            assert_eq!(written_keys(&args), Vec::from_iter(&expected), "{line}");
        }
    }
}
