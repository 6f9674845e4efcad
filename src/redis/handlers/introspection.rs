//! `COMMAND`, the `HELP` subcommands, `MODULE` and `LOLWUT`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;

use super::catalog::{self, Entry};
use super::connection::REDIS_VERSION;
use super::key_specs;
use super::limits::check_names;
use crate::kv::redis::table::{Keys, NONE, SCRIPT};
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::{subcommands, unsupported};
use crate::resp::glob::Pattern;
use crate::resp::{SYNTAX, Value, Version};

/// Each command's `COMMAND INFO` in RESP2 and RESP3. Cluster clients ask for all of them at every
/// connect, and building them each time would occupy the event loop for milliseconds.
static DESCRIPTIONS: LazyLock<BTreeMap<&'static str, [Bytes; 2]>> = LazyLock::new(|| {
    let encoded = |value: Value| {
        [Version::Two, Version::Three].map(|version| {
            let mut out = Vec::new();
            value.write(version, &mut out);
            Bytes::from(out)
        })
    };

    let all = catalog::entries();
    all.map(|entry| (entry.name(), encoded(described(entry)))).collect()
});

/// `COMMAND [subcommand ...]`
pub fn command(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let version = usize::from(client.version == Version::Three);
    let info = |entry: Entry| Value::Encoded(DESCRIPTIONS[entry.name()][version].clone());
    let all = || Value::Array(catalog::commands().map(info).collect());

    let Some(subcommand) = args.get(1) else {
        return all().into();
    };

    let names = &args[2..];
    let value = match (&subcommand.to_ascii_uppercase()[..], names) {
        (b"COUNT", []) => Value::count(catalog::commands().count()),
        (b"LIST", options) => list(options).unwrap_or_else(|error| error),
        (b"INFO" | b"DOCS", _) if let Err(error) = check_names(names.len(), "names") => error,
        (b"INFO", []) => all(),
        (b"INFO", names) => {
            let found = names.iter().map(|name| catalog::named(name));
            Value::Array(found.map(|entry| entry.map_or(Value::Null, info)).collect())
        }
        (b"DOCS", []) => documented(catalog::commands()),
        (b"DOCS", names) => {
            let found = names.iter().filter_map(|name| catalog::named(name));
            let found: BTreeMap<_, _> = found.map(|entry| (entry.name(), entry)).collect();
            documented(found.into_values())
        }
        (b"GETKEYS", [_, ..]) => keys(names, |key, _| key),
        (b"GETKEYSANDFLAGS", [_, ..]) => {
            keys(names, |key, flags| Value::Array(vec![key, key_specs::flags(flags)]))
        }
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}

/// The `HELP` subcommand of any command.
pub fn help(_: &mut ClientState, args: &[Bytes]) -> Plan {
    let entry = catalog::named(&args[0]);
    entry.map_or(Plan::UnknownSubcommand, |entry| subcommands::help(entry.spec).into())
}

/// `MODULE LIST`
pub fn module(_: &mut ClientState, args: &[Bytes]) -> Plan {
    match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"LIST", []) => Value::Array(Vec::new()).into(),
        (b"LIST" | b"HELP", _) => Plan::UnknownSubcommand,
        _ => unsupported::error(args).map_or(Plan::UnknownSubcommand, Plan::Reply),
    }
}

/// `LOLWUT`
pub fn lolwut(_: &mut ClientState, _: &[Bytes]) -> Plan {
    let own = env!("CARGO_PKG_VERSION");
    Value::Text(format!("raftkv {own}, as Redis ver. {REDIS_VERSION}\n")).into()
}

