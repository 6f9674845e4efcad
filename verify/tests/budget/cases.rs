//! The most expensive calls of each command.
//!
//! | word | stands for |
//! | --- | --- |
//! | `k`, `k2` | keys with the data |
//! | `M` | a member, field, element, id or key of the data |
//! | `V`, `K` | the longest value, the longest key |
//! | `#`, within a word | the number of the repetition |
//! | `{ ... }` | these words, repeated thousands of times |

use bytes::Bytes;

use crate::data::{MAX_KEY, MAX_VALUE, Type, Words, name};

/// `RESTORE` needs a payload with a valid checksum.
const COPY: &str = "eval redis.call('restore','n#',0,redis.call('dump','k')) 0";

#[rustfmt::skip]
pub const STORE: &[(Type, &[&str])] = &[
    (Type::String, &[
        "append k x", "append n V", "decr k", "decrby n 1", "get k", "getdel k", "getex k ex #1",
        "getrange k 0 -1", "getrange k -1 -1", "getset k V", "incr n#", "incrby n 1",
        "incrbyfloat k 1", "incrbyfloat n# 1e308", "mget { k }", "mset { n# V }", "mset { n# 1 }",
        "msetnx { n# 1 }", "psetex n# 1 V", "set k V get", "set K 1 ex #1", "setex n# 1 1",
        "setnx n# V", "setrange k #00 x", "setrange n# 8000000 x", "setrange n# 60000 x",
        "setrange k 0 V", "strlen k", "substr k 0 -1", "lcs k k2 idx", "bitcount k",
        "bitop xor n { k }", "bitop not n# k", "bitop not k k", "bitpos k 1 -9",
        "getbit k 67000000", "setbit k #000 1", "setbit n# 67000000 1",
        "bitfield k { incrby i64 #9000 1 }",
        "bitfield_ro k { get i64 66000000 }", "copy k n#", "rename k k", "move k 1",
        "preview k 100", "sort k", "pfadd n { # }", "pfadd n# 1", "pfcount k", "pfcount { n }",
        "pfmerge n# { n }", "pfdebug getreg k", "clock", "delex k ifdne 0000000000000000",
        "digest k", "dump k", "fingerprint k", "restore n# 0 V", "setrange n# 33000000 x", COPY,
    ]),
    (Type::List, &[
        "blmove k k left right 0", "blmpop 0 1 k left count 9999999", "blpop { n# } 0",
        "brpop k 0", "brpoplpush k k 0", "lindex k -1", "linsert k before M x", "llen k",
        "lmove k k2 left right", "lmpop 1 k right count 9999999", "lpop k 9999999", "lpop k 300000",
        "lpos k M count 0", "lpush k { # }", "lpushx k V", "lrange k 0 -1", "lrange k 0 500000",
        "lrem k 0 M", "lrem k -999999 M", "lset k # V", "lset k #00 x", "ltrim k 1 -2", "rpop k",
        "rpoplpush k k", "rpush n# V", "rpushx k { # }", "sort k limit 0 1", "sort k store n",
        "sort k by nosort { get # } store n#", "sort k by k* alpha get k2*", "sort_ro k alpha desc",
        "sort k alpha limit 7 1", "sort_ro k by nosort { get n }", "copy k n#", "preview k 999999",
        "del k k2",
        "loadrows k list { 1 # }", "object encoding k", "memory usage k", "renamenx k n",
        "dump k", "fingerprint k", COPY,
    ]),
    (Type::Hash, &[
        "hdel k { # }", "hexists k M", "hget k M", "hgetall k", "hincrby k # 1",
        "hincrbyfloat k n# 1e308", "hkeys k", "hlen k", "hmget k { M }", "hmset k { n# 1 }",
        "hrandfield k -3000000", "hrandfield k 399999 withvalues", "hrandfield k",
        "hscan k 0 match *?1?* count 99999", "hset k { # 2 }", "hset n# V V", "hsetnx k n# 1",
        "hstrlen k M", "hvals k", "object encoding k", "preview k 999999",
        "loadrows k hash { 2 n# 1 }", "loadrows k hash { 3 n# 1 99999 }",
        "hexpire k 999 fields 1900 { # }", "hexpireat k 0 fields 1900 { # }",
        "hpexpire k #999 gt fields 1 M", "hpexpireat k 99999999999 fields 1900 { M }",
        "hpersist k fields 1900 { # }", "httl k fields 1900 { M }", "hpttl k fields 1 M",
        "hexpiretime k fields 1 M", "hpexpiretime k fields 1900 { # }",
        "hgetdel k fields 1900 { # }", "hgetex k ex 999 fields 1900 { # }",
        "hsetex k ex 999 fields 1900 { # 2 }", "dump k", "fingerprint k", COPY,
    ]),
    (Type::Set, &[
        "sadd k { n# }", "scard k", "sdiff k { n }", "sdiffstore n# k n", "sinter { k }",
        "sintercard 2 k k2", "sinterstore n k k2", "sismember k M", "smembers k",
        "smismember k { M }", "smove k k2 M", "spop k 399999", "spop k", "srandmember k -3000000",
        "srem k { # }", "sscan k 0 match *?1?* count 99999", "sunion { k }", "sunionstore n# k k2",
        "sort k by nosort store n", "object encoding k", "zunionstore n 2 k k2",
        "zdiffstore n 1901 k { k2 }", "dump k", "fingerprint k", COPY,
    ]),
    (Type::SortedSet, &[
        "bzmpop 0 1 k min count 9999999", "bzpopmax k 0", "bzpopmin { n# } 0", "zadd k { # # }",
        "zadd n# 1 V", "zcard k", "zincrby k 1 M", "zmpop 1 k max count 200000", "zmscore k { M }",
        "zpopmax k 10000", "zpopmin k 200000", "zrandmember k -1000000 withscores", "zrank k M",
        "zrem k { # }", "zrevrank k M", "zscan k 0 count 99999", "zscore k M",
        "zcount k -inf +inf", "zlexcount k [0 [9", "zrange k 0 -1 withscores", "zrangebylex k - +",
        "zrangebyscore k -inf +inf", "zrangestore n# k 0 -1", "zremrangebylex k [1 +",
        "zremrangebyrank k 1 15000", "zremrangebyscore k 0 1", "zrevrange k 0 -1",
        "zrevrangebylex k + -", "zrevrangebyscore k +inf -inf withscores", "zdiff 1901 k { n }",
        "zdiffstore n# 2 k n", "zinter 1900 { k }", "zintercard 2 k k2", "zinterstore n 2 k k2",
        "zunion 1900 { k }", "zunionstore n# 2 k k2", "sort k alpha", "preview k 999999",
        "geoadd k { 1.# 1 # }", "geodist k M M", "geohash k { M }", "geopos k { M }",
        "georadius k 0 0 30000 km storedist n#", "georadius_ro k 0 0 30000 km count 1 desc",
        "georadiusbymember k M 1 m store n", "georadiusbymember_ro k M 1 m withdist withcoord asc",
        "geosearch k fromlonlat -180 -85.05 bybox 99 99 m",
        "geosearchstore n# k frommember M byradius 1 m count 9999999 any",
        "dump k", "fingerprint k", COPY,
    ]),
    (Type::Stream, &[
        "xadd k maxlen 1 * f V", "xadd k * { f # }", "xdel k { 0-# }", "xlen k", "xrange k - +",
        "xrevrange k + - count 1", "xsetid k 9-#", "xtrim k maxlen 1", "xgroup destroy k g",
        "xgroup delconsumer k g 0", "xgroup createconsumer k g n#", "xread streams { k } { 0 }",
        "xread block 0 streams { k } { $ }", "xreadgroup group g n streams k >",
        "xreadgroup group g 0 streams k 0", "xreadgroup group g n count 1 streams { k } { > }",
        "xack k g { 0-# }", "xautoclaim k g n# 0 0 count 9999999", "xclaim k g n# 0 { 0-# } force",
        "xclaim k g n# 0 { M } justid", "xpending k g", "xpending k g - + 9999999",
        "xpending k g idle 999 - + 1", "xinfo stream k full count 0", "xinfo stream k",
        "xinfo groups k", "xinfo consumers k g", "preview k 999999",
        "dump k", "fingerprint k", COPY,
    ]),
    (Type::Keyspace, &[
        "copy M n# db 1", "del { # }", "exists { M }", "memory usage M", "move # 1",
        "object encoding M", "rename # n#", "renamenx M K", "touch { # }", "type M", "unlink { M }",
        "expire M #1", "expireat # 99", "expiretime M", "persist M", "pexpire # 99",
        "pexpireat M #1", "pexpiretime M", "pttl M", "ttl M", "dbsize", "flushall", "flushdb",
        "flushsome flushall", "keys *", "keys *?x?*", "randomkey", "scan 12345 count 99999",
        "scanfrom M 0 count 99999", "swapdb 0 1", "sort k by * get * store n", "mget { # }",
        "mset { # 2 }", "append # x", "publish K x", "publish n V", "publish n# x",
        "pubsub channels *", "pubsub numpat", "pubsub numsub { n# }", "spublish n V",
        "getmemory { maxmemory K }", "setmemory { maxmemory-policy noeviction }",
        "subscribers 2 #1 0 { n# 1 }", "subscribers # 9 1 { \u{1}*?#?* 1 }", "cachescript K",
        "eval return(redis.call('keys','*')) 0", "eval_ro return(ARGV) 0 { # }", "evalsha M 0",
        "evalsha_ro M 0", "flushscripts", "hasscripts { # }", "loadscript return(#)",
        "renewscript M LOAD", "countlibraries", "deletelibrary V", "dumplibraries", "fcall V 0",
        "fcall_ro M 0 { # }", "flushlibraries", "listlibraries withcode libraryname *?#*",
        "loadlibrary K replace", "putlibraries V replace",
        "tracescript \u{1}\u{1}\u{0} eval return(redis.call('mget',unpack(ARGV))) 0 { # }",
    ]),
];

