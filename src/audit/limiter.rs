//! Limits the refusals in the audit log, so that clients cannot fill the disk with them.
//!
//! Each [`Class`] has its own limits, so a flood of one hides nothing of another. What exceeds a
//! limit is counted, and summarized when the window ends.

use std::collections::BTreeMap;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::{Event, Outcome, Record};

const WINDOW: Duration = Duration::from_secs(60);

/// The records of one class in a window: from one [`Source`], from one IP address, and in all.
const PER_SOURCE: usize = 20;
const PER_ADDRESS: usize = 50;
const PER_CLASS: usize = 100;

/// The user of a summary that does not tell users apart.
const SEVERAL: &str = "(several)";

/// The event, and whether the user is unknown.
type Class = (Event, bool);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    ip: Option<IpAddr>,
    user: String,
    protocol: Option<&'static str>,
}

#[derive(Default)]
struct Window {
    written: Vec<Source>,
    /// Only sources and addresses in `written` are told apart, which bounds the map.
    suppressed: BTreeMap<Source, u64>,
}

#[derive(Default)]
pub(super) struct Limiter {
    since: Option<Instant>,
    windows: BTreeMap<Class, Window>,
}

impl Limiter {
    /// Whether a record is written; if not, it is counted.
    pub fn admits(&mut self, record: &Record, now: Instant) -> bool {
        if !record.outcome.is_refusal() {
            return true;
        }
        self.since.get_or_insert(now);

        let address = record.address.as_ref();
        let address = address.and_then(|address| address.parse::<SocketAddr>().ok());
        let source = Source {
            ip: address.map(|address| address.ip()),
            user: record.user.clone(),
            protocol: record.protocol,
        };
        let class = (record.event, record.is_unknown_user);
        self.windows.entry(class).or_default().admits(source)
    }

    /// Ends the window if it is over at `now`, or if that is `None`. Returns its summaries.
    pub fn take_summaries(&mut self, now: Option<Instant>) -> Vec<Record> {
        let is_over = |since: &mut Instant| now.is_none_or(|now| now >= *since + WINDOW);
        if self.since.take_if(is_over).is_none() {
            return Vec::new();
        }

        let mut summaries = Vec::new();
        for ((event, _), window) in mem::take(&mut self.windows) {
            for (source, count) in window.suppressed {
                let mut summary = Record::of(event, Outcome::Suppressed, &source.user);
                summary.address = source.ip.map(|ip| ip.to_string());
                summary.protocol = source.protocol;
                summaries.push(summary.with("count", count));
            }
        }
        summaries
    }
}

impl Window {
    /// Counts a record from `source`. Returns true if it may be written, false if it is suppressed.
    fn admits(&mut self, mut source: Source) -> bool {
        let of_source = self.written.iter().filter(|written| **written == source).count();
        let of_address = self.written.iter().filter(|written| written.ip == source.ip).count();
        if of_source < PER_SOURCE && of_address < PER_ADDRESS && self.written.len() < PER_CLASS {
            self.written.push(source);
            return true;
        }

        // Merge the sources that have no written record, so that `suppressed` stays bounded.
        if of_source == 0 {
            source = Source {
                ip: source.ip.filter(|_| of_address > 0),
                user: SEVERAL.into(),
                protocol: None,
            };
        }
        *self.suppressed.entry(source).or_default() += 1;
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::REDIS;

    fn guess(name: &str, host: u32) -> Record {
        let address = SocketAddr::from((host.to_be_bytes(), 1000));
        Record::failed_login_as(name, false, "").client(address, REDIS)
    }

    #[test]
    fn a_flood_of_failed_logins_is_bounded_counted_and_hides_no_other_audit_record() {
        let (mut limiter, start) = (Limiter::default(), Instant::now());
        let mut written = |records: &mut dyn Iterator<Item = Record>| {
            records.filter(|it| limiter.admits(it, start)).count()
        };
        assert_eq!(written(&mut (0..1000).map(|_| guess("ann", 1))), 20);
        let mut names = (0..1000).map(|number| guess(&format!("u{number}"), 1));
        assert_eq!(written(&mut names), 30);
        assert_eq!(written(&mut (2..1002).map(|host| guess("ann", host))), 50);
        let others =
            [Record::failed_login("root", ""), Record::of(Event::User, Outcome::Denied, "ann")];
        assert_eq!(written(&mut others.into_iter()), 2);
        let mut changes = (0..1000).map(|_| Record::of(Event::Flush, Outcome::Ok, "ann"));
        assert_eq!(written(&mut changes), 1000);

        assert!(limiter.take_summaries(Some(start + WINDOW / 2)).is_empty());
        let summaries = limiter.take_summaries(Some(start + WINDOW));
        let lines: Vec<_> = summaries.iter().map(Record::to_string).collect();
        assert_eq!(
            lines,
            [
                "event=login outcome=suppressed user=(several) count=950",
                "event=login outcome=suppressed user=(several) address=0.0.0.1 count=970",
                "event=login outcome=suppressed user=ann address=0.0.0.1 protocol=redis count=980",
            ]
        );
        assert!(limiter.admits(&guess("ann", 1), start + WINDOW));
    }
}
