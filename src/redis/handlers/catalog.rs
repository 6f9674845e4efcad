//! The commands and subcommands with their flags and ACL categories, for `COMMAND` and `ACL`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;

use super::key_specs;
use super::table::all_commands;
use crate::kv::redis::table::{
    ADMIN, BLOCK, GROW, Keys, NO_MULTI, READ, SCRIPT, SLOW, Spec, WRITE,
};
use crate::redis::subcommands::{self, Subcommand};

#[rustfmt::skip]
pub const CATEGORIES: [&str; 21] = [
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap",
    "hyperloglog", "geo", "stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous",
    "connection", "transaction", "scripting",
];

/// The commands that Redis calls dangerous although they need no administrator.
const DANGEROUS: [&str; 9] =
    ["flushall", "flushdb", "info", "keys", "restore", "role", "sort", "sort_ro", "swapdb"];

/// A command or a subcommand.
#[derive(Clone, Copy)]
pub struct Entry {
    pub spec: &'static Spec,
    pub subcommand: Option<&'static Subcommand>,
}

static ENTRIES: LazyLock<BTreeMap<&'static str, Entry>> = LazyLock::new(|| {
    let commands = all_commands().map(|command| Entry { spec: command.spec, subcommand: None });
    let all = commands.flat_map(|entry| entry.children().chain([entry]));
    all.map(|entry| (entry.name(), entry)).collect()
});

/// All commands and subcommands, sorted by name.
pub fn entries() -> impl Iterator<Item = Entry> {
    ENTRIES.values().copied()
}

/// The commands without their subcommands.
pub fn commands() -> impl Iterator<Item = Entry> {
    entries().filter(|entry| entry.subcommand.is_none())
}

/// Looks up a name such as `get` or `config|get`, ignoring case.
pub fn named(name: &[u8]) -> Option<Entry> {
    const LONGEST: usize = 64;
    let name = str::from_utf8(name).ok().filter(|name| name.len() <= LONGEST)?;
    ENTRIES.get(&*name.to_ascii_lowercase()).copied()
}

/// The command or subcommand that a call names.
pub fn called(args: &[Bytes]) -> Option<Entry> {
    let Entry { spec, .. } = named(args.first()?).filter(|entry| entry.subcommand.is_none())?;
    Some(Entry { spec, subcommand: subcommands::find(spec, args) })
}

impl Entry {
    pub fn name(self) -> &'static str {
        self.subcommand.map_or(self.spec.name, |subcommand| subcommand.name)
    }

    pub fn arity(self) -> i64 {
        self.subcommand.map_or(self.spec.arity, Subcommand::arity)
    }

    /// Whether a call may have this many words.
    pub fn accepts(self, words: usize) -> bool {
        let (arity, words) = (self.arity(), words as i64);
        words == arity || arity < 0 && words >= -arity
    }

    /// The subcommands.
    pub fn children(self) -> impl Iterator<Item = Self> {
        let spec = self.spec;
        let is_command = self.subcommand.is_none();
        let all = subcommands::of(spec).iter().filter(move |_| is_command);
        all.map(move |subcommand| Self { spec, subcommand: Some(subcommand) })
    }

    pub fn has_keys(self) -> bool {
        let has_key = |subcommand: &Subcommand| subcommand.syntax.starts_with("key");
        !matches!(self.spec.keys, Keys::Range(0, ..)) && self.subcommand.is_none_or(has_key)
    }

    pub fn is_admin(self) -> bool {
        let is_simple = subcommands::of(self.spec).is_empty();
        self.subcommand.map_or(is_simple && self.spec.is(ADMIN), |subcommand| subcommand.is_admin)
    }

    /// Whether it reads or writes keys, given `READ` or `WRITE`.
    fn accesses(self, flag: u16) -> bool {
        let has_data = !matches!(self.spec.group, "pubsub" | "scripting");
        has_data && self.spec.is(flag) && (self.subcommand.is_none() || self.has_keys())
    }

    fn is_fast(self) -> bool {
        let spec = self.spec;
        !spec.is(SLOW) && !spec.is(ADMIN) && !spec.is(SCRIPT) && subcommands::of(spec).is_empty()
    }

    /// The flags of `COMMAND INFO`.
    pub fn flags(self) -> impl Iterator<Item = &'static str> {
        let spec = self.spec;
        let is_local = !spec.is(READ) && !spec.is(WRITE);
        chosen([
            ("write", self.accesses(WRITE)),
            ("readonly", self.accesses(READ) || spec.name.ends_with("_ro")),
            ("denyoom", self.accesses(GROW)),
            ("admin", self.is_admin()),
            ("pubsub", spec.group == "pubsub"),
            ("noscript", is_local || spec.is(SCRIPT)),
            ("blocking", spec.is(BLOCK)),
            ("loading", is_local),
            ("stale", is_local),
            ("fast", self.is_fast()),
            ("no_auth", matches!(spec.name, "auth" | "hello" | "quit" | "reset")),
            ("no_mandatory_keys", spec.is(SCRIPT)),
            ("no_multi", spec.is(NO_MULTI)),
            ("movablekeys", key_specs::are_movable(spec)),
        ])
    }

    /// The [`CATEGORIES`] that the command belongs to.
    pub fn categories(self) -> impl Iterator<Item = &'static str> {
        let spec = self.spec;
        let group = match spec.group {
            _ if spec.name == "command" => "connection",
            "generic" => "keyspace",
            "sorted-set" => "sortedset",
            "transactions" => "transaction",
            group => group,
        };

        CATEGORIES.into_iter().filter(move |category| match *category {
            "read" => self.accesses(READ),
            "write" => self.accesses(WRITE),
            "admin" => self.is_admin(),
            "fast" => self.is_fast(),
            "slow" => !self.is_fast(),
            "blocking" => spec.is(BLOCK),
            "dangerous" => self.is_admin() || DANGEROUS.contains(&spec.name),
            category => category == group,
        })
    }

    pub fn is_in(self, category: &[u8]) -> bool {
        self.categories().any(|own| category.eq_ignore_ascii_case(own.as_bytes()))
    }
}

fn chosen<const N: usize>(all: [(&'static str, bool); N]) -> impl Iterator<Item = &'static str> {
    all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name))
}
