//! The report of `kvcli du`, against a model that looks at every key by itself.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::client::*;
use super::*;
use crate::client::SizeReport;
use crate::kv::api::key_sizes::{MAX_NAME, Size, SizesCursor};
use crate::kv::redis::request::{Call, Job, Mode};
use crate::testkit::scaled;
use crate::users::{Change, Grant, Range, Right};

const DATABASES: [u8; 4] = [0, 1, 7, 15];

struct Generator(ChaCha8Rng);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0.next_u32() as usize % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Few letters, so that names share prefixes. The bytes beside `/` and `:` end their ranges.
    fn name(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.pick(b"aab//::0;\xff")).collect()
    }

    fn prefix(&mut self) -> Bytes {
        let len = self.below(3);
        self.name(len).into()
    }
}

fn run(client: &mut Client, database: u8, verb: &str, key: &[u8], rest: &str) -> String {
    let rest = rest.split_whitespace().map(str::as_bytes);
    let words = [verb.as_bytes(), key].into_iter().chain(rest).map(Bytes::copy_from_slice);
    client.execute(Job::of(Mode::Pipeline, [Call { database, words: words.collect() }]))
}

#[derive(Debug)]
struct Key {
    database: u8,
    name: Vec<u8>,
    kind: &'static str,
    length: u64,
    bytes: u64,
    has_ttl: bool,
}

/// Fills a store with keys of all types. A key's size is what its deletion takes off the usage.
fn generate(random: &mut Generator) -> (Client, Vec<Key>) {
    let mut client = Client::newest();
    let mut keys = BTreeMap::new();
    let lease = client.grant(0).unwrap();
    client.run(leased("a/leased", "v", lease)).unwrap();
    keys.insert((0, b"a/leased".to_vec()), ("string", 1));

    for _ in 0..120 {
        let database = random.pick(&DATABASES);
        let len = 1 + random.below(5);
        let mut name = random.name(len);
        let padding = random.pick(&[0, 0, 0, 0, 0, 0, 80, MAX_NAME - 2]);
        name.splice(1..1, vec![b'p'; padding]);
        if keys.contains_key(&(database, name.clone())) {
            continue;
        }

        let mut length = random.pick(&[1, 1, 2, 7, 140]);
        let single: String = (0..length).map(|n| format!("{n} ")).collect();
        let pairs: String = (0..length).map(|n| format!("{n} m{n} ")).collect();
        let kind = random.pick(&["string", "string", "list", "hash", "set", "zset", "stream"]);
        let (verb, rest) = match kind {
            "list" => ("RPUSH", single),
            "hash" => ("HSET", pairs),
            "set" => ("SADD", single),
            "zset" => ("ZADD", pairs),
            "stream" => {
                length = 1;
                ("XADD", format!("1-1 {pairs}"))
            }
            _ => {
                length *= random.pick(&[1, 40]);
                ("SET", "v".repeat(length))
            }
        };
        let mut commands = vec![(verb, &*rest)];
        commands.extend((random.below(3) == 0).then_some(("EXPIRE", "1000")));
        let has_field_ttl = kind == "hash" && random.below(2) == 0;
        commands.extend(has_field_ttl.then_some(("HEXPIRE", "1000 FIELDS 1 0")));
        for (verb, rest) in commands {
            let reply = run(&mut client, database, verb, &name, rest);
            assert!(!reply.starts_with('-'), "{verb}: {reply}");
        }
        keys.insert((database, name), (kind, length as u64));
    }

    let keys = keys.into_iter().map(|((database, name), (kind, length))| {
        let mut copy = client.clone();
        let has_ttl = name == b"a/leased" || run(&mut copy, database, "TTL", &name, "") != ":-1";
        assert_eq!(run(&mut copy, database, "DEL", &name, ""), ":1");
        Key { database, name, kind, length, bytes: client.usage() - copy.usage(), has_ttl }
    });
    let keys = keys.collect();
    (client, keys)
}

/// Adds a user with grants that may overlap, in all databases and in single ones.
fn add_reader(client: &mut Client, random: &mut Generator) -> Principal {
    let user = client.add_user(&[]);
    let users = &mut client.replica.kv.users;
    let name = users.get(user.user().unwrap()).unwrap().name.clone();
    for _ in 0..random.below(6) {
        let grant =
            Grant { right: random.pick(&[Right::Read, Right::Write]), prefix: random.prefix() };
        let change = |grant| Change::Grant { name: name.clone(), grant };
        match random.below(6) {
            0 => users.change(0, Principal::Node, &change(Grant::backup())),
            1 | 2 => users.change(0, Principal::Node, &change(grant)),
            _ => users.change_in(0, Principal::Node, random.pick(&DATABASES), &change(grant)),
        }
        .unwrap();
    }
    user
}

