//! `kvcli quota`: shows and sets the memory quota and the eviction policy.

use serde_json::{Value, json};

use super::status::Report;
use crate::cli::error::{Failure, exit};
use crate::cli::output::Forms;
use crate::cli::output::format::size;
use crate::cli::parse::lexer;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::client::{Clerk, transaction};
use crate::kv::keyspace::eviction::Policy;
use crate::kv::{MIN_QUOTA, Quota, Transaction};
use crate::wire::client::Status;
use crate::wire::replica::gauge;

pub const SPEC: Spec = Spec {
    name: "quota",
    usage: "quota [SIZE|auto|off] [--policy P]",
    summary: "show or set the memory quota",
    details: "Writes that would take the store above the quota are refused, unless a policy lets \
              them evict keys. Reads and deletes keep working. auto, the default, derives the \
              quota from the smallest member's memory; above that, nodes may run out of memory. \
              SIZE is in bytes, or has a unit such as MB or GiB. The policies are those of Redis: \
              noeviction, the default; allkeys-lru, allkeys-lfu and allkeys-random; and for keys \
              with a TTL only, volatile-lru, volatile-lfu, volatile-random and volatile-ttl. None \
              evicts a key with a lease. Changes need an administrator.",
    examples: &[
        "quota",
        "quota 2GiB",
        "quota auto",
        "quota --policy volatile-lru",
    ],
    options: &[Opt::taking(
        "--policy",
        "P",
        "which keys to evict at the quota",
    )],
    operands: &[Operand::OneOf(&["auto", "off"])],
    ..Spec::BASE
};

/// The settings to change.
#[derive(Clone, Copy)]
pub struct Args {
    quota: Option<Quota>,
    policy: Option<Policy>,
}

impl Args {
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let policy = arguments.take("--policy").map(|name| Policy::named(&name));
        Ok(Self {
            policy: policy
                .transpose()
                .map_err(|why| format!("--policy {why}"))?,
            quota: setting(arguments)?,
        })
    }
}

/// The new quota among the arguments, if there is one.
fn setting(arguments: &mut Arguments) -> Result<Option<Quota>, String> {
    let Some(word) = arguments.operand() else {
        return Ok(None);
    };
    let shown = lexer::word(&word);
    Ok(Some(match &word.to_ascii_lowercase()[..] {
        b"auto" => Quota::Automatic,
        b"off" => Quota::Unlimited,
        _ => match parse_size::parse_size(&word) {
            Ok(bytes @ MIN_QUOTA..) => Quota::Bytes(bytes),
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
    policy: Policy,
    evicted: u64,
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
            policy: Policy::from_gauge(status.gauge(Policy::GAUGE)),
            evicted: status.gauge(gauge::EVICTED_KEYS).unwrap_or(0),
        })
    }
}

/// Changes the given settings, and reads the usage.
pub fn run(clerk: &Clerk, args: Args) -> Result<Usage, Failure> {
    // The policy comes first, so that a lower quota evicts nothing under the old one.
    if let Some(policy) = args.policy {
        let words = ["setmemory", "maxmemory-policy", policy.name()].map(Into::into);
        for replies in clerk.redis(vec![transaction(0, [words.into()])])? {
            replies?;
        }
    }
    if let Some(quota) = args.quota {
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
            "used={} quota={quota} automatic={automatic} policy={} evicted={}",
            self.used,
            self.policy.name(),
            self.evicted
        )]
    }

    fn json(&self) -> Value {
        json!({
            "used": self.used,
            "quota": self.quota,
            "automatic": self.automatic,
            "policy": self.policy.name(),
            "evicted": self.evicted,
        })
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
        if self.policy != Policy::default() {
            text += &format!("; {} has evicted {} keys", self.policy.name(), self.evicted);
        }
        text
    }
}
