//! `LATENCY`. Its only event is `command`, measured from dispatch to reply.

use bytes::Bytes;
use hdrhistogram::Histogram;

use super::limits::check_names;
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::server::Server;
use crate::redis::spikes::{History, Spike};
use crate::redis::time::now_ms;
use crate::resp::{Value, shown};

const EVENT: &str = "command";

/// The length of the longest bar of `LATENCY GRAPH`.
const BAR: i64 = 40;

/// `LATENCY subcommand ...`
pub fn latency(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let server = &client.server;
    let history = server.records.spikes.history();
    let is_event = |name: &Bytes| name == EVENT;
    let value = match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"DOCTOR", []) => Value::Text(advice(server.records.spikes.threshold_ms(), &history)),
        (b"GRAPH", [event]) if is_event(event) && !history.spikes.is_empty() => graph(&history),
        (b"GRAPH", [event]) => {
            let event = shown(event).escape_ascii();
            Value::error(format!("ERR No samples available for event '{event}'"))
        }
        (b"HISTOGRAM", names) => histograms(server, names).unwrap_or_else(|error| error),
        (b"HISTORY", [event]) => {
            let spikes = history.spikes.iter().filter(|_| is_event(event));
            let pair =
                |spike: &Spike| Value::Array([spike.at_s, spike.took_ms].map(Value::Int).into());
            Value::Array(spikes.map(pair).collect())
        }
        (b"LATEST", []) => {
            let latest = history.spikes.back().map(|last| {
                let numbers = [last.at_s, last.took_ms, history.highest_ms].map(Value::Int);
                Value::Array([Value::text(EVENT)].into_iter().chain(numbers).collect())
            });
            Value::Array(latest.into_iter().collect())
        }
        (b"RESET", _) if let Err(error) = client.check_admin() => error,
        (b"RESET", events) => {
            let is_named = events.is_empty() || events.iter().any(is_event);
            Value::flag(is_named && server.records.spikes.clear())
        }
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}

fn advice(threshold_ms: i64, history: &History) -> String {
    let finding = match history.spikes.len() {
        0 if threshold_ms == 0 => {
            "The monitor is off. Turn it on with CONFIG SET latency-monitor-threshold MS.".into()
        }
        0 => format!("No request took {threshold_ms} ms or more."),
        count => format!("{count} latency spikes; the highest took {} ms.", history.highest_ms),
    };
    format!(
        "{finding}\nSLOWLOG GET shows slow requests, and kvcli status -v how long each stage of a \
         request takes on each node.\n"
    )
}

/// One bar for each spike, the oldest first.
fn graph(history: &History) -> Value {
    let times = || history.spikes.iter().map(|spike| spike.took_ms);
    let (high, low) = (times().max().unwrap_or(1), times().min().unwrap_or(1));
    let ever = history.highest_ms;
    let mut text = format!("{EVENT} - high {high} ms, low {low} ms (all time high {ever} ms)\n");

    for Spike { at_s, took_ms } in &history.spikes {
        let bar = "#".repeat((took_ms * BAR / high).max(1) as usize);
        text += &format!("{:>7} s ago {took_ms:>7} ms {bar}\n", now_ms() / 1000 - at_s);
    }
    Value::Text(text)
}

/// `LATENCY HISTOGRAM`. A command's name also selects its subcommands.
fn histograms(server: &Server, names: &[Bytes]) -> Result<Value, Value> {
    check_names(names.len(), "names")?;
    let is_named = |name: &str| names.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let mut found = server.records.stats.commands(|name, calls| {
        let command = name.split('|').next().unwrap_or(name);
        let is_wanted = names.is_empty() || is_named(name) || is_named(command);
        calls.latencies.as_deref().filter(|_| is_wanted).map(cumulative)
    });

    // The named commands come first, in the order of the arguments.
    let named = names.iter().filter_map(|name| {
        let name = str::from_utf8(shown(name)).ok()?.to_ascii_lowercase();
        found.remove_entry(&*name)
    });
    let named: Vec<_> = named.collect();
    Ok(Value::map(named.into_iter().chain(found)))
}

/// For each power of two that adds calls, how many calls took at most that many microseconds.
fn cumulative(latencies: &Histogram<u64>) -> Value {
    let mut buckets = Vec::new();
    let mut below = 0;
    let mut recorded = latencies.iter_recorded().peekable();
    while let Some(first) = recorded.peek() {
        let bound = first.value_iterated_to().next_power_of_two();
        while let Some(step) = recorded.next_if(|step| step.value_iterated_to() <= bound) {
            below += step.count_at_value();
        }
        buckets.push((Value::Int(bound as i64), Value::Int(below as i64)));
    }

    Value::map([
        ("calls", Value::Int(latencies.len() as i64)),
        ("histogram_usec", Value::Map(buckets)),
    ])
}