fn ask(client: &Client, sizes: &SizeReport, room: usize) -> Option<Reply> {
    client.replica.kv.query_within(0, &client.principal.with_header(&sizes.next_query()), room)
}

/// Completes a report, and returns every reply. A denial is the only one.
fn complete(client: &Client, sizes: &mut SizeReport) -> Vec<Reply> {
    let mut replies = Vec::new();
    loop {
        let reply = ask(client, sizes, usize::MAX).unwrap();
        replies.push(reply.clone());
        if matches!(reply, Reply::Denied(_)) || sizes.add(Ok(reply)).unwrap() {
            return replies;
        }
    }
}

fn assert_reports(sizes: &SizeReport, mut keys: Vec<&Key>, case: &str) {
    let limit = usize::from(sizes.query.limit);
    let start = |key: &Key| -> Vec<u8> {
        key.name.iter().skip(sizes.query.prefix.len()).take(MAX_NAME).copied().collect()
    };
    let (mut total, mut databases, mut groups) =
        (Size::default(), BTreeMap::new(), BTreeMap::new());
    for key in &keys {
        let size = Size { keys: 1, bytes: key.bytes, without_ttl: (!key.has_ttl).into() };
        let name = start(key);
        let end = name.iter().position(|byte| b"/:".contains(byte));
        let group = end.map(|end| Bytes::copy_from_slice(&name[..=end]));
        total += size;
        *databases.entry(key.database).or_default() += size;
        *groups.entry((key.database, group)).or_default() += size;
    }
    assert_eq!((sizes.total, &sizes.databases), (total, &databases), "{case}");

    let mut groups: Vec<(_, Size)> = groups.into_iter().collect();
    groups.sort_by_key(|((database, name), size)| (Reverse(size.bytes), *database, name.is_none()));
    let mut rest = (0, Size::default());
    for (_, size) in groups.split_off(limit.min(groups.len())) {
        rest.0 += 1;
        rest.1 += size;
    }
    let listed =
        sizes.groups.iter().map(|group| ((group.database, group.name.clone()), group.size));
    assert_eq!((listed.collect(), sizes.rest()), (groups, rest), "{case}");

    keys.sort_by_key(|key| Reverse(key.bytes));
    keys.truncate(limit);
    assert_eq!(sizes.largest_keys.len(), keys.len(), "{case}");
    for (got, key) in sizes.largest_keys.iter().zip(keys) {
        let is_cut = key.name.len() > sizes.query.prefix.len() + MAX_NAME;
        assert_eq!(
            (got.database, got.name.to_vec(), got.is_cut, &*got.kind, got.length, got.bytes),
            (key.database, start(key), is_cut, key.kind, key.length, key.bytes),
            "{case}"
        );
    }
}

#[test]
fn du_reports_exactly_the_keys_that_a_user_may_read() {
    let mut partial_reports = 0;
    for seed in 0..scaled(4, 40) {
        let random = &mut Generator(ChaCha8Rng::seed_from_u64(seed));
        let (mut admin, keys) = generate(random);
        admin.principal = admin.add_user(&[(Right::Admin, "")]);

        for round in 0..12 {
            let user = if round < 2 { admin.principal } else { add_reader(&mut admin, random) };
            let client = admin.copy_as(user);
            let may_read = |database, range: Range| {
                client.replica.kv.users.allow_in(Some(database), user, Right::Read, range).is_ok()
            };
            let is_readable = |key: &&Key| may_read(key.database, Range::one(&key.name));
            let mut without_others = admin.clone();
            for key in keys.iter().filter(|key| !is_readable(key)) {
                run(&mut without_others, key.database, "DEL", &key.name, "");
            }

            for _ in 0..8 {
                let database = random.pick(&[None, None, None, Some(0), Some(7), Some(9)]);
                let prefix = if random.below(2) == 0 { Bytes::new() } else { random.prefix() };
                let mut sizes =
                    SizeReport::new(database, prefix.clone(), random.pick(&[1, 2, 5, 100]));
                sizes.query.page_keys = random.pick(&[1, 2, 3, 9, 25, u32::MAX]);
                let case = format!("seed {seed}, round {round}, {:?}", sizes.query);
                let mut twin = SizeReport::new(None, Bytes::new(), 0);
                twin.query = sizes.query.clone();

                // Other keys change no byte of any reply, so not even a cursor tells of them.
                let replies = complete(&client, &mut sizes);
                assert_eq!(replies, complete(&without_others.copy_as(user), &mut twin), "{case}");
                let is_asked = |number| database.is_none_or(|asked| asked == number);
                let asked = keys.iter().filter(|key| is_asked(key.database));
                let asked = asked.filter(|key| key.name.starts_with(&prefix));
                assert_reports(&sizes, asked.filter(is_readable).collect(), &case);

                let end = crate::users::prefix_end(&prefix);
                let range = Range::new(&prefix, end.as_deref());
                if !matches!(replies[0], Reply::Denied(_)) && (end.is_some() || prefix.is_empty()) {
                    let is_whole =
                        (0..16).all(|number| !is_asked(number) || may_read(number, range));
                    assert_eq!(sizes.is_partial, !is_whole, "{case}");
                }
                assert_eq!(sizes.used_bytes, (round < 2).then(|| admin.usage()), "{case}");
                partial_reports += u32::from(sizes.is_partial && sizes.total.keys > 0);
            }
        }
    }
    assert!(partial_reports > 20, "only {partial_reports} reports have tested permissions");
}

