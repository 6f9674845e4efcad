//! `kvcli quota`: shows and sets the memory quota and the eviction policy.

use serde_json::{Value, json};

use super::database::DB_ONLY;
use super::status::Report;
use crate::cli::error::Failure;
use crate::cli::output::Forms;
use crate::cli::output::format::{new_table, size};
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::client::{Clerk, Error, transaction};
use crate::kv::keyspace::eviction::{Policy, Scope};
use crate::kv::{DatabaseOp, MIN_QUOTA, Quota, Transaction};
use crate::wire::client::Status;
use crate::wire::replica::gauge;
use crate::wire::usage::DatabaseUsage;

pub const SPEC: Spec = Spec {
    name: "quota",
    usage: "quota [SIZE|auto|off] [--policy P]",
    summary: "show or set the memory quota",
    details: "Writes that would exceed the quota are refused, unless a policy evicts keys. auto, \
              the default, derives the quota from the smallest member's memory; above that, nodes \
              may run out of memory. The policies are those of Redis: noeviction, the default; \
              allkeys-lru, allkeys-lfu and allkeys-random; and for keys with a TTL only, \
              volatile-lru, volatile-lfu, volatile-random and volatile-ttl. None evicts a key with \
              a lease. With --db N, the quota is reserved for that database, and the cluster's \
              policy no longer evicts its keys. There, off keeps only its policy, and auto removes \
              both. Changes need an administrator.",
    examples: &["quota --db 1 256MiB --policy allkeys-lru"],
    options: &[Opt::taking("--policy", "P", "which keys to evict at the quota"), DB_ONLY],
    operands: &[Operand::OneOf(&["auto", "off"])],
    build: |arguments| Args::parse(arguments).map(Command::Quota),
    ..Spec::BASE
};

/// The settings to change.
#[derive(Clone, Copy)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Args {
    quota: Option<Quota>,
    policy: Option<Policy>,
}

impl Args {
    pub fn changes_settings(self) -> bool {
        self.quota.is_some() || self.policy.is_some()
    }

    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let policy = arguments.take("--policy").map(|name| Policy::named(&name));
        Ok(Self {
            policy: policy.transpose().map_err(|why| format!("--policy {why}"))?,
            quota: setting(arguments)?,
        })
    }
}

/// The new quota among the arguments, if there is one.
fn setting(arguments: &mut Arguments) -> Result<Option<Quota>, String> {
    let Some(word) = arguments.operand() else {
        return Ok(None);
    };
    Ok(Some(match &word.to_ascii_lowercase()[..] {
        b"auto" => Quota::Automatic,
        b"off" => Quota::Unlimited,
        _ => match parse_size::parse_size(&word) {
            Ok(bytes @ MIN_QUOTA..) => Quota::Bytes(bytes),
            Ok(_) => return Err("SIZE is below 64KiB: add a unit, or say off".into()),
            Err(_) => return Err("the argument is not a size such as 2GiB, auto or off".into()),
        },
    }))
}

/// The usage and the quota of the store or of one database, in bytes.
#[derive(Clone, Debug)]
pub struct Usage {
    /// `None` for the whole store.
    database: Option<u8>,
    pub used: u64,
    pub quota: Option<u64>,
    /// Whether the database has no quota of its own, so that `quota` also covers others.
    is_shared: bool,
    pub automatic: Option<u64>,
    /// The usage of the whole store above which caches evict because memory is short.
    pub eviction_threshold: Option<u64>,
    pub policy: Policy,
    evicted: u64,
    /// Empty for one database.
    pub databases: Vec<DatabaseUsage>,
}

impl Usage {
    /// The usage at the node with the highest applied index; `None` without a store.
    pub fn of(report: &Report) -> Option<Self> {
        Self::of_status(report.most_applied()?)
    }

    fn of_status(status: &Status) -> Option<Self> {
        let limit = |name| status.gauge(name).filter(|bytes| *bytes > 0);
        Some(Self {
            database: None,
            used: status.gauge(gauge::USED_BYTES)?,
            quota: limit(gauge::QUOTA_BYTES),
            is_shared: false,
            automatic: limit(gauge::AUTOMATIC_QUOTA_BYTES),
            eviction_threshold: limit(gauge::EVICTION_THRESHOLD_BYTES),
            policy: Policy::from_gauge(status.gauge(Policy::GAUGE)),
            evicted: status.gauge(gauge::EVICTED_KEYS).unwrap_or(0),
            databases: status.databases(),
        })
    }