/// The commands that a node answers without the store, or turns into several requests.
#[rustfmt::skip]
pub const FRONT_END: &[&str] = &[
    "auth V V", "client setname V", "client list id { # }", "client kill { id # }",
    "client tracking on bcast { prefix n# }", "client info", "echo V", "hello 3 { setname n# }",
    "ping V", "quit { # }", "reset", "select 1", "acl list", "command", "command docs",
    "command info { xadd }", "command getkeys mset { # V }", "config get { *?#* }", "config get *",
    "info { all }", "info everything", "latency reset { # }", "role", "slowlog get -1", "time",
    "wait 0 0", "psubscribe { *?#?* }", "punsubscribe { # }", "ssubscribe { # }", "subscribe V",
    "sunsubscribe { # }", "unsubscribe { K }", "discard", "exec", "multi", "unwatch", "watch { K }",
    "watch { # }", "function list { # }", "script exists { # }", "script load V",
    "cluster keyslot V", "cluster shards", "readonly", "readwrite", "sentinel masters",
    "once 1 1 mset { # 1 }", "raft status",
    "acl dryrun default mget { # }", "bgrewriteaof", "bgsave", "command list filterby pattern *?a*",
    "lastsave", "latency histogram { # }", "lolwut", "module list", "save", "waitaof 0 0 0",
    "monitor",
];

