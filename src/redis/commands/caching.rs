//! Client-side caching: `CLIENT TRACKING` and `CLIENT TRACKINGINFO`.

use std::sync::Arc;

use bytes::Bytes;

use super::pubsub::{Subscribing, order};
use crate::redis::client::state::Talk;
use crate::redis::errors::SYNTAX;
use crate::redis::exec::plan::Plan;
use crate::redis::pubsub::notifier::Subscriptions;
use crate::redis::pubsub::tracking::Copies;
use crate::redis::resp::value::{Value, Version};

/// `CLIENT TRACKING ON|OFF [BCAST] [PREFIX prefix]... [OPTIN] [OPTOUT] [NOLOOP]`
pub fn track(talk: &mut Talk, words: &[Bytes]) -> Plan {
    let is_on = match &words[0].to_ascii_uppercase()[..] {
        b"ON" => true,
        b"OFF" => false,
        _ => return Value::error(SYNTAX).into(),
    };
    let copies = options(&words[1..]).and_then(|prefixes| match &talk.copies {
        Some(copies) if is_on => copies.extend(prefixes).map(|()| copies.clone()),
        _ => Ok(Arc::new(Copies::new(prefixes))),
    });
    let copies = match copies {
        Ok(copies) => copies,
        Err(error) => return Value::error(error).into(),
    };
    talk.copies = None;
    if !is_on && !talk.has_subscribed {
        return Value::OK.into();
    }
    if !is_on || talk.version == Version::Two {
        // As in Redis, a RESP2 client gets OK but no invalidations.
        return order(talk, |subscriptions, id| {
            subscriptions.forget_copies(id);
            vec![Value::OK]
        });
    }
    talk.has_subscribed = true;
    talk.copies = Some(copies.clone());
    Subscribing::plan(
        talk,
        move |subscriptions: &mut Subscriptions, profile, after| {
            subscriptions.keep(profile.id, profile, copies, after);
            vec![Value::OK]
        },
    )
}

/// `CLIENT TRACKINGINFO`
pub fn info(talk: &Talk) -> Value {
    let (flags, redirect, prefixes): (&[&str], _, _) = match &talk.copies {
        None => (&["off"], -1, Vec::new()),
        Some(copies) => match copies.prefixes() {
            Some(prefixes) => (&["on", "bcast"], 0, prefixes),
            None => (&["on"], 0, Vec::new()),
        },
    };
    let prefixes = prefixes.into_iter().map(Value::Bulk);
    Value::map([
        (
            "flags",
            Value::Set(flags.iter().copied().map(Value::text).collect()),
        ),
        ("redirect", Value::Int(redirect)),
        ("prefixes", Value::Array(prefixes.collect())),
    ])
}

/// Returns the `BCAST` prefixes, or `None` to track the keys that the client reads.
fn options(mut words: &[Bytes]) -> Result<Option<Vec<Bytes>>, &'static str> {
    let (mut is_broadcast, mut prefixes, mut chosen) = (false, Vec::new(), Vec::new());
    while let Some((word, rest)) = words.split_first() {
        words = rest;
        match (&word.to_ascii_uppercase()[..], rest) {
            (b"BCAST", _) => is_broadcast = true,
            (b"PREFIX", [prefix, rest @ ..]) => {
                prefixes.push(prefix.clone());
                words = rest;
            }
            (b"OPTIN" | b"OPTOUT", _) => chosen.push(word.to_ascii_uppercase()),
            // Ignored: the client's own writes invalidate too.
            (b"NOLOOP", _) => {}
            (b"REDIRECT", _) => return Err("ERR REDIRECT is not supported: use RESP3"),
            _ => return Err(SYNTAX),
        }
    }
    chosen.dedup();
    match (is_broadcast, prefixes.is_empty(), chosen.len()) {
        (false, false, _) => Err("ERR PREFIX option requires BCAST mode to be enabled"),
        (true, _, 1..) => Err("ERR OPTIN and OPTOUT are not compatible with BCAST"),
        (_, _, 2..) => Err("ERR You can't specify both OPTIN mode and OPTOUT mode"),
        (true, true, _) => Ok(Some(vec![Bytes::new()])),
        (true, false, _) => Ok(Some(prefixes)),
        (false, ..) => Ok(None),
    }
}
