//! `kvcli history`: shows and sets the size of the watch history.

use serde_json::{Value, json};

use super::status::Report;
use crate::cli::error::Failure;
use crate::cli::output::Forms;
use crate::cli::output::format::size;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Spec};
use crate::client::Clerk;
use crate::kv::Transaction;
use crate::util::plural::counted;
use crate::wire::replica::gauge;

pub const SPEC: Spec = Spec {
    name: "history",
    usage: "history [SIZE|default]",
    summary: "show or set the size of the watch history",
    details: "The history holds the latest changes, for watches and etcd's reads of past \
              revisions. By default it grows into unused memory. SIZE is at least 1MiB, and at \
              most 4GiB or an eighth of the smallest member's memory. A smaller size drops the \
              oldest changes at once. default returns to kvnode's --history-bytes. Changes need an \
              administrator.",
    examples: &["history 256MiB"],
    operands: &[Operand::OneOf(&["default"])],
    build: |arguments| Args::parse(arguments).map(Command::History),
    ..Spec::BASE
};

#[derive(Clone, Copy)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub enum Args {
    Show,
    /// `None`: the default.
    Set(Option<u64>),
}

impl Args {
    /// The cluster checks the range, which depends on its memory.
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let Some(word) = arguments.operand() else {
            return Ok(Self::Show);
        };
        if word.eq_ignore_ascii_case(b"default") {
            return Ok(Self::Set(None));
        }
        let bytes = parse_size::parse_size(&word)
            .map_err(|_| "the argument is neither a size such as 256MiB nor default")?;
        Ok(Self::Set(Some(bytes)))
    }
}

/// The history's size and use, in bytes, and the number of its changes.
#[derive(Debug)]
pub struct Usage {
    size: u64,
    used: u64,
    changes: u64,
}

impl Usage {
    /// The usage at the node with the highest applied index.
    fn of(report: &Report) -> Option<Self> {
        let status = report.most_applied()?;
        Some(Self {
            size: status.gauge(gauge::HISTORY_LIMIT_BYTES)?,
            used: status.gauge(gauge::CHANGE_BYTES)?,
            changes: status.gauge(gauge::CHANGES)?,
        })
    }
}

/// Changes the size if one is given, and reads the usage.
pub fn run(clerk: &Clerk, args: Args) -> Result<Usage, Failure> {
    let Args::Set(bytes) = args else {
        return read(clerk);
    };
    clerk.set_history_size(bytes)?;
    read(clerk).map_err(|failure| failure.after("the size was set, but the usage is unknown"))
}

fn read(clerk: &Clerk) -> Result<Usage, Failure> {
    // The leader publishes its gauges before it answers a later request.
    clerk.transact(Transaction::default())?;
    Usage::of(&Report::ask(clerk)?)
        .ok_or_else(|| Failure::unavailable("no node reports the history's size: see kvcli status"))
}

impl Forms for Usage {
    fn raw(&self) -> Vec<String> {
        vec![format!("size={} used={} changes={}", self.size, self.used, self.changes)]
    }

    fn json(&self) -> Value {
        json!({"size": self.size, "used": self.used, "changes": self.changes})
    }

    fn table(&self) -> String {
        let (used, limit) = (size(self.used), size(self.size));
        format!("{used} of {limit} used, by {}", counted(self.changes, "change", "changes"))
    }
}