/// The maximum size of a request, in bytes.
pub const MAX_REQUEST: usize = 16 << 20;
/// How often `{ ... }` repeats. Lua passes at most 8,000 arguments.
const REPEATS: usize = 1900;

pub struct Expander {
    member: Bytes,
    value: Bytes,
    key: Bytes,
}

pub fn size(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + 4).sum()
}

impl Expander {
    pub fn new(member: &Bytes) -> Self {
        Self { member: member.clone(), value: name(7, MAX_VALUE - 20_000), key: name(7, MAX_KEY) }
    }

    fn word(&self, word: &str, number: usize) -> Bytes {
        match word {
            "M" => self.member.clone(),
            "V" => self.value.clone(),
            "K" => self.key.clone(),
            _ => word.replace('#', &number.to_string()).into(),
        }
    }

    /// The arguments of one numbered repetition of a case.
    pub fn expand(&self, case: &str, number: usize) -> Words {
        let mut words = Vec::new();
        for (place, part) in case.split(['{', '}']).enumerate() {
            let repeats = if place % 2 == 0 { 1 } else { REPEATS };
            let mut bytes = 0;
            for repeat in 0..repeats {
                let part = part.split_whitespace();
                // `get #` is the syntax of SORT.
                let part = part.map(|word| match word {
                    "#" if case.starts_with("sort") => "#".into(),
                    _ => self.word(word, number * repeats + repeat),
                });
                let part: Words = part.collect();
                bytes += size(&part);
                if bytes > MAX_REQUEST {
                    break;
                }
                words.extend(part);
            }
        }
        words
    }

    /// As many repetitions as fit into a transaction.
    pub fn repetitions(&self, case: &str) -> Vec<Words> {
        let (mut bytes, mut words) = (0, 0);
        let all = (0..10_000).map(|number| self.expand(case, number));
        let fitting = all.take_while(|call| {
            bytes += size(call);
            words += call.len();
            words == call.len() || bytes <= MAX_REQUEST && words <= 100_000
        });
        fitting.collect()
    }
}