#[test]
fn du_trusts_neither_a_cursor_nor_a_limit() {
    let mut client = Client::newest();
    for database in 0..3 {
        client.within(database, "MSET a/1 v b/1 v b/2 v c/1 v");
    }
    client.add_user(&[(Right::Admin, "")]);
    let reader = client.add_user(&[(Right::Read, "b/")]);
    let first = |sizes: &SizeReport, user| format!("{:?}", ask(&client.copy_as(user), sizes, 0));

    for (database, key, expected) in
        [(0, "a", 2), (1, "", 2), (1, "b/2", 1), (1, "c", 0), (99, "", 0)]
    {
        let mut sizes = SizeReport::new(Some(1), Bytes::new(), 9);
        sizes.query.from = SizesCursor { database, key: key.into() };
        complete(&client.copy_as(reader), &mut sizes);
        assert_eq!(sizes.total.keys, expected, "{database} {key}");
    }

    let too_long = Bytes::from(vec![b'b'; 1 << 17]);
    for (database, prefix, limit, user, expected) in [
        (None, Bytes::new(), 9, Principal::Anonymous, "Denied(\"log in"),
        (None, Bytes::new(), 9, Principal::User(77), "Denied(\"this user was removed"),
        (Some(2), "a".into(), 9, reader, "no key with this prefix in database 2"),
        (Some(16), Bytes::new(), 9, reader, "malformed"),
        (None, Bytes::new(), 101, reader, "malformed"),
        (None, too_long, 9, reader, "max_key_bytes"),
    ] {
        let reply = first(&SizeReport::new(database, prefix, limit), user);
        assert!(reply.contains(expected), "{expected}: {reply}");
    }
}

#[test]
fn many_groups_take_many_small_pages_that_wait_among_the_large_reads() {
    let mut client = Client::newest();
    for batch in 0..10 {
        let pairs: String = (0..1000).map(|n| format!(" session:{batch}-{n}:x v")).collect();
        assert_eq!(client.redis(&format!("MSET{pairs}")), "+OK");
    }

    let mut sizes = SizeReport::new(None, "session:".into(), 20);
    assert_eq!(ask(&client, &sizes, 16 << 10), None);
    let replies = complete(&client, &mut sizes);
    assert!(replies.len() > 2 && replies.iter().all(|reply| Kv::weight(reply) < 2000));
    assert_eq!(sizes.total, Size { keys: 10_000, bytes: client.usage(), without_ttl: 10_000 });
    assert_eq!((sizes.groups.len(), sizes.rest().0), (20, 9980));
}

#[test]
fn a_page_covers_at_least_one_key_and_the_last_full_page_is_followed_by_no_empty_one() {
    let mut client = Client::newest();
    client.redis("MSET a/1 v a/2 v b/1 v b/2 v");
    let mut sizes = SizeReport::new(None, Bytes::new(), 9);
    sizes.query.page_keys = 0;
    assert!(matches!(ask(&client, &sizes, usize::MAX), Some(Reply::Refused(_))));

    for (page_keys, pages) in [(1, 4), (2, 2), (3, 2), (4, 1), (5, 1)] {
        let mut sizes = SizeReport::new(None, Bytes::new(), 9);
        sizes.query.page_keys = page_keys;
        assert_eq!(complete(&client, &mut sizes).len(), pages, "{page_keys}");
    }
}