    fn of_database(report: &Report, number: u8) -> Option<Self> {
        let status = report.most_applied()?;
        let own = status.database(number);
        let limits = status.for_database(number);
        let limits = Self::of_status(&limits)?;
        // A node lists no database while all keys are in the first.
        let unlisted = if number == 0 && limits.databases.is_empty() { limits.used } else { 0 };
        Some(Self {
            database: Some(number),
            used: own.map_or(unlisted, |usage| usage.used),
            is_shared: own.is_none_or(|usage| usage.quota.is_none()),
            automatic: None,
            databases: Vec::new(),
            ..limits
        })
    }

    /// The policy that applies to one of the databases.
    pub fn policy_of(&self, database: &DatabaseUsage) -> Policy {
        database.policy.and_then(Policy::from_number).unwrap_or(self.policy)
    }
}

/// Changes the given settings of the cluster or of a database, and reads the usage.
pub fn run(clerk: &Clerk, args: Args, database: Option<u8>) -> Result<Usage, Failure> {
    match database {
        None => set_for_cluster(clerk, args)?,
        Some(_) if !args.changes_settings() => {}
        Some(number) => {
            let quota = args.quota;
            let policy = args.policy.map(Policy::number);
            clerk.administer(number, &DatabaseOp::SetQuota { quota, policy })?;
        }
    }

    let usage = read(clerk, database);
    if args.changes_settings() {
        usage.map_err(|failure| failure.after("the change was made, but the usage is unknown"))
    } else {
        usage
    }
}

fn read(clerk: &Clerk, database: Option<u8>) -> Result<Usage, Failure> {
    // The leader publishes its gauges before it answers a later request.
    clerk.transact(Transaction::default())?;
    let report = Report::ask(clerk)?;
    let usage =
        database.map_or_else(|| Usage::of(&report), |number| Usage::of_database(&report, number));
    usage.ok_or_else(|| Failure::unavailable("no node reports a quota: see kvcli status"))
}

/// Warns if a policy for the whole cluster lets a cache evict the keys of native and etcd clients.
pub fn eviction_warning(args: Args, usage: &Usage) -> Option<String> {
    let policy = args.policy?;
    let is_exempt = usage.databases.iter().any(|db| db.number == 0 && db.policy.is_some());
    let evicts_all = matches!(policy.rule(), Some((Scope::AllKeys, _)));
    (evicts_all && usage.database.is_none() && !is_exempt).then(|| {
        format!(
            "warning: without --db, {0} also evicts keys of database 0, which native and etcd \
             clients use. If only database N is a cache, run quota --policy noeviction, and then \
             quota --db N SIZE --policy {0}",
            policy.name()
        )
    })
}

fn set_for_cluster(clerk: &Clerk, args: Args) -> Result<(), Failure> {
    let set_policy = |policy: Policy| {
        let words = ["setmemory", "maxmemory-policy", policy.name()].map(Into::into);
        let replies = clerk.redis(vec![transaction(0, [words.into()])])?;
        replies.into_iter().try_for_each(|reply| reply.map(drop))
    };
    let set_quota = |quota| clerk.set_quota(quota).map(drop);

    let (Some(quota), Some(policy)) = (args.quota, args.policy) else {
        args.policy.map_or(Ok(()), set_policy)?;
        return Ok(args.quota.map_or(Ok(()), set_quota)?);
    };

    // A quota can be refused only if databases have their own. The policy must then stay unchanged.
    let usage = Usage::of(&Report::ask(clerk)?);
    let reserving =
        usage.filter(|usage| usage.databases.iter().any(|database| database.quota.is_some()));
    let former = reserving.map(|usage| usage.policy);
    if former == Some(Policy::default()) {
        set_quota(quota)?;
        return Ok(set_policy(policy).map_err(|error| error.after("the quota was set"))?);
    }

    // Set the policy first: a lowered quota would otherwise make the old policy evict keys.
    set_policy(policy)?;
    let Err(error) = set_quota(quota) else {
        return Ok(());
    };
    if let (Error::No { .. }, Some(former)) = (&error, former)
        && set_policy(former).is_ok()
    {
        return Err(error.into());
    }
    Err(error.after("the policy was set").into())
}

impl Forms for Usage {
    fn raw(&self) -> Vec<String> {
        let shown = |bytes: Option<u64>| bytes.map_or("none".into(), |bytes| bytes.to_string());
        let quota = shown(self.quota);
        let automatic = shown(self.automatic);
        let mut line = format!(
            "used={} quota={quota} automatic={automatic} policy={} evicted={}",
            self.used,
            self.policy.name(),
            self.evicted
        );

        if let Some(number) = self.database {
            line += &format!(" db={number} shared={}", self.is_shared);
        }

        for database in &self.databases {
            let db = database.number;
            let policy = self.policy_of(database).name();
            let quota = database.quota.map_or("shared".into(), |bytes| bytes.to_string());
            line += &format!(
                " db{db}_used={} db{db}_quota={quota} db{db}_policy={policy}",
                database.used
            );
        }
        if let Some(bytes) = self.eviction_threshold {
            line += &format!(" eviction_threshold={bytes}");
        }
        vec![line]
    }

