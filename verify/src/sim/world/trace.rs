//! The trace of a run: one line per event.

use std::borrow::Cow;
use std::io::{self, Write};

/// How many bytes are shown at each end of a very long line.
const SHOWN: usize = 2000;

/// Where the lines of a trace go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trace {
    /// Nowhere; the lines are not even formatted.
    #[default]
    Off,
    /// Into a hash, by which two runs can be compared.
    Hash,
    /// To standard output.
    Print,
}

/// Receives the lines of a trace.
pub(crate) struct Tracer {
    mode: Trace,
    hash: u64,
}

impl Tracer {
    pub fn new(mode: Trace) -> Self {
        Self { mode, hash: 0xcbf2_9ce4_8422_2325 }
    }

    pub fn is_on(&self) -> bool {
        self.mode != Trace::Off
    }

    pub fn line(&mut self, now: crate::sim::Time, line: &str) {
        match self.mode {
            Trace::Off => {}
            Trace::Print => {
                let ms = now as f64 / 1000.0;
                let line = shortened(line);
                // A closed pipe means that the reader has seen enough.
                let _ = writeln!(io::stdout(), "{ms:>10.3} ms  {line}");
            }
            Trace::Hash => {
                // FNV-1a.
                for byte in now.to_le_bytes().iter().chain(line.as_bytes()) {
                    self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
                }
            }
        }
    }

    pub fn hash(&self) -> u64 {
        self.hash
    }
}

/// The text without its middle, if it is very long.
pub(crate) fn shortened(text: &str) -> Cow<'_, str> {
    if text.len() <= 2 * SHOWN {
        return text.into();
    }
    let (start, end) = text.as_bytes().split_at(text.len() - SHOWN);
    let [start, end] = [&start[..SHOWN], end].map(String::from_utf8_lossy);
    format!("{start} [...] {end}").into()
}

/// Adds a line to the trace, if tracing is on.
macro_rules! trace {
    ($world:expr, $($arguments:tt)*) => {
        if $world.tracer.is_on() {
            let line = format!($($arguments)*);
            $world.tracer.line($world.now, &line);
        }
    };
}
pub(crate) use trace;
