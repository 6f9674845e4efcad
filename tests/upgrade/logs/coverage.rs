//! Shows from the recorded bytes that the logs contain the situations that they are meant to pin.

use std::collections::BTreeSet;
use std::fmt::Debug;

use raftkv::kv::{CommandOf, Kv, MAX_DELETED, Maintenance, OpOf, Reply};
use raftkv::machine::StateMachine;
use raftkv::testkit::budget::MAX_WORK;
use raftkv::testkit::{RedisRequest, etcd};
use raftkv::users::Principal;
use raftkv::wire::codec;

use super::{
    Effects, Input, Log, Step, VERSION_5, VERSION_6, VERSION_7, VERSION_8, VERSION_9, VERSION_10,
    VERSION_11, contains, exceeds_budget,
};

#[rustfmt::skip]
const SINCE_5: &[&str] = &[
    "snapshot", "native query", "Redis query", "watch Changes", "watch Denied",
    "OpenSession", "KeepAlive", "CloseSession", "Raise", "Begin",
    "Fork", "Checkpoint", "Quota", "MemoryLimit",
    "op Get", "op Put", "op Append", "op Delete", "op Cas", "op Transact",
    "step Get", "step Range", "step Put", "step Append", "step Add", "step Delete",
    "step DeleteRange", "step Expire", "step Grant", "step Renew", "step Revoke", "step Overwrite",
    "step AddDecimal", "step Copy", "step Rename", "native rollback",
    "user Add", "user Password", "user Grant", "user Revoke", "user Remove", "audit record",
    "reply NoSession", "reply AnswerDropped", "reply TooManyInFlight", "reply Denied",
    "native retry", "Redis retry", "expiry", "expiry of 1,024 keys",
    "Redis pipeline", "Redis blocking", "Redis woken", "Redis transaction", "Redis aborted",
    "changed watched key", "script effects", "database 1", "database 15", "Redis: NOPERM",
    "native: quota exceeded", "Redis: OOM", "Redis transaction rolled back at the quota",
    "Redis: the work exceeds", "Redis edge of the budget",
];

#[rustfmt::skip]
const SINCE_6: &[&str] = &[
    "Clock", "HistorySize", "etcd query", "etcd retry", "field expiry",
    "etcd Range", "etcd Put", "etcd Delete", "etcd Txn", "etcd Done", "etcd Granted",
    "etcd Renewed", "etcd TimeToLive", "etcd Leases", "etcd Compacted", "etcd FutureRevision",
    "etcd EmptyKey", "etcd KeyNotFound", "etcd DuplicateKey", "etcd LeaseNotFound",
    "etcd LeaseExists", "etcd LeaseTtlTooLarge", "etcd TooManyOps", "etcd TooLarge", "etcd NoSpace",
    "etcd NoLogin", "etcd UnknownUser", "etcd PermissionDenied", "etcd ReadLocally",
    "Redis: the memory exceeds", "native edge of the budget", "etcd edge of the budget",
    "Redis upload part", "upload Value", "upload Refused",
    "native eviction", "Redis eviction", "etcd eviction", "read sample",
    "allkeys-lru", "allkeys-lfu", "allkeys-random",
    "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl",
];

/// The numbers are those of the variants of `RoleChange`.
#[rustfmt::skip]
const SINCE_7: &[&str] = &[
    "ShortFork", "ReleaseHistory", "Restore", "administration query", "administration Denied",
    "administration Refused", "database grant", "database quota", "token key", "import",
    "role change 0", "role change 1", "role change 2", "role change 3", "role change 4",
    "role change 5", "role change 6", "role change 7", "role change 8", "role change 9",
    "role change 10",
];

const SINCE_8: &[&str] = &["EvictionThreshold", "native command of version 8"];

const SINCE_10: &[&str] = &["EndOutage", "IgnoreOutage", "etcd Erasing", "large flush"];

#[rustfmt::skip]
const SINCE_11: &[&str] = &[
    "ClockBounds", "user limit", "script without a grant", "pending entries of some streams",
];

