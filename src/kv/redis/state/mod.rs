//! The replicated state of the Redis commands, besides the keys.

pub(crate) mod libraries;
mod script_cache;
pub(crate) mod subscribers;
pub(crate) mod uploads;

use crate::kv::data::digest::Digest;
use crate::kv::keyspace::Keyspace;
use crate::kv::keyspace::removals::Removals;
use crate::kv::policy::cluster_version::V6_BUDGET;
use crate::resp::binary::Reader;
use libraries::Libraries;
use script_cache::ScriptCache;
use subscribers::Subscribers;
use uploads::Uploads;

/// Empty below cluster version 5. A clone takes O(1).
#[derive(Clone, Default)]
pub(in crate::kv) struct RedisState {
    pub scripts: ScriptCache,
    pub subscribers: Subscribers,
    pub uploads: Uploads,
}

impl RedisState {
    /// An upper bound on the size of [`encode`](Self::encode) without the libraries, plus the size
    /// of the records for `WATCH`.
    pub fn encoded_size(&self, keyspace: &Keyspace) -> u64 {
        (keyspace.watch_records.size() + self.scripts.size() + self.subscribers.size()) as u64
    }

    /// Encodes the scripts and the subscribers. The format puts the keyspace's removals and
    /// libraries among them.
    pub fn encode(&self, keyspace: &Keyspace, version: u32) -> Vec<u8> {
        let mut out = Vec::new();
        keyspace.watch_records.removals.encode(&mut out);
        self.scripts.encode(version >= V6_BUDGET, &mut out);
        if version >= V6_BUDGET {
            keyspace.libraries.encode(&mut out);
        }
        self.subscribers.encode(&mut out);
        out
    }

    /// Decodes the state, and puts the removals and libraries into `keyspace`. `None` unless
    /// [`encode`](Self::encode) writes exactly these bytes for some state.
    pub fn decode(bytes: &[u8], keyspace: &mut Keyspace, version: u32) -> Option<Self> {
        let input = &mut Reader(bytes);
        keyspace.watch_records.removals = Removals::decode(input)?;
        let scripts = ScriptCache::decode(input, version >= V6_BUDGET)?;
        if version >= V6_BUDGET {
            keyspace.libraries = Libraries::decode(input)?;
        }
        let state =
            Self { scripts, subscribers: Subscribers::decode(input)?, uploads: Uploads::default() };
        (state.encode(keyspace, version) == bytes).then_some(state)
    }

    /// Hashes all that cluster versions 5 and 6 have added to the state, also in the keyspace.
    pub fn digest(&self, keyspace: &Keyspace, version: u32, digest: &mut Digest) {
        digest.number(keyspace.others().len() as u64);
        for (number, store) in keyspace.others() {
            digest.number((*number).into());
            store.digest(digest);
        }

        digest.bytes(&self.encode(keyspace, version));
        self.uploads.digest(digest);
        if version >= V6_BUDGET {
            digest.number(V6_BUDGET.into());
            digest.bytes(&keyspace.clock.encode());
            digest.numbers(keyspace.eviction.numbers());
        }
    }
}
