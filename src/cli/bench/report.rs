//! The report of a run: as text for a person, and as JSON for a program.

use std::fmt;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::measure::{Gap, Latencies, Measure};
use crate::cli::error::exit;
use crate::client::Stats;

/// The percentiles in the report, with their names.
const QUANTILES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];

/// The content of a report, before it is written as text or as JSON.
#[derive(Debug)]
pub struct Report {
    pub config: Value,
    /// The servers that the clients knew at the end.
    pub servers: Vec<String>,
    pub measure: Measure,
    /// The counters of the clients during the measurement.
    pub counts: Stats,
    /// The CPU time that kvcli took during the measurement.
    pub cpu: Duration,
    /// In open loop, how many requests were due and were never sent, because no client was free.
    pub not_begun: u64,
    /// Whether Ctrl-C ended the run early.
    pub interrupted: bool,
}

impl Report {
    pub fn code(&self) -> u8 {
        if self.interrupted {
            exit::INTERRUPTED
        } else if self.measure.successes() == 0 {
            exit::UNAVAILABLE
        } else {
            exit::DONE
        }
    }

    /// How much CPU time kvcli took for each request, in microseconds.
    fn cpu_us(&self) -> f64 {
        let requests = self.measure.successes() + self.measure.failures();
        self.cpu.as_secs_f64() * 1e6 / requests.max(1) as f64
    }

    /// The main figures in one line of `name=value` words, for scripts.
    pub fn line(&self) -> String {
        let measure = &self.measure;
        let all = measure.all();
        let percentiles = QUANTILES.map(|(name, quantile)| {
            format!("{name}_us={:.1}", us(all.value_at_quantile(quantile)))
        });

        format!(
            "throughput={:.0} requests={} failures={} seconds={:.3} {} max_us={:.1} \
             client_gap_ms={:.1} gap_ms={:.1} retries={} leader_changes={} not_begun={} \
             generator_us={:.2}\n",
            measure.throughput(),
            measure.successes(),
            measure.failures(),
            measure.length().as_secs_f64(),
            percentiles.join(" "),
            us(all.max()),
            ms(measure.client_gap),
            ms(measure.gap),
            self.counts.retries,
            self.counts.leader_changes,
            self.not_begun,
            self.cpu_us(),
        )
    }

    /// The whole report as JSON, for programs.
    pub fn json(&self) -> Value {
        let measure = &self.measure;
        let mut latency = Map::new();
        latency.insert("all".into(), latencies_json(&measure.all()));
        for (kind, latencies) in measure.by_kind() {
            latency.insert(kind.to_string(), latencies_json(latencies));
        }

        let mut errors = json!({});
        for (name, (count, first)) in &measure.errors {
            errors[name] = json!({"count": count, "first": first});
        }

        let moment_s = measure.moment.as_secs_f64();
        let series = measure.moments.iter().enumerate().map(|(place, moment)| {
            json!({
                "s": round(moment_s * place as f64, 3),
                "successes": moment.successes, "failures": moment.failures,
                "p50_us": moment.p50_us, "p99_us": moment.p99_us, "max_us": moment.max_us,
            })
        });

        json!({
            "config": self.config,
            "servers": self.servers,
            "seconds": measure.length().as_secs_f64(),
            "interrupted": self.interrupted,
            "requests": measure.successes(),
            "throughput": round(measure.throughput(), 1),
            "latency_us": latency,
            "failures": measure.failures(),
            "errors": errors,
            "not_begun": self.not_begun,
            "attempts": self.counts.attempts,
            "retries": self.counts.retries,
            "repeats_in_doubt": self.counts.repeats_in_doubt,
            "sessions_reopened": self.counts.sessions,
            "leader_changes": self.counts.leader_changes,
            "longest_gap_ms": {
                "client": gap_json(measure.client_gap),
                "all": gap_json(measure.gap),
            },
            "generator": {
                "processor_s": self.cpu.as_secs_f64(),
                "processor_us_per_request": round(self.cpu_us(), 3),
            },
            "series": {"moment_s": moment_s, "moments": Value::from_iter(series)},
        })
    }
}

/// The report for a person.
impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let measure = &self.measure;
        let early = if self.interrupted { ", ended early" } else { "" };
        let seconds = measure.length().as_secs_f64();
        writeln!(
            out,
            "{:.0} requests/s: {} in {seconds:.2} s{early}",
            measure.throughput(),
            measure.successes(),
        )?;
        writeln!(out)?;

        write!(out, "{:<10}{:>10}", "us", "count")?;
        for (name, _) in QUANTILES {
            write!(out, "{name:>10}")?;
        }
        writeln!(out, "{:>11}{:>10}", "max", "mean")?;

        for (kind, latencies) in measure.by_kind() {
            row(out, &kind.to_string(), latencies)?;
        }
        if measure.by_kind().count() > 1 {
            row(out, "all", &measure.all())?;
        }

        writeln!(out)?;
        for (name, (count, first)) in &measure.errors {
            writeln!(out, "errors, {name}: {count}, the first of them: {first}")?;
        }
        if self.not_begun > 0 {
            writeln!(
                out,
                "not begun: {} requests were due, but all clients waited for answers",
                self.not_begun
            )?;
        }

        let (client, all) = (ms(measure.client_gap), ms(measure.gap));
        writeln!(out, "longest gap: {client:.1} ms of one client, {all:.1} ms of all")?;
        let Stats { attempts, retries, repeats_in_doubt, sessions, leader_changes, .. } =
            self.counts;
        writeln!(
            out,
            "attempts {attempts}, retries {retries} ({repeats_in_doubt} of writes in doubt), \
             sessions reopened {sessions}, leader changes {leader_changes}"
        )?;
        writeln!(
            out,
            "the generator took {:.2} s of CPU time, {:.2} us for each request",
            self.cpu.as_secs_f64(),
            self.cpu_us()
        )
    }
}

fn us(ns: u64) -> f64 {
    ns as f64 / 1000.0
}

fn round(number: f64, digits: i32) -> f64 {
    let scale = 10f64.powi(digits);
    (number * scale).round() / scale
}

fn row(out: &mut fmt::Formatter<'_>, name: &str, latencies: &Latencies) -> fmt::Result {
    write!(out, "{name:<10}{:>10}", latencies.len())?;
    for (_, quantile) in QUANTILES {
        write!(out, "{:>10.1}", us(latencies.value_at_quantile(quantile)))?;
    }
    let max = us(latencies.max());
    let mean = latencies.mean() / 1000.0;
    writeln!(out, "{max:>11.1}{mean:>10.1}")
}

fn latencies_json(latencies: &Latencies) -> Value {
    let mut all = Map::new();
    all.insert("count".into(), latencies.len().into());
    for (name, quantile) in QUANTILES {
        all.insert(name.into(), us(latencies.value_at_quantile(quantile)).into());
    }
    all.insert("max".into(), us(latencies.max()).into());
    all.insert("mean".into(), round(latencies.mean() / 1000.0, 3).into());
    all.into()
}

fn ms(gap: Gap) -> f64 {
    gap.length.as_secs_f64() * 1000.0
}

fn gap_json(gap: Gap) -> Value {
    json!({"ms": round(ms(gap), 3), "since_s": round(gap.since.as_secs_f64(), 3)})
}
