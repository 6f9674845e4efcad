//! The module paths and names that were public in 0.2.0.

pub use super::commands::{doctor, help, status, top};
pub use super::parse::{duration as time, lexer as grammar};
pub use super::shell::completion;
pub use super::{batch as piped, manual as described, subprocess as program};

pub mod backup {
    pub use crate::cli::commands::backup::{BackupFile as Made, args as words, contents, execute};
    pub use crate::cli::parse::request::BackupCommand as Order;
}

pub mod catalog {
    pub use crate::cli::commands::catalog::{COMMANDS, find};
    pub use crate::cli::parse::spec::{COMMON, Operand, Opt, Spec};

    pub fn prefix_end(prefix: &[u8]) -> Option<bytes::Bytes> {
        crate::users::prefix_end(prefix)
    }
}

pub mod command {
    pub use crate::cli::parse::parser::{goes_on, parse, parse_line};
    pub use crate::cli::parse::request::{Command, Extent, Format, Input, Range, Request};
    pub use crate::cli::{error::UsageError, parse::spec::Arguments};
}

pub mod lease {
    pub use crate::cli::commands::lease::{LeaseReply as Told, SPEC, execute, keep};
    pub use crate::cli::parse::request::LeaseCommand as Order;
}

pub mod lock {
    pub use crate::cli::commands::lock::{ELECT, HOLDER, Holder, LOCK, hold};
    pub use crate::cli::parse::request::LockArgs as Holding;
}

pub mod member {
    pub use crate::cli::commands::member::{Done, args as words, change, list};

    pub mod progress {
        pub use crate::cli::commands::member::progress::{
            ChangeState as Now, Goal, Measure, SILENT_MS, grouped, now, progress_of,
        };
    }
}

pub mod session {
    pub use crate::cli::dispatch::Session;
    pub use crate::cli::error::{Failure, Outcome, exit};
}

pub mod snapshot {
    pub use crate::cli::commands::snapshot::{SnapshotResult as Taken, code, take};
}

pub mod tls {
    pub use crate::cli::commands::tls::{Certificates as Made, SPEC, init};
    pub use crate::cli::parse::request::TlsArgs as Wanted;
}

pub mod txn {
    pub use crate::cli::commands::txn::{SPEC, TxnReply as Answered};
    pub use crate::cli::parse::transaction as sentence;
}

pub mod user {
    pub use crate::cli::commands::user::{args as words, execute, list, note};
    pub use crate::cli::parse::request::{Credential as Proof, UserCommand as Order};
}

pub mod versions {
    pub use crate::cli::output::metadata::{
        Conditional, Exists, KeyMetadata as Known, RemainingTtl as Left, json,
    };
}

pub mod watch {
    pub use crate::cli::commands::watch::{SPEC, run};
    pub use crate::cli::parse::request::WatchArgs as Watching;
}
