//! Logging to standard error.
//!
//! Every message passes through [`Logger`], which escapes its control characters. So no call site
//! has to, whoever wrote the text.

use std::fmt::{self, Display, Write as _};
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};
use std::{env, thread};

use env_logger::{Builder, Env, Target, WriteStyle};
use log::{Level, LevelFilter, Log, Metadata, Record};
use serde_json::json;

use super::stderr::{self, Audit, Stderr};
use super::throttle::Throttled;
use crate::audit;

/// How often suppressed lines are looked for.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines
    Text,
    /// One JSON object per line
    Json,
}

/// Audit records pass neither the filter nor the throttle.
struct Logger {
    ordinary: Throttled,
    changes: env_logger::Logger,
    refusals: env_logger::Logger,
}

/// Installs the logger. `RUST_LOG` sets the filter; the default is `info`.
pub fn init(format: LogFormat, node: u64) -> io::Result<()> {
    stderr::start()?;

    let filtered = Builder::from_env(Env::default().default_filter_or("info"));
    let ordinary = build(filtered, Stderr, format, node);
    log::set_max_level(ordinary.filter());

    let unfiltered = |out: Audit| {
        let mut builder = Builder::new();
        builder.filter_level(LevelFilter::Info);
        build(builder, out, format, node)
    };
    let logger: &'static Logger = Box::leak(Box::new(Logger {
        ordinary: Throttled::new(ordinary),
        changes: unfiltered(Audit::Changes { slow_at: None }),
        refusals: unfiltered(Audit::Refusals),
    }));
    log::set_logger(logger).expect("the program sets one logger, here");

    let report = move || {
        loop {
            thread::sleep(REPORT_INTERVAL);
            logger.report_suppressed(Some(Instant::now()));
        }
    };
    thread::Builder::new().name("log".into()).spawn(report)?;
    Ok(())
}

fn build(
    mut builder: Builder,
    out: impl Write + Send + 'static,
    format: LogFormat,
    node: u64,
) -> env_logger::Logger {
    builder.target(Target::Pipe(Box::new(out)));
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
    builder.build()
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

impl Logger {
    fn report_suppressed(&self, now: Option<Instant>) {
        self.ordinary.report_suppressed(now);
        audit::report_suppressed(now);
    }
}

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == audit::TARGET || self.ordinary.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        let logger: &dyn Log = match (record.target() == audit::TARGET, record.level()) {
            (false, _) => &self.ordinary,
            (true, Level::Info) => &self.changes,
            (true, _) => &self.refusals,
        };

        let mut escaped = Record::builder();
        escaped.metadata(record.metadata().clone());
        escaped.file_static(record.file_static());
        escaped.line(record.line());
        let message = Escaped(record.args());
        logger.log(&escaped.args(format_args!("{message}")).build());
    }

    /// Reports all suppressed lines, at exit.
    fn flush(&self) {
        self.report_suppressed(None);
    }
}

/// Displays a text on one line, and without any effect on a terminal.
pub(super) struct Escaped<T>(pub T);

impl<T: Display> Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.to_string().chars() {
            // Line and paragraph separators, and the marks that reorder text.
            let is_layout = matches!(
                u32::from(character),
                0x61c | 0x200e | 0x200f | 0x2028..=0x202e | 0x2066..=0x2069
            );
            if character.is_control() || is_layout {
                write!(f, "{}", character.escape_default())?;
            } else {
                f.write_char(character)?;
            }
        }
        Ok(())
    }
}