const MODES: [&str; 7] =
    ["pipeline", "blocking", "transaction", "aborted", "woken", "upload part", "upload"];

fn variant(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

fn without_principal(request: &[u8]) -> &[u8] {
    Principal::read(request).unwrap().1
}

fn protocol(request: &[u8]) -> &'static str {
    match without_principal(request)[0] {
        245 => "administration",
        246 => "etcd",
        247 => "read sample",
        244 | 248 => "Redis",
        249 => "maintenance",
        _ => "native",
    }
}

/// The jobs of a Redis command, which follow its numbers, flags, clock and seed.
fn jobs(command: &[u8]) -> &[u8] {
    fn skip_numbers(bytes: &[u8], count: usize) -> &[u8] {
        bytes.splitn(count + 1, |byte| *byte < 0x80).last().unwrap()
    }
    let command = match without_principal(command) {
        // An evaluated command begins with the time of its evaluation.
        [244, rest @ ..] => skip_numbers(rest, 1),
        other => other,
    };
    let body = skip_numbers(&command[1..], 3);
    skip_numbers(&body[1..], 2)
}

/// An entry, with the one before it.
struct Applied<'a> {
    command: &'a [u8],
    /// The command before the leader evaluated it.
    original: &'a [u8],
    step: &'a Step,
    previous: &'a Step,
    reply: Reply,
}

impl Applied<'_> {
    fn before(&self) -> &Effects {
        self.previous.effects.as_ref().unwrap()
    }

    fn after(&self) -> &Effects {
        self.step.effects.as_ref().unwrap()
    }

    fn has_changed_keys(&self) -> bool {
        self.before().used_bytes != self.after().used_bytes || !self.after().notices.is_empty()
    }
}

#[derive(Default)]
struct Situations {
    found: BTreeSet<String>,
    eviction_policy: String,
    /// What the quota counts for a short string, besides its name and value.
    bytes_per_key: u64,
}

impl Situations {
    fn add(&mut self, name: impl Into<String>) {
        self.found.insert(name.into());
    }

    fn add_if(&mut self, holds: bool, name: impl Into<String>) {
        if holds {
            self.add(name);
        }
    }

    fn read_log(&mut self, log: &Log) {
        let mut previous = &log.steps[0];
        let mut evaluated = None;
        for step in &log.steps[1..] {
            let reply = || Reply::decode(&step.output).unwrap();
            match &step.input {
                Input::Entry(entry) => {
                    let command = &entry.command;
                    let original = evaluated.take().unwrap_or(command);
                    self.read_entry(&Applied { command, original, step, previous, reply: reply() });
                    previous = step;
                }
                Input::Evaluation(entry) => evaluated = Some(&entry.command),
                Input::Query { query, .. } => {
                    self.add(format!("{} query", protocol(query)));
                    if protocol(query) == "etcd" {
                        self.read_etcd(&reply());
                    }
                }
                Input::Watch(_) => self.add(format!("watch {}", variant(&reply()))),
                Input::Snapshot => self.add("snapshot"),
                Input::MaxWork(work) => self.add(format!("work {work}")),
            }
        }
    }

    fn read_entry(&mut self, it: &Applied) {
        let protocol = protocol(it.command);
        self.add(format!("{protocol} command of version {}", it.after().required_version));
        match protocol {
            "native" => self.read_native(it),
            "Redis" => self.read_redis(it),
            "etcd" => self.read_etcd(&it.reply),
            "administration" => self.read_administration(it),
            "maintenance" => {
                let command = codec::decode::<Maintenance>(&without_principal(it.command)[1..]);
                self.add(variant(&command.unwrap()));
            }
            other => self.add(other),
        }
        if !it.has_changed_keys() {
            for error in
                ["NOPERM", "OOM", "quota exceeded", "the work exceeds", "the memory exceeds"]
            {
                self.add_if(contains(&it.step.output, error), format!("{protocol}: {error}"));
            }
            let is_repeated =
                matches!(&it.previous.input, Input::Entry(entry) if entry.command == it.command);
            let is_retry = is_repeated && it.previous.output == it.step.output;
            self.add_if(is_retry && !it.before().notices.is_empty(), format!("{protocol} retry"));
        } else if exceeds_budget(&it.previous.output) && it.before().notices.is_empty() {
            self.add(format!("{protocol} edge of the budget"));
        }
        if it.after().evicted_keys > it.before().evicted_keys {
            self.add(format!("{protocol} eviction"));
            self.add(self.eviction_policy.clone());
        }
        self.add_if(!it.after().audit_records.is_empty(), "audit record");
        self.add_if(contains(&it.after().notices, "hexpired"), "field expiry");
    }

