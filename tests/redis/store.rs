//! Redis commands applied directly to the store. Front ends serve no old cluster version, but the
//! logs of those versions must replay as they first ran.

use raftkv::bytes::Bytes;
use raftkv::kv::{Command, Kv, Limits, Reply, SessionId};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::RedisRequest;

/// The reply to a command that a leader would keep out of the log.
pub const TOO_NEW: &str = "-ERR this command needs a higher cluster version\r\n";

pub struct Store {
    pub kv: Kv,
    pub database: u8,
    pub session: SessionId,
}

impl Store {
    pub fn at_cluster_version(limits: Limits, cluster_version: u32) -> Self {
        let mut store = Self { kv: Kv::new(limits), database: 0, session: 0 };
        store.apply(Command::Raise { cluster_version }.to_bytes());
        let Reply::Opened(session) = store.apply(Command::OpenSession.to_bytes()) else {
            panic!("a session must open");
        };
        Self { session, ..store }
    }

    fn apply(&mut self, command: Bytes) -> Reply {
        self.kv.apply(At { index: self.kv.revision() + 1, time_ms: 0 }, &command)
    }

    /// Applies a command as a log entry, even if it only reads. Returns its reply in RESP2.
    pub fn log(&mut self, words: &[impl AsRef<[u8]>]) -> String {
        let request = RedisRequest::new(self.database, words).expect("a command of the store");
        let command = request.command(self.session, self.kv.revision());
        if Kv::level_of(&command) > self.kv.level() {
            return TOO_NEW.into();
        }
        let reply = self.apply(command);
        let resp = RedisRequest::reply(&reply).unwrap_or_else(|| panic!("{reply:?}"));
        String::from_utf8_lossy(&resp).into()
    }
}
