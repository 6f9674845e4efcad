//! `kvcli quota`: shows and sets the memory quota.

use serde_json::{Value, json};

use super::status::Report;
use crate::cli::error::{Failure, exit};
use crate::cli::output::Forms;
use crate::cli::output::format::size;
use crate::cli::parse::lexer;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Spec};
use crate::client::Clerk;
use crate::kv::{Quota, Transaction};
use crate::wire::client::Status;
use crate::wire::replica::gauge;

pub const SPEC: Spec = Spec {
    name: "quota",
    usage: "quota [SIZE|auto|off]",
    summary: "show or set the memory quota",
    details: "Writes that would take the store above the quota are refused. Reads and deletes keep \
              working, and nothing is evicted. auto, the default, derives it from the smallest \
              member's memory; above that, nodes may run out of memory. SIZE is in bytes, or has \
              a unit such as MB or GiB. Setting it needs an administrator.",
    examples: &["quota", "quota 2GiB", "quota auto"],
    operands: &[Operand::OneOf(&["auto", "off"])],
    // See `Invocation`: the closest command that the public type has.
    build: |arguments| setting(arguments).map(|_| Command::Doctor),
    ..Spec::BASE
};

/// A smaller number has probably lost its unit.
const SMALLEST: u64 = 1 << 16;

/// The new quota among the arguments, if there is one.
pub fn setting(arguments: &mut Arguments) -> Result<Option<Quota>, String> {
    let Some(word) = arguments.operand() else {
        return Ok(None);
    };
    let shown = lexer::word(&word);
    Ok(Some(match &word.to_ascii_lowercase()[..] {
        b"auto" => Quota::Automatic,
        b"off" => Quota::Unlimited,
        _ => match parse_size::parse_size(&word) {
            Ok(bytes @ SMALLEST..) => Quota::Bytes(bytes),
            Ok(_) => return Err(format!("{shown} is below 64KiB: add a unit, or say off")),
            Err(_) => return Err(format!("{shown} is not a size such as 2GiB, auto or off")),
        },
    }))
}

/// The store's usage and quota, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub used: u64,
    pub quota: Option<u64>,
    pub automatic: Option<u64>,
}

impl Usage {
    /// As the node that has applied most has it; `None` if that runs 0.2.0.
    pub fn of(report: &Report) -> Option<Self> {
        let status: &Status = report.statuses().max_by_key(|status| status.applied)?;
        let limit = |name| status.gauge(name).filter(|bytes| *bytes > 0);
        Some(Self {
            used: status.gauge(gauge::USED_BYTES)?,
            quota: limit(gauge::QUOTA_BYTES),
            automatic: limit(gauge::AUTOMATIC_QUOTA_BYTES),
        })
    }
}

/// Sets the quota if `setting` is given, and reads the usage.
pub fn run(clerk: &Clerk, setting: Option<Quota>) -> Result<Usage, Failure> {
    if let Some(quota) = setting {
        clerk.set_quota(quota)?;
    }
    // The leader publishes its gauges before it answers a later request.
    clerk.transact(Transaction::default())?;
    Usage::of(&Report::ask(clerk)?).ok_or_else(|| Failure::Unfinished {
        sentence: "no node reports a quota: see kvcli status, and upgrade nodes that run 0.2.0"
            .into(),
        code: exit::UNAVAILABLE,
    })
}

impl Forms for Usage {
    fn raw(&self) -> Vec<String> {
        let shown = |bytes: Option<u64>| bytes.map_or("none".into(), |bytes| bytes.to_string());
        let (quota, automatic) = (shown(self.quota), shown(self.automatic));
        vec![format!(
            "used={} quota={quota} automatic={automatic}",
            self.used
        )]
    }

    fn json(&self) -> Value {
        json!({"used": self.used, "quota": self.quota, "automatic": self.automatic})
    }

    fn table(&self) -> String {
        let mut text = match self.quota {
            Some(quota) => format!("{} used of a quota of {}", size(self.used), size(quota)),
            None => format!("{} used, no quota", size(self.used)),
        };
        match self.automatic {
            Some(_) if self.automatic == self.quota => text += " (automatic)",
            Some(bytes) => text += &format!("; the automatic quota would be {}", size(bytes)),
            None => {}
        }
        text
    }
}