    fn read_native(&mut self, it: &Applied) {
        self.add(format!("reply {}", variant(&it.reply)));
        let op = match CommandOf::decode(without_principal(it.command)).unwrap() {
            CommandOf::Execute { op, .. } => op,
            CommandOf::Expire => {
                let freed = it.before().used_bytes.saturating_sub(it.after().used_bytes);
                self.add_if(freed > 0 && it.after().evicted_keys == 0, "expiry");
                return self.add_if(freed > 1024 * self.bytes_per_key, "expiry of 1,024 keys");
            }
            other => return self.add(variant(&other)),
        };
        self.add(format!("op {}", variant(&op)));
        match (op, &it.reply) {
            (OpOf::Transact(transaction), Reply::Transacted(done)) if done.held => {
                for (step, outcome) in transaction.then.iter().zip(&done.outcomes) {
                    self.add_if(variant(outcome) != "Failed", format!("step {}", variant(step)));
                }
            }
            (OpOf::Transact(transaction), Reply::Failed { step: 2.., .. }) => {
                let has_written = transaction.conditions.is_empty()
                    && transaction.then.first().is_some_and(|step| variant(step) == "Put");
                self.add_if(has_written && !it.has_changed_keys(), "native rollback");
            }
            (OpOf::ChangeUsers(change), Reply::Done) => {
                self.add(format!("user {}", variant(&change)))
            }
            _ => {}
        }
    }

    fn read_redis(&mut self, it: &Applied) {
        let reply = RedisRequest::reply(&it.reply).unwrap_or(b"-".into());
        let logged = jobs(it.command);
        if let Some(mode) = logged.first() {
            self.add(format!("Redis {}", MODES[usize::from(*mode)]));
        }
        let freed = it.before().used_bytes.saturating_sub(it.after().used_bytes);
        self.add_if(
            contains(logged, "FLUSH") && freed > MAX_DELETED as u64 * self.bytes_per_key,
            "large flush",
        );
        let is_script = contains(it.original, "EVAL");
        self.add_if(is_script && contains(&reply, "no grants"), "script without a grant");
        self.add_if(
            contains(logged, "XREADGROUP") && reply.len() > 8 << 20 && !contains(&reply, "s19"),
            "pending entries of some streams",
        );
        match logged {
            [0, 1, 255, ..] => self.add_if(it.has_changed_keys(), "script effects"),
            [0, 1..128, database, ..] => {
                self.add_if(it.has_changed_keys(), format!("database {database}"))
            }
            [2, 0, ..] if reply.starts_with(b"-OOM") && !it.has_changed_keys() => {
                self.add("Redis transaction rolled back at the quota");
            }
            [2, 1, ..] => self.add_if(reply == b"*-1\r\n", "changed watched key"),
            [6, ..] => self.add(format!("upload {}", variant(&it.reply))),
            _ => {}
        }
        if let [0, 1, 0..16, 1..128, len, words @ ..] = jobs(it.original)
            && reply[0] != b'-'
        {
            let name = String::from_utf8_lossy(&words[..usize::from(*len)]).to_lowercase();
            if name == "setmemory" {
                let value = words.rsplit(u8::is_ascii_control).next().unwrap();
                self.eviction_policy = String::from_utf8_lossy(value).into();
            }
            self.add(name);
        }
    }

