//! Redis's serialization format: the files that `kvcli import` reads, and `RESTORE`.

use raftkv::kv::{Command, Kv, Limits};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::RedisRequest;
use raftkv::testkit::budget::with_max_work;
use raftkv::testkit::store::{rdb_payload, rdb_values};

use super::depth::reached;

const FILES: [&[u8]; 3] = [
    include_bytes!("../../redis/rdb/redis-6.2.rdb"),
    include_bytes!("../../redis/rdb/redis-8.8.rdb"),
    include_bytes!("../../redis/rdb/valkey-9.1.rdb"),
];
const WORK: u64 = 4_000_000;
const SESSION: u64 = 2;

struct Store(Kv, u64);

impl Store {
    fn new() -> Self {
        let mut store = Self(Kv::new(Limits::default()), 0);
        let cluster_version = store.0.newest_level();
        store.apply(&Command::Raise { cluster_version }.to_bytes());
        store.apply(&Command::OpenSession.to_bytes());
        Self(with_max_work(store.0, WORK), store.1)
    }

    fn apply(&mut self, command: &bytes::Bytes) -> Option<Vec<u8>> {
        self.1 += 1;
        let (index, time_ms) = (self.1, 0);
        RedisRequest::reply(&self.0.apply(At { index, time_ms }, command))
    }

    fn call(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let request = RedisRequest::new(0, words).expect("the command exists");
        self.apply(&request.command(SESSION, self.1)).expect("it is executed")
    }
}

/// The bytes are a file, or a value with its version. A restored value must be usable, and
/// survive a snapshot and another `DUMP` and `RESTORE`.
pub fn decode(data: &[u8]) {
    if rdb_values(data).is_some() {
        reached("a file is read");
    }
    let (mut store, payload, mut reply) = (Store::new(), rdb_payload(data), Vec::new());
    let memory = allocation_counter::measure(|| {
        reply = store.call(&[b"restore", b"a", b"0", &payload]);
    });
    assert!(memory.bytes_max < 4 * WORK, "it takes {memory:?}");
    let dumped = store.call(&[b"dump", b"a"]);
    if reply != b"+OK\r\n" || dumped == b"$-1\r\n" || dumped[0] == b'-' {
        return reached("a value is refused");
    }
    reached("a value is restored");
    let mut snapshot = Vec::new();
    Kv::write_snapshot(&store.0.snapshot(), &mut snapshot).expect("memory can be written");
    store.0 = store.0.restore(&mut &snapshot[..]).expect("the snapshot is valid");
    let start = 1 + dumped.iter().position(|it| *it == b'\n').expect("it has a length");
    let copy: [&[u8]; 4] = [b"restore", b"b", b"0", &dumped[start..dumped.len() - 2]];
    assert_eq!(store.call(&copy), b"+OK\r\n");
    assert!(store.call(&[b"dump", b"b"]) == dumped, "the copy differs");
    let uses = "xinfo stream a full,xautoclaim a workers c 0 0,xadd a * f v,\
                xreadgroup group workers c streams a >,xtrim a maxlen 0,xgroup destroy a workers,\
                zpopmin a 9,hpersist a fields 1 a";
    for line in uses.split(',') {
        store.call(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let values = FILES.iter().flat_map(|file| rdb_values(file).expect("the file is valid"));
    values.chain(FILES.map(<[u8]>::to_vec)).collect()
}