    fn json(&self) -> Value {
        let mut all = json!({
            "used": self.used,
            "quota": self.quota,
            "automatic": self.automatic,
            "policy": self.policy.name(),
            "evicted": self.evicted,
        });
        if let Some(bytes) = self.eviction_threshold {
            all["eviction_threshold"] = bytes.into();
        }

        let to_json = |database: &DatabaseUsage| {
            json!({
                "db": database.number,
                "keys": database.keys,
                "used": database.used,
                "quota": database.quota,
                "policy": self.policy_of(database).name(),
                "evicted": database.policy.map(|_| database.evicted),
            })
        };

        if let Some(number) = self.database {
            all["db"] = number.into();
            all["shared"] = self.is_shared.into();
        } else if !self.databases.is_empty() {
            all["databases"] = self.databases.iter().map(to_json).collect();
        }
        all
    }

    fn table(&self) -> String {
        let used = size(self.used);
        let mut text = match self.quota.map(size) {
            Some(quota) if self.is_shared => format!("{used} used of a shared quota of {quota}"),
            Some(quota) => format!("{used} used of a quota of {quota}"),
            None => format!("{used} used, no quota"),
        };
        if let Some(number) = self.database {
            text = format!("database {number}: {text}");
        }
        match self.automatic {
            Some(_) if self.automatic == self.quota => text += " (automatic)",
            Some(bytes) => text += &format!("; the automatic quota would be {}", size(bytes)),
            None => {}
        }

        if self.policy != Policy::default() {
            text += &format!("; {} has evicted {} keys", self.policy.name(), self.evicted);
        }
        if let Some(size) = self.eviction_threshold.map(size) {
            text += &format!("\nmemory is short: caches evict while the store takes over {size}");
        }
        if self.databases.is_empty() {
            return text;
        }

        let mut table = new_table();
        table.set_header(["database", "keys", "used", "quota", "policy", "evicted"]);
        for database in &self.databases {
            table.add_row([
                database.number.to_string(),
                database.keys.to_string(),
                size(database.used),
                database.quota.map_or("shared".into(), size),
                self.policy_of(database).name().into(),
                database.policy.map_or("-".into(), |_| database.evicted.to_string()),
            ]);
        }
        format!("{text}\n{table}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::status::tests::status;
    use crate::raft::RoleName;

    /// The usage of a store in which these databases have keys, and perhaps their own policy.
    fn usage(databases: &[(u8, bool)]) -> Usage {
        let mut status = status(1, RoleName::Leader, 1);
        status.gauges.push((gauge::USED_BYTES.into(), 1));
        for (number, has_policy) in databases {
            status.gauges.push((format!("db{number}_used_bytes"), 1));
            status.gauges.extend(has_policy.then(|| (format!("db{number}_eviction_policy"), 0)));
        }
        Usage::of_status(&status).unwrap()
    }

    #[test]
    fn only_a_new_cluster_policy_that_evicts_any_key_of_database_0_gets_a_warning() {
        let policies = (0..).map_while(Policy::from_number).map(Some);
        for policy in policies.chain([None]) {
            let args = Args { quota: None, policy };
            let evicts_any = policy.is_some_and(|policy| policy.name().starts_with("allkeys"));
            for (usage, reaches_database_0) in [
                (usage(&[]), true),
                (usage(&[(0, false), (1, false)]), true),
                (usage(&[(0, false), (1, true)]), true),
                (usage(&[(0, true)]), false),
                (usage(&[(0, true), (1, false)]), false),
                (Usage { database: Some(1), ..usage(&[]) }, false),
            ] {
                let warns = eviction_warning(args, &usage).is_some();
                assert_eq!(warns, evicts_any && reaches_database_0, "{policy:?} with {usage:?}");
            }
        }
    }

    #[test]
    fn a_size_is_refused_only_below_64_kib() {
        use crate::cli::parse::invocation::Invocation;

        for (size, is_accepted) in [
            ("0", false),
            ("64KB", false),
            ("65535", false),
            ("65536", true),
            ("64KiB", true),
            ("65537", true),
        ] {
            let parsed = Invocation::parse_line(format!("quota {size}").as_bytes());
            assert_eq!(parsed.is_ok(), is_accepted, "{size}");
        }
    }
}
