//! Logging to standard error.

use std::io::{self, IsTerminal, Write};
use std::{env, thread};

use env_logger::{Builder, Env, Target, WriteStyle};
use log::Record;
use serde_json::json;

use super::stderr::{self, Stderr};
use super::throttle::Throttled;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines
    Text,
    /// One JSON object per line
    Json,
}

/// Installs the logger. `RUST_LOG` sets the filter; the default is `info`.
pub fn init(format: LogFormat, node: u64) -> io::Result<()> {
    stderr::start()?;
    let mut builder = Builder::from_env(Env::default().default_filter_or("info"));
    builder.target(Target::Pipe(Box::new(Stderr)));
    // The logger detects a terminal only if it writes to it itself.
    let is_styled = ["RUST_LOG_STYLE", "NO_COLOR"].map(env::var_os) != [None, None];
    if io::stderr().is_terminal() && !is_styled {
        builder.write_style(WriteStyle::Always);
    }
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
    thread::Builder::new().name("log".into()).spawn(report)?;
    Ok(())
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
