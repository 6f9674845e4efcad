//! The commands about function libraries. The front end turns each subcommand of `FUNCTION` into
//! one of them.
//!
//! A library runs with the rights of whoever calls it, so only an administrator may change one. Its
//! code may hold secrets, so reading the code needs the right to read every key.

use super::prelude::*;
use super::scripting::unevaluated;
use crate::kv::lua::Registered;
use crate::kv::redis::state::libraries::{Libraries, Library};
use crate::resp::glob::Pattern;
use crate::resp::shown;
use crate::users::{Range, Right};

const NEW: Flags = INTERNAL | SINCE_V6;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("countlibraries", READ | NEW, NONE, stats, "FUNCTION STATS"),
    row("deletelibrary name", WRITE | SLOW | NEW, NONE, delete, "FUNCTION DELETE"),
    row("dumplibraries", READ | SLOW | NEW, NONE, dump, "FUNCTION DUMP"),
    row("fcall function numkeys [key ...] [arg ...]", SCRIPT | SINCE_V6, Keys::Counted(2),
        unevaluated, "Calls a function"),
    row("fcall_ro function numkeys [key ...] [arg ...]", SCRIPT | SINCE_V6, Keys::Counted(2),
        unevaluated, "Calls a function that only reads"),
    row("flushlibraries", WRITE | SLOW | NEW, NONE, flush, "FUNCTION FLUSH"),
    row("listlibraries [option ...]", READ | SLOW | NEW, NONE, list, "FUNCTION LIST"),
    row("loadlibrary code policy", SCRIPT | NEW, NONE, unevaluated, "FUNCTION LOAD"),
    row("putlibraries payload policy", GROW | SLOW | NEW, NONE, put, "FUNCTION RESTORE"),
];

/// The work and the memory of indexing one library or function.
const ENTRY_WORK: usize = 1000;
const ENTRY_BYTES: usize = 256;

fn put(cx: &mut Context, words: Words) -> Outcome {
    cx.allow_admin()?;

    let payload = words[1];
    let policy = shown(words[2]).to_ascii_lowercase();
    let mut all = match &policy[..] {
        b"flush" => Libraries::default(),
        b"append" | b"replace" => cx.keyspace.libraries.clone(),
        _ => {
            return Err(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
                    .into(),
            );
        }
    };

    // Hashing takes most of the time.
    budget::work(6 * payload.len());
    budget::allocate(payload.len());
    budget::check()?;
    let new = Libraries::from_dump(payload);
    let new = new.ok_or("ERR DUMP payload version or checksum are wrong")?;

    let entries = new.len() + new.function_count();
    let before = all.function_count();
    if policy == b"replace" {
        for library in new.iter() {
            all.remove(library.name.as_bytes());
        }
    }

    budget::work(ENTRY_WORK * (2 * entries + before - all.function_count()));
    budget::allocate(2 * ENTRY_BYTES * entries);
    budget::check()?;
    for library in new.iter() {
        all.add(library.clone())?;
    }

    cx.keyspace.libraries = all;
    cx.keyspace.activity.last_write = cx.at.index;
    Ok(Value::OK)
}

fn delete(cx: &mut Context, words: Words) -> Outcome {
    cx.allow_admin()?;
    let libraries = &mut cx.keyspace.libraries;
    let before = libraries.function_count();
    if !libraries.remove(words[1]) {
        return Err("ERR Library not found".into());
    }

    budget::work(ENTRY_WORK * (before - libraries.function_count()));
    cx.keyspace.activity.last_write = cx.at.index;
    Ok(Value::OK)
}

fn flush(cx: &mut Context, _: Words) -> Outcome {
    // Tools send this to clean up, with any login.
    if !cx.keyspace.libraries.is_empty() {
        cx.allow_admin()?;
    }
    cx.keyspace.libraries = Libraries::default();
    cx.keyspace.activity.last_write = cx.at.index;
    Ok(Value::OK)
}

fn allow_code(cx: &Context) -> Outcome<()> {
    if cx.keyspace.libraries.is_empty() {
        return Ok(());
    }
    // All databases share the libraries.
    cx.allow_in([None], Right::Read, Range::ALL)
}

fn dump(cx: &mut Context, _: Words) -> Outcome {
    allow_code(cx)?;
    let size = cx.keyspace.libraries.size();
    { cx.room }.take(size)?;
    budget::allocate(2 * size);
    budget::check()?;
    Ok(Value::Bulk(cx.keyspace.libraries.dump().into()))
}

fn stats(cx: &mut Context, _: Words) -> Outcome {
    let libraries = &cx.keyspace.libraries;
    let counts = Value::map([
        ("libraries_count", Value::count(libraries.len())),
        ("functions_count", Value::count(libraries.function_count())),
    ]);
    // A function runs on a copy of the state, so none is running in this one.
    Ok(Value::map([("running_script", Value::Null), ("engines", Value::map([("LUA", counts)]))]))
}

fn list(cx: &mut Context, words: Words) -> Outcome {
    let mut has_code = false;
    let mut pattern = None;
    let mut options = words[1..].iter();
    while let Some(option) = options.next() {
        if !has_code && option.eq_ignore_ascii_case(b"withcode") {
            has_code = true;
        } else if pattern.is_none() && option.eq_ignore_ascii_case(b"libraryname") {
            let text = options.next();
            let text = text.ok_or("ERR library name argument was not given")?;
            budget::work(50 * text.len());
            pattern = Some(Pattern::new(&text.to_ascii_lowercase())?);
        } else {
            let option = String::from_utf8_lossy(shown(option));
            return Err(format!("ERR Unknown argument {option}").into());
        }
    }

    if has_code {
        allow_code(cx)?;
    }

    let mut room = cx.room;
    let mut replies = Packer::default();
    for library in cx.keyspace.libraries.iter() {
        budget::work(100 + 20 * library.name.len());
        budget::check()?;
        let is_match =
            |pattern: &Pattern| pattern.matches(library.name.to_ascii_lowercase().as_bytes());
        if pattern.as_ref().is_none_or(is_match) {
            let reply = describe(library, has_code, room)?;
            room.push(&mut replies, reply)?;
        }
    }
    Ok(replies.finish(Shape::Array))
}

fn describe(library: &Library, has_code: bool, room: Room) -> Outcome {
    let function = |registered: &Registered| {
        let flags = registered.flags.names().map(|name| Value::Simple(name.into()));
        let description = registered.description.as_deref();
        Value::map([
            ("name", Value::text(&registered.name)),
            ("description", description.map_or(Value::Null, Value::copied)),
            ("flags", Value::Set(flags.collect())),
        ])
    };

    let functions = room.array(library.functions.iter().map(function))?;
    let fields = [
        ("library_name", Value::text(&library.name)),
        ("engine", Value::text("LUA")),
        ("functions", functions),
    ];
    let code = has_code.then(|| ("library_code", Value::Bulk(library.code.clone())));
    Ok(Value::map(fields.into_iter().chain(code)))
}
