//! Maps versions of Redis and Valkey to the RDB version that raftkv writes for them. A server
//! refuses a file or payload of a newer version than its own.

use super::VALKEY_VERSION;
use crate::kv::collection::{Collection, Kind};

/// Named after the first server that reads it. Valkey reads those of Redis up to 7.2, and Redis
/// none of Valkey's. Each holds all data that an earlier one does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dialect {
    Redis5,
    /// Adds function libraries, and the counters of streams and their groups.
    Redis7_0,
    /// Adds when a stream's consumers were last active.
    Redis7_2,
    /// Adds the TTLs of hash fields.
    Redis7_4,
    Redis8_8,
    Valkey9_0,
    Valkey9_1,
}

impl Dialect {
    /// The oldest dialect for this type of collection. For a stream it is that of Redis 7.0: the
    /// times of consumers' activity are not worth excluding that server.
    pub fn for_type_of(all: &Collection) -> Self {
        match all.kind {
            Kind::Stream => Self::Redis7_0,
            _ if all.has_field_ttls() => Self::Redis7_4,
            _ => Self::Redis5,
        }
    }

    pub fn version(self) -> u16 {
        match self {
            Self::Redis5 => 9,
            Self::Redis7_0 => 10,
            Self::Redis7_2 => 11,
            Self::Redis7_4 => 12,
            Self::Redis8_8 => 14,
            Self::Valkey9_0 | Self::Valkey9_1 => VALKEY_VERSION,
        }
    }

    pub(super) fn is_valkey(self) -> bool {
        self >= Self::Valkey9_0
    }

    /// Whether [disputed](super::packed::is_disputed) strings have their old form.
    pub(super) fn pads_lengths(self) -> bool {
        self != Self::Redis8_8 && self != Self::Valkey9_1
    }
}

#[cfg(feature = "cli")]
impl Dialect {
    /// The dialect of a server such as `redis-7.2` or `valkey-9.0.3`.
    pub fn of_server(name: &str) -> Option<Self> {
        let (project, version) = name.split_once('-')?;
        let numbers = version.split('.').map(|number| number.parse().ok());
        let numbers: Vec<u32> = numbers.collect::<Option<_>>()?;
        let ([major, minor] | [major, minor, _]) = numbers[..] else {
            return None;
        };

        Some(match (&*project.to_ascii_lowercase(), major, minor) {
            ("redis", 9.., _) | ("redis", 8, 8..) => Self::Redis8_8,
            ("redis", 8, _) | ("redis", 7, 4..) => Self::Redis7_4,
            ("redis", 7, 2..) | ("valkey", 7 | 8, _) => Self::Redis7_2,
            ("redis", 7, _) => Self::Redis7_0,
            ("redis", 5 | 6, _) => Self::Redis5,
            ("valkey", 9, 0) => Self::Valkey9_0,
            ("valkey", 9.., _) => Self::Valkey9_1,
            _ => return None,
        })
    }

    /// The servers that load it.
    pub fn readers(self) -> &'static str {
        match self {
            Self::Redis5 => "Redis 5 or later, and Valkey",
            Self::Redis7_0 => "Redis 7.0 or later, and Valkey",
            Self::Redis7_2 => "Redis 7.2 or later, and Valkey",
            Self::Redis7_4 => "Redis 7.4 or later",
            Self::Redis8_8 => "Redis 8.8 or later",
            Self::Valkey9_0 => "Valkey 9.0 or later",
            Self::Valkey9_1 => "Valkey 9.1 or later",
        }
    }
}
