//! Logging to standard error.

use std::io::{self, Write};
use std::thread;

use env_logger::{Builder, Env};
use log::Record;
use serde_json::json;

use super::throttle::Throttled;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines
    Text,
    /// One JSON object per line
    Json,
}

/// Installs the logger. `RUST_LOG` sets the filter; the default is `info`.
pub fn init(format: LogFormat, node: u64) {
    let mut builder = Builder::from_env(Env::default().default_filter_or("info"));
    match format {
        LogFormat::Text => builder.format_timestamp_millis(),
        LogFormat::Json => builder.format(move |out, record| {
            let time = out.timestamp_millis().to_string();
            write_object(out, &time, node, record)
        }),
    };
    let logger = builder.build();
    log::set_max_level(logger.filter());
    let (logger, woken) = Throttled::new(logger);
    let logger: &'static Throttled = Box::leak(Box::new(logger));
    log::set_logger(logger).expect("the program sets one logger, here");
    let report = move || logger.report(&woken);
    if let Err(error) = thread::Builder::new().name("log".into()).spawn(report) {
        log::warn!("cannot start the thread that reports suppressed warnings: {error}");
    }
}

fn write_object(out: &mut dyn Write, time: &str, node: u64, record: &Record) -> io::Result<()> {
    let object = json!({
        "time": time,
        "level": record.level().as_str().to_lowercase(),
        "node": node,
        "target": record.target(),
        "message": record.args().to_string(),
    });
    writeln!(out, "{object}")
}
