//! Handles `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`. A client that caches values
//! uses these commands to be told when its keys change.

use std::sync::Arc;

use bytes::Bytes;

use super::pubsub::on_notifier;
use crate::kv::redis::request::{Job, Mode};
use crate::redis::client::listing::base_of;
use crate::redis::client::state::ClientState;
use crate::redis::outage::CANNOT_LISTEN;
use crate::redis::plan::Plan;
use crate::redis::pubsub::tracking::{Options, Redirect, Selection, Tracking, shrink_if_needed};
use crate::redis::router::Task;
use crate::redis::server::Server;
use crate::resp::number::integer_arg;
use crate::resp::{SYNTAX, Value};

const NOT_IN_TRANSACTION: &str = "ERR Command not allowed inside a transaction";

/// `CLIENT TRACKING ON|OFF [REDIRECT id] [BCAST] [PREFIX prefix]... [OPTIN] [OPTOUT] [NOLOOP]`
pub fn track(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let arguments = match Arguments::parse(client, &args[1..]) {
        Ok(arguments) => arguments,
        Err(error) => return error.into(),
    };

    match &args[0].to_ascii_uppercase()[..] {
        b"OFF" if client.tracking.is_none() => Value::OK.into(),
        b"ON" | b"OFF" if client.is_in_exec() => Value::error(NOT_IN_TRANSACTION).into(),
        b"ON" => match configure(client, arguments) {
            Ok(tracking) => register(client, tracking),
            Err(error) => Value::error(error).into(),
        },
        b"OFF" => {
            client.tracking = None;
            client.is_after_caching = false;
            on_notifier(client, |subscriptions, id| {
                subscriptions.trackers.remove(id);
                vec![Value::OK]
            })
        }
        _ => Value::error(SYNTAX).into(),
    }
}

fn configure(client: &ClientState, arguments: Arguments) -> Result<Arc<Tracking>, &'static str> {
    let (options, prefixes) = arguments.check()?;
    let server = &client.server;
    let is_broadcast = options.is_broadcast;
    let tracking = match &client.tracking {
        Some(tracking) => tracking.clone(),
        None => {
            let notifier = &server.notifier;
            let keys = &server.tracked_keys;
            let pool = &notifier.memory;
            Arc::new(Tracking::new(&client.info, notifier.clone(), pool, keys, is_broadcast)?)
        }
    };

    if let Some(target) = options.redirect.as_ref().and_then(|redirect| redirect.client.upgrade())
        && !(target.join_redirect() && client.info.join_redirect())
    {
        return Err("TRYAGAIN the client to redirect to is receiving a large reply");
    }

    tracking.configure(options, &prefixes)?;
    Ok(tracking)
}

/// Makes the notifier report changes to the client, then replies.
fn register(client: &mut ClientState, tracking: Arc<Tracking>) -> Plan {
    client.has_subscribed = true;
    client.is_after_caching = false;
    client.tracking = Some(tracking.clone());

    let server = client.server.clone();
    let info = client.info.clone();

    // The leader's revision comes first, so that even a lagging node reports only later changes.
    let principal = info.principal();
    let job = Job::of(Mode::Pipeline, []);
    Plan::handoff(move |responder| {
        let router = server.router.clone();
        router.run(Task::new(principal, job, move |result, _| {
            server.notifier.clone().submit(move |listeners, replies| {
                // If the client has disconnected, its cleanup job may have run already.
                if !server.is_connected(info.id) {
                    return;
                }
                if result.as_ref().is_err_and(|error| error.failure().is_some()) {
                    return responder.close(CANNOT_LISTEN);
                }

                // Tracking is on even after an error, so the client must get invalidations.
                let last_revision = server.router.last_revision();
                let after = result.as_ref().map_or(last_revision, |result| result.revision);
                listeners.subscriptions.trackers.add(info, tracking, after);
                responder.send(&[result.err().unwrap_or(Value::OK)], replies);
            });
        }));
    })
}

/// `CLIENT CACHING YES|NO`
pub fn caching(client: &mut ClientState, choice: &Bytes) -> Value {
    let Some(tracking) = &client.tracking else {
        return Value::error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled",
        );
    };

    let (choice, needed, mode) = match &choice.to_ascii_uppercase()[..] {
        b"YES" => ("YES", Selection::OptIn, "OPTIN"),
        b"NO" => ("NO", Selection::OptOut, "OPTOUT"),
        _ => return Value::error(SYNTAX),
    };
    if tracking.options().selection != needed {
        return Value::error(format!(
            "ERR CLIENT CACHING {choice} is only valid when tracking is enabled in {mode} mode."
        ));
    }

    client.is_after_caching = true;
    Value::OK
}

