//! The module paths that were public in 0.2.0.

pub use super::commands::{catalog, doctor, help, lease, lock, snapshot, status, tls, top, watch};
pub use super::output::metadata as versions;
pub use super::parse::{duration as time, lexer as grammar, parser as command};
pub use super::shell::completion;
pub use super::{batch as piped, dispatch as session, manual as described, subprocess as program};

pub mod backup {
    pub use crate::cli::commands::backup::{args as words, *};
}

pub mod member {
    pub use crate::cli::commands::member::{args as words, *};
}

pub mod user {
    pub use crate::cli::commands::user::{args as words, *};
}

pub mod txn {
    pub use crate::cli::commands::txn::*;
    pub use crate::cli::parse::transaction as sentence;
}