/// `COMMAND LIST [FILTERBY MODULE|ACLCAT|PATTERN value]`
fn list(options: &[Bytes]) -> Result<Value, Value> {
    let mut entries: Vec<Entry> = catalog::entries().collect();
    match options {
        [] => {}
        [by, filter, value] if by.eq_ignore_ascii_case(b"FILTERBY") => {
            match &filter.to_ascii_uppercase()[..] {
                b"MODULE" => entries.clear(),
                b"ACLCAT" => entries.retain(|entry| entry.is_in(value)),
                b"PATTERN" => {
                    let pattern = Pattern::new(&value.to_ascii_lowercase())?;
                    entries.retain(|entry| pattern.matches(entry.name().as_bytes()));
                }
                _ => return Err(Value::error(SYNTAX)),
            }
        }
        _ => return Err(Value::error(SYNTAX)),
    }

    let names = entries.iter().map(|entry| Value::text(entry.name()));
    Ok(Value::Array(names.collect()))
}

/// `COMMAND GETKEYS` and `GETKEYSANDFLAGS`. `shown` gets each key with its flags.
fn keys(args: &[Bytes], shown: fn(Value, &'static str) -> Value) -> Value {
    let Some(entry) = catalog::called(args) else {
        return Value::error("ERR Invalid command specified");
    };
    if !entry.has_keys() {
        return Value::error("ERR The command has no key arguments");
    }
    if !entry.accepts(args.len()) {
        return Value::error("ERR Invalid number of arguments specified for command");
    }

    let keys = key_specs::keys(entry.spec, args);
    // A destination alone means that the number of source keys is invalid.
    let min_keys = 1 + usize::from(matches!(entry.spec.keys, Keys::StoreCounted));
    if keys.len() < min_keys && !entry.spec.is(SCRIPT) {
        return Value::error("ERR Invalid arguments specified for command");
    }

    let keys = keys.into_iter();
    Value::Array(keys.map(|(key, flags)| shown(Value::Bulk(key.clone()), flags)).collect())
}

fn described(entry: Entry) -> Value {
    let (keys, specifications) = if entry.has_keys() {
        (entry.spec.keys, key_specs::specifications(entry.spec))
    } else {
        (NONE, Vec::new())
    };
    let [first, last, step] = key_specs::range(keys).map(Value::Int);
    let category = |name| Value::Simple(format!("@{name}").into());

    Value::Array(vec![
        Value::text(entry.name()),
        Value::Int(entry.arity()),
        Value::Set(entry.flags().map(|flag| Value::Simple(flag.into())).collect()),
        first,
        last,
        step,
        Value::Set(entry.categories().map(category).collect()),
        Value::Array(Vec::new()),
        Value::Array(specifications),
        Value::Array(entry.children().map(described).collect()),
    ])
}

/// `COMMAND DOCS`
fn documented(entries: impl Iterator<Item = Entry>) -> Value {
    Value::map(entries.map(|entry| (entry.name(), documentation(entry))))
}

fn documentation(entry: Entry) -> Value {
    let spec = entry.spec;
    let subcommand = entry.subcommand;
    let summary = subcommand.map_or(spec.summary, |subcommand| subcommand.summary);
    let syntax = subcommand.map_or(spec.syntax, |subcommand| subcommand.syntax);
    let details = match entry.children().next() {
        Some(_) => ("subcommands", documented(entry.children())),
        None => ("arguments", arguments(syntax)),
    };

    Value::map([
        ("summary", Value::text(summary)),
        ("since", Value::text("1.0.0")),
        ("group", Value::text(spec.group)),
        ("complexity", Value::text("")),
        details,
    ])
}

/// The argument descriptions from which `redis-cli` builds its hints.
fn arguments(args: &str) -> Value {
    let mut depth = 0;
    let is_separator = |letter| {
        match letter {
            '[' => depth += 1,
            ']' => depth -= 1,
            _ => {}
        }
        letter == ' ' && depth == 0
    };
    let args = args.split(is_separator).filter(|arg| !arg.is_empty());

    let described = args.map(|arg| {
        let inner = arg.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let flags = inner.map(|_| Value::Simple("optional".into()));
        Value::map([
            ("name", Value::text(inner.unwrap_or(arg))),
            ("type", Value::text("string")),
            ("flags", Value::Set(flags.into_iter().collect())),
        ])
    });
    Value::Array(described.collect())
}