/// `CONFIG SET tracking-table-max-keys`
pub fn limit_keys(server: &Server, limit: i64) {
    server.tracked_keys.set_max_len(limit as usize);
    shrink_if_needed(&server.tracked_keys, &*server.notifier);
}

/// The tracking of each client of this node that has turned it on.
pub fn trackings(server: &Server) -> impl Iterator<Item = Arc<Tracking>> {
    server.clients().into_iter().filter_map(|client| client.attrs.lock().tracking.clone())
}

/// `CLIENT GETREDIR`
pub fn redirect(client: &ClientState) -> Value {
    let redirect = client.tracking.as_ref().map(|tracking| tracking.options().redirect);
    Value::Int(redirect.map_or(-1, |redirect| redirect.map_or(0, |target| target.id as i64)))
}

/// `CLIENT TRACKINGINFO`
pub fn info(client: &ClientState) -> Value {
    let tracking = client.tracking.as_ref();
    let options = tracking.map(|tracking| tracking.options()).unwrap_or_default();
    let is_opt_in = options.selection == Selection::OptIn;
    let is_opt_out = options.selection == Selection::OptOut;
    let is_broken = options.redirect.is_some_and(|redirect| redirect.is_broken);
    let flags = [
        ("off", tracking.is_none()),
        ("on", tracking.is_some()),
        ("bcast", options.is_broadcast),
        ("optin", is_opt_in),
        ("caching-yes", is_opt_in && client.is_after_caching),
        ("optout", is_opt_out),
        ("caching-no", is_opt_out && client.is_after_caching),
        ("noloop", options.is_noloop),
        ("broken_redirect", is_broken),
    ];

    let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
    let flags = flags.map(|(flag, _)| Value::text(flag));
    let prefixes = tracking.into_iter().flat_map(|tracking| tracking.prefixes());
    Value::map([
        ("flags", Value::Set(flags.collect())),
        ("redirect", redirect(client)),
        ("prefixes", Value::Array(prefixes.map(Value::Bulk).collect())),
    ])
}

/// What follows `ON` or `OFF`.
#[derive(Default)]
struct Arguments {
    options: Options,
    prefixes: Vec<Bytes>,
    has_both_selections: bool,
}

impl Arguments {
    fn parse(client: &ClientState, args: &[Bytes]) -> Result<Self, Value> {
        let mut parsed = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut value = || args.next().ok_or(Value::error(SYNTAX));
            match &arg.to_ascii_uppercase()[..] {
                b"BCAST" => parsed.options.is_broadcast = true,
                b"NOLOOP" => parsed.options.is_noloop = true,
                b"OPTIN" => parsed.select(Selection::OptIn),
                b"OPTOUT" => parsed.select(Selection::OptOut),
                b"PREFIX" => parsed.prefixes.push(value()?.clone()),
                b"REDIRECT" if parsed.options.redirect.is_some() => {
                    let error = "ERR A client can only redirect to a single other client";
                    return Err(Value::error(error));
                }
                b"REDIRECT" => parsed.options.redirect = Some(target(client, value()?)?),
                _ => return Err(Value::error(SYNTAX)),
            }
        }
        Ok(parsed)
    }

    fn select(&mut self, selection: Selection) {
        let earlier = std::mem::replace(&mut self.options.selection, selection);
        self.has_both_selections |= earlier != Selection::All && earlier != selection;
    }

    /// Returns the options of `ON`, and the prefixes to add.
    fn check(mut self) -> Result<(Options, Vec<Bytes>), &'static str> {
        let is_broadcast = self.options.is_broadcast;
        if !is_broadcast && !self.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled");
        }
        if is_broadcast && self.options.selection != Selection::All {
            return Err("ERR OPTIN and OPTOUT are not compatible with BCAST");
        }
        if self.has_both_selections {
            return Err("ERR You can't specify both OPTIN mode and OPTOUT mode");
        }

        if is_broadcast && self.prefixes.is_empty() {
            self.prefixes.push(Bytes::new());
        }
        Ok((self.options, self.prefixes))
    }
}

/// Looks up the argument of `REDIRECT`.
fn target(client: &ClientState, id: &Bytes) -> Result<Redirect, Value> {
    const MISSING: &str = "ERR The client ID you want redirect to does not exist";
    let id = integer_arg(id)? as u64;
    let Some(target) = client.server.client(id) else {
        let is_elsewhere = ![0, base_of(client.info.id)].contains(&base_of(id));
        let hint = " at this node: open both connections to the same node";
        let hint = if is_elsewhere { hint } else { "" };
        return Err(Value::error(format!("{MISSING}{hint}")));
    };

    // Invalidations reveal key names, and could disturb another user's client.
    if target.principal() != client.info.principal() {
        let error = "NOPERM invalidations can be redirected only to a client of the same user";
        return Err(Value::error(error));
    }

    Ok(Redirect { id, client: Arc::downgrade(&target), is_broken: false })
}
