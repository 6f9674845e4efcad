//! Rate-limits repeated warnings, such as those from a port scan or a slow disk.
//!
//! Each call site may log [`BURST`] warnings per [`WINDOW`]. When the window ends, the first
//! suppressed one is logged with a count: "... (and 312 more like this within 10s)".

use std::collections::HashMap;
use std::time::{Duration, Instant};

use env_logger::Logger;
use log::{Level, Log, Metadata, Record};
use parking_lot::Mutex;

const WINDOW: Duration = Duration::from_secs(10);

const BURST: u32 = 20;

/// A call site. Their number is fixed, which bounds the map.
type Site = (Option<&'static str>, Option<u32>);

/// The warnings of one site in the current window.
struct Repeats {
    since: Instant,
    written: u32,
    suppressed: u64,
    /// The first suppressed warning.
    first: Option<Warning>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Warning {
    level: Level,
    target: String,
    text: String,
}

/// Decides which warnings are written.
#[derive(Default)]
struct Throttle(HashMap<Site, Repeats>);

impl Throttle {
    /// Whether a warning from this site is written; if not, it is counted.
    fn admits(&mut self, site: Site, now: Instant, warning: impl FnOnce() -> Warning) -> bool {
        let repeats = self.0.entry(site).or_insert_with(|| Repeats::new(now));
        if repeats.suppressed == 0 && now.saturating_duration_since(repeats.since) >= WINDOW {
            *repeats = Repeats::new(now);
        }

        if repeats.written < BURST {
            repeats.written += 1;
            return true;
        }
        repeats.suppressed += 1;
        repeats.first.get_or_insert_with(warning);
        false
    }

    /// Takes the first suppressed warning, and the count of further ones, from each window that has
    /// ended by `now`. `None` takes from all windows.
    fn take_suppressed(&mut self, now: Option<Instant>) -> Vec<(Warning, u64)> {
        let is_over = |repeats: &&mut Repeats| {
            now.is_none_or(|now| now.saturating_duration_since(repeats.since) >= WINDOW)
        };
        let over = self.0.values_mut().filter(is_over);
        let suppressed = over.filter_map(|repeats| {
            let first = repeats.first.take()?;
            let more = repeats.suppressed - 1;
            *repeats = Repeats::new(now.unwrap_or(repeats.since));
            Some((first, more))
        });
        suppressed.collect()
    }
}

impl Repeats {
    fn new(since: Instant) -> Self {
        Self { since, written: 0, suppressed: 0, first: None }
    }
}

/// A logger whose warnings are throttled.
pub(super) struct Throttled {
    inner: Logger,
    throttle: Mutex<Throttle>,
}

impl Throttled {
    pub fn new(inner: Logger) -> Self {
        let throttle = Mutex::default();
        Self { inner, throttle }
    }

    /// Reports the suppressed warnings of each window that has ended by `now`; `None` ends all.
    pub fn report_suppressed(&self, now: Option<Instant>) {
        let suppressed = self.throttle.lock().take_suppressed(now);
        for (warning, more) in suppressed {
            let Warning { level, target, text } = warning;
            let mut record = Record::builder();
            record.level(level).target(&target);
            let more = match more {
                0 => String::new(),
                more => format!(" (and {more} more like this within {WINDOW:?})"),
            };
            self.inner.log(&record.args(format_args!("{text}{more}")).build());
        }
    }
}

impl Log for Throttled {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.inner.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        if !self.inner.matches(record) {
            return;
        }
        // Lower levels record cluster events, which are rare.
        if record.level() <= Level::Warn {
            let site = (record.file_static(), record.line());
            let warning = || Warning {
                level: record.level(),
                target: record.target().to_string(),
                text: record.args().to_string(),
            };
            if !self.throttle.lock().admits(site, Instant::now(), warning) {
                return;
            }
        }
        self.inner.log(record);
    }

    /// Reports all suppressed warnings, at exit.
    fn flush(&self) {
        self.report_suppressed(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_warnings_from_one_call_site_are_suppressed_and_counted() {
        let mut throttle = Throttle::default();
        let start = Instant::now();
        let warning = |text: String| Warning { level: Level::Warn, target: "here".into(), text };
        let site = |line| (Some("file.rs"), Some(line));
        let mut admitted = 0;
        for number in 0..1000 {
            let admits = throttle.admits(site(1), start, || warning(number.to_string()));
            admitted += u32::from(admits);
        }
        assert_eq!(admitted, BURST);
        assert!(throttle.admits(site(2), start, || warning("other".into())));
        let nothing = Vec::new();
        assert_eq!(throttle.take_suppressed(Some(start + WINDOW / 2)), nothing);
        let more = 1000 - u64::from(BURST) - 1;
        let suppressed = throttle.take_suppressed(Some(start + WINDOW));
        assert_eq!(suppressed, [(warning(BURST.to_string()), more)]);
        assert_eq!(throttle.take_suppressed(None), nothing);
        assert!(throttle.admits(site(1), start + WINDOW, || warning("again".into())));
    }

    #[test]
    fn suppressed_lines_are_reported_at_exit() {
        let mut throttle = Throttle::default();
        let warning = || Warning { level: Level::Error, target: String::new(), text: "x".into() };
        for _ in 0..=BURST {
            throttle.admits((None, None), Instant::now(), warning);
        }
        assert_eq!(throttle.take_suppressed(None), [(warning(), 0)]);
    }
}
