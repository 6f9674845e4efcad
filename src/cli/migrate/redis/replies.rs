//! The replies of a Redis source, read as a whole.

use std::io::{self, ErrorKind};

use bytes::Bytes;

use super::unexpected;
use crate::cli::resp::{Client, Reply};

/// No reply that is read here is nested deeper.
const MAX_DEPTH: usize = 8;

/// The errors of a server that is starting, failing over or overloaded.
const TEMPORARY: [&str; 7] = [
    "LOADING ",
    "BUSY ",
    "MASTERDOWN ",
    "NOMASTERLINK ",
    "CLUSTERDOWN ",
    "TRYAGAIN ",
    "ERR max number of clients",
];

pub fn is_temporary(error: &str) -> bool {
    TEMPORARY.iter().any(|start| error.starts_with(start))
}

/// An error that the retry policy waits out.
pub fn temporary(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::ResourceBusy, why.into())
}

/// A reply, or why the server has refused the command.
pub type Answer = Result<Tree, String>;

pub enum Tree {
    Null,
    Number(i64),
    Word(Bytes),
    List(Vec<Tree>),
}

impl Tree {
    /// Reads to the end of the reply, even after an error in it.
    pub fn read(redis: &mut Client) -> io::Result<Answer> {
        Self::read_nested(redis, 0)
    }

    fn read_nested(redis: &mut Client, depth: usize) -> io::Result<Answer> {
        Ok(match redis.read()? {
            Reply::Text(text) => Ok(Self::Word(text.into())),
            Reply::Integer(number) => Ok(Self::Number(number)),
            Reply::Null => Ok(Self::Null),
            Reply::Array(len) if depth < MAX_DEPTH => {
                let items = (0..len).map(|_| Self::read_nested(redis, depth + 1));
                let items = items.collect::<io::Result<Vec<Answer>>>()?;
                items.into_iter().collect::<Result<_, _>>().map(Self::List)
            }
            Reply::Error(why) if !is_temporary(&why) && !why.starts_with("NOAUTH") => Err(why),
            Reply::TooLong(len) => Err(too_long(len)),
            other => return Err(unexpected(other)),
        })
    }

    pub fn items(&self) -> &[Tree] {
        match self {
            Self::List(items) => items,
            _ => &[],
        }
    }

    /// All words, at any depth. Numbers are in decimal, and null is an empty word.
    pub fn words(&self) -> Vec<Bytes> {
        match self {
            Self::Null => vec![Bytes::new()],
            Self::Number(number) => vec![number.to_string().into()],
            Self::Word(word) => vec![word.clone()],
            Self::List(items) => items.iter().flat_map(Self::words).collect(),
        }
    }

    /// A value of a map. Versions before 7.0 lack some, which get the default.
    pub fn field(&self, name: &str, default: &'static str) -> Bytes {
        let found = self.items().chunks(2).find_map(|pair| match pair {
            [Self::Word(key), value] if key == name => value.words().pop(),
            _ => None,
        });
        found.unwrap_or(default.into())
    }
}

pub fn too_long(len: u64) -> String {
    format!("a value has {len} bytes, more than any cluster takes")
}

/// The count in an integer reply. `None` if the command was refused.
pub fn count(answer: Answer) -> Option<u64> {
    match answer {
        Ok(Tree::Number(number)) => u64::try_from(number).ok(),
        _ => None,
    }
}

/// Empty if the command was refused.
pub fn text(answer: Answer) -> String {
    match answer {
        Ok(Tree::Word(text)) => String::from_utf8_lossy(&text).into_owned(),
        _ => String::new(),
    }
}

/// The reply to `INFO`. It is empty if the user may not ask.
#[derive(Clone, Default)]
pub struct Info(pub String);

/// A replica as its primary lists it.
pub struct Listed {
    /// `None` for a client without a port, such as an import.
    pub address: Option<String>,
    pub is_online: bool,
    /// The time since its last acknowledgement.
    pub lag_seconds: u64,
}

impl Info {
    /// Whether the server seems to have got no data from a file or a primary. Redis says so from
    /// 7.0. An append-only file that it has loaded has a base, unless the RDB preamble is off.
    pub fn has_started_empty(&self) -> bool {
        let fields = ["role", "rdb_last_load_keys_loaded", "second_repl_offset"];
        fields.map(|name| self.field(name)) == ["master", "0", "-1"]
            && matches!(self.field("aof_base_size"), "" | "0")
    }

    pub fn read(redis: &mut Client) -> io::Result<Self> {
        redis.queue(&[b"INFO"]);
        let info = Self(text(Tree::read(redis)?));
        if info.field("loading") == "1" {
            return Err(temporary("it is loading its data"));
        }
        Ok(info)
    }

    fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    /// Empty if the field is missing.
    pub fn field(&self, name: &str) -> &str {
        self.fields().find(|(field, _)| *field == name).map_or("", |(_, value)| value)
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.field(name).parse().ok()
    }

    pub fn is_raftkv(&self) -> bool {
        self.number("raft_applied").is_some()
    }

    /// The replication id. Only offsets of one history can be compared.
    pub fn history(&self) -> &str {
        self.field("master_replid")
    }

    pub fn offset(&self) -> Option<u64> {
        self.number("master_repl_offset")
    }

    /// The address from which a replica replicates.
    pub fn primary(&self) -> Option<String> {
        let is_replica = self.field("role") == "slave";
        is_replica.then(|| address(self.field("master_host"), self.field("master_port")))
    }

    pub fn is_link_down(&self) -> bool {
        self.field("master_link_status") == "down"
    }

    pub fn replicas(&self) -> impl Iterator<Item = Listed> {
        self.numbered("slave").map(|(_, line)| {
            let port = part(line, "port");
            Listed {
                address: (port != "0").then(|| address(part(line, "ip"), port)),
                is_online: part(line, "state") == "online",
                lag_seconds: part(line, "lag").parse().unwrap_or(0),
            }
        })
    }

    /// The number and the key count of each database that has keys.
    pub fn databases(&self) -> impl Iterator<Item = (u32, &str)> {
        self.numbered("db").map(|(number, line)| (number, part(line, "keys")))
    }

    /// `None` if the server does not tell, or is a node of raftkv, which can lag behind its reads.
    pub fn keys_without_ttl(&self, database: u32) -> Option<u64> {
        let line = (!self.is_raftkv()).then(|| self.field(&format!("db{database}")))?;
        let count = |name| part(line, name).parse::<u64>().ok();
        count("keys")?.checked_sub(count("expires")?)
    }

    fn numbered(&self, prefix: &'static str) -> impl Iterator<Item = (u32, &str)> {
        self.fields().filter_map(move |(name, value)| {
            Some((name.strip_prefix(prefix)?.parse().ok()?, value))
        })
    }

    /// The bytes that are left until the server evicts keys or refuses writes; `None` without a
    /// limit. Unlike Redis, raftkv does not count replies against its limit.
    pub fn spare_bytes(&self) -> Option<u64> {
        if self.0.is_empty() {
            // The server may be full.
            return Some(0);
        }
        let limit = self.number("maxmemory").filter(|limit| *limit > 0 && !self.is_raftkv())?;
        let exempt = self.number("mem_not_counted_for_evict").unwrap_or(0);
        Some(limit.saturating_sub(self.number("used_memory")?.saturating_sub(exempt)))
    }
}

/// A value of a line such as `a=1,b=2`.
fn part<'a>(line: &'a str, name: &str) -> &'a str {
    let mut parts = line.split(',');
    let found = parts.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    found.unwrap_or("")
}

fn address(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
