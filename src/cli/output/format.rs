//! The trait for printable results, and formatting helpers shared by all commands.

use std::fmt;

use bytes::Bytes;
use comfy_table::{Table, presets};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

use crate::cli::error::exit;
use crate::cli::parse::lexer;

/// A result that can be rendered in each output format.
pub trait Forms: fmt::Debug {
    /// Whether the answer is "no", so that kvcli exits with 1.
    fn is_no(&self) -> bool {
        false
    }

    /// The exit code of kvcli after this answer.
    fn code(&self) -> u8 {
        if self.is_no() { exit::NO } else { exit::DONE }
    }

    /// The raw output lines. In a pipe they are joined into one.
    fn raw(&self) -> Vec<String>;

    fn json(&self) -> Value;

    /// The table output, without a trailing newline.
    fn table(&self) -> String;
}

/// Writes a value on one line, or `(missing)`.
pub(crate) fn shown(value: Option<&Bytes>) -> String {
    value.map_or("(missing)".into(), |value| lexer::line(value).into_owned())
}

/// Writes a value for a table: a long value is cut, and its length follows.
pub(crate) fn shortened(value: &[u8]) -> String {
    /// How many characters of a value a table shows at most. A shorter value is shown whole.
    const SHOWN: usize = 100;
    // A character has at most four bytes, so four times as many bytes are enough. If they end
    // inside a character, they are not plain text and are shown in quotes.
    let shown = lexer::line(&value[..value.len().min(4 * SHOWN)]);
    match (shown.char_indices().nth(SHOWN), value.len() > 4 * SHOWN) {
        (None, false) => shown.into_owned(),
        (cut, _) => {
            let end = cut.map_or(shown.len(), |(end, _)| end);
            format!("{}... ({} bytes)", &shown[..end], value.len())
        }
    }
}

/// What percentage of `whole` is `part`, rounded down, so that 100 means all of it.
pub(crate) fn percent(part: u64, whole: u64) -> u64 {
    let percent = u128::from(part) * 100 / u128::from(whole.max(1));
    percent.min(100) as u64
}

/// Formats a byte count in binary units.
pub(crate) fn size(bytes: u64) -> String {
    let mut scaled = bytes as f64;
    for unit in ["B", "KiB", "MiB", "GiB"] {
        if scaled < 1024.0 {
            let decimals = usize::from(unit != "B");
            return format!("{scaled:.decimals$} {unit}");
        }
        scaled /= 1024.0;
    }
    format!("{scaled:.1} TiB")
}

/// Writes a number of milliseconds in its two largest units.
pub(crate) fn duration(ms: u64) -> String {
    let seconds = ms / 1000;
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / 86400;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m {:02}s", seconds % 60),
        (0, _, _) => format!("{hours}h {:02}m", minutes % 60),
        _ => format!("{days}d {:02}h", hours % 24),
    }
}

/// An empty table in kvcli's style.
pub(crate) fn new_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table
}

/// A progress bar, drawn only if standard error is a terminal. Dropping it clears it.
pub(crate) fn progress_bar(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::new(0).with_style(style)
}