    fn read_administration(&mut self, it: &Applied) {
        if !matches!(it.reply, Reply::Done | Reply::Transacted(_)) {
            return self.add(format!("administration {}", variant(&it.reply)));
        }
        let command = without_principal(it.command);
        let mut body = &command[2..];
        // Skips the session and the two sequence numbers.
        for _ in 0..3 {
            let len = body[0].checked_sub(251).map_or(0, |it| 2_usize << it);
            body = &body[1 + len..];
        }
        match (command[1], body) {
            (0, [_, 0, ..]) => self.add("database grant"),
            (0, _) => self.add("database quota"),
            (1, _) => self.add("token key"),
            (2, _) => self.add(format!("role change {}", body[0])),
            (4, _) => self.add("user limit"),
            _ => self.add_if(it.has_changed_keys(), "import"),
        }
    }

    fn read_etcd(&mut self, reply: &Reply) {
        match etcd::decode(reply) {
            Some(Ok(response)) => self.add(format!("etcd {}", variant(&response.outcome))),
            Some(Err(refusal)) => self.add(format!("etcd {}", variant(&refusal))),
            None => {}
        }
    }
}

/// Besides the situations, every Redis command of the cluster version must have succeeded.
fn assert_contains(logs: &[Log], version: u32, situations: &[&str]) {
    let mut seen =
        Situations { bytes_per_key: if version < 7 { 96 } else { 48 }, ..Situations::default() };
    logs.iter().for_each(|log| seen.read_log(log));
    let commands = RedisRequest::names().into_iter().filter(|name| {
        let shortest = (1..20).find_map(|words| RedisRequest::new(0, &vec![name; words]));
        Kv::level_of(&shortest.expect(name).command(1, 1)) <= version
    });
    let mut missing: Vec<_> = commands.collect();
    missing.extend(situations);
    missing.retain(|name| !seen.found.contains(*name));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn logs_of_cluster_version_5_contain_every_command_and_situation() {
    assert_contains(&VERSION_5, 5, SINCE_5);
}

#[test]
fn logs_of_cluster_version_6_contain_every_command_and_situation() {
    // The logs lower the limit on work, and then restore the value of the release.
    let limit = format!("work {MAX_WORK}");
    assert_contains(&VERSION_6, 6, &[SINCE_5, SINCE_6, &[&limit]].concat());
}

#[test]
fn logs_of_cluster_version_7_contain_every_command_and_situation() {
    let limit = format!("work {MAX_WORK}");
    assert_contains(&VERSION_7, 7, &[SINCE_5, SINCE_6, SINCE_7, &[&limit]].concat());
}

#[test]
fn logs_of_cluster_version_8_contain_every_command_and_situation() {
    let limit = format!("work {MAX_WORK}");
    assert_contains(&VERSION_8, 8, &[SINCE_5, SINCE_6, SINCE_7, SINCE_8, &[&limit]].concat());
}

#[test]
fn logs_of_cluster_version_9_contain_every_command_and_situation() {
    let limit = format!("work {MAX_WORK}");
    assert_contains(&VERSION_9, 9, &[SINCE_5, SINCE_6, SINCE_7, SINCE_8, &[&limit]].concat());
}

#[test]
fn logs_of_cluster_version_10_contain_every_command_and_situation() {
    let limit = format!("work {MAX_WORK}");
    assert_contains(
        &VERSION_10,
        10,
        &[SINCE_5, SINCE_6, SINCE_7, SINCE_8, SINCE_10, &[&limit]].concat(),
    );
}

#[test]
fn logs_of_cluster_version_11_contain_every_command_and_situation() {
    let limit = format!("work {MAX_WORK}");
    assert_contains(
        &VERSION_11,
        11,
        &[SINCE_5, SINCE_6, SINCE_7, SINCE_8, SINCE_10, SINCE_11, &[&limit]].concat(),
    );
}
