//! The `upkeep` thread: samples rates and memory, disconnects idle clients, and completes `SAVE`
//! and `WAIT`.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::server::Server;
use super::upkeep::Traffic;
use crate::wire::replica::gauge::USED_BYTES;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// How often a requested snapshot is checked.
const SAVE_INTERVAL: Duration = Duration::from_millis(10);
/// How often the followers are checked for a `WAIT`.
const WAIT_INTERVAL: Duration = Duration::from_millis(1);

/// The body of the thread.
pub fn run(server: &Server) {
    let status = || server.context.api.status();
    let mut sampled_at = Instant::now();
    let mut totals = Traffic::default();
    let mut busy = HashMap::new();
    loop {
        let left = SAMPLE_INTERVAL.saturating_sub(sampled_at.elapsed());
        let pause = if server.saves.is_pending() { SAVE_INTERVAL } else { left };
        if !server.upkeep.wait(if server.waits.is_empty() { pause } else { WAIT_INTERVAL }) {
            return;
        }
        server.waits.poll(|| server.context.api.follower_indexes());
        server.saves.poll(status);

        let elapsed = sampled_at.elapsed();
        if elapsed >= SAMPLE_INTERVAL {
            sampled_at = Instant::now();
            server.records.settle();
            totals = sample(server, totals, elapsed);
            server.upkeep.peak_memory(status().gauge(USED_BYTES).unwrap_or(0));
            busy = close_idle(server, &busy);
        }
    }
}

/// Updates the rates, and returns the new totals.
fn sample(server: &Server, before: Traffic, elapsed: Duration) -> Traffic {
    let stats = &server.records.stats;
    let now = Traffic {
        commands: stats.executed() as f64,
        input_bytes: stats.input_bytes.get() as f64,
        output_bytes: stats.output_bytes.load(Relaxed) as f64,
    };

    // `CONFIG RESETSTAT` lowers the totals.
    let rate = |now: f64, before: f64| (now - before).max(0.0) / elapsed.as_secs_f64();
    *server.upkeep.rates.lock() = Traffic {
        commands: rate(now.commands, before.commands),
        input_bytes: rate(now.input_bytes, before.input_bytes),
        output_bytes: rate(now.output_bytes, before.output_bytes),
    };
    now
}

/// Disconnects the clients that exceed `timeout`. `busy` and the result have the time at which each
/// client was last seen waiting for the node, so that a long `BLPOP` does not count as idle time.
fn close_idle(server: &Server, busy: &HashMap<u64, Instant>) -> HashMap<u64, Instant> {
    let timeout = Duration::from_secs(server.upkeep.timeout_s.load(Relaxed) as u64);
    let now = Instant::now();
    let mut last_active = HashMap::new();
    if timeout.is_zero() {
        return last_active;
    }

    for client in server.clients() {
        let attrs = client.attrs.lock();
        let last_command = attrs.last.map_or(client.since, |last| last.at);
        let is_listening = attrs.is_monitor || client.has_subscribed();
        drop(attrs);

        let active_at = if is_listening || client.conn.is_held() || client.conn.queued() > 0 {
            now + SAMPLE_INTERVAL
        } else {
            busy.get(&client.id).map_or(last_command, |at| last_command.max(*at))
        };

        if now.saturating_duration_since(active_at) > timeout {
            client.conn.cut("it was idle for longer than CONFIG SET timeout allows");
        }
        last_active.insert(client.id, active_at);
    }
    last_active
}
