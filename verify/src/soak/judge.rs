//! Checks a history: linearizability, exactly-once appends, and enough completed operations.

use std::collections::BTreeMap;

use super::history::{Line, Outcome, Request};
use super::workload::APPENDED;
use crate::sim::{Record, seen};

/// The minimum number of answers per second, averaged over a run, so that a cluster that is mostly
/// unavailable cannot pass.
const MIN_ANSWERS: u64 = 10;

/// The minimum percentage of reads, and of writes, that must be answered. A history that consists
/// mostly of unknown outcomes is trivially linearizable.
const MIN_ANSWERED_PERCENT: usize = 50;

/// Checks a history, and describes the first violation.
pub fn judge(lines: &[Line]) -> Result<(), String> {
    no_wrong_answer(lines)?;
    progress(lines)?;
    enough_answers(lines)?;
    exactly_once(lines)?;
    let records: Vec<Record> = lines.iter().map(Line::record).collect();
    seen(&records).map_err(|failure| failure.to_string())
}

fn no_wrong_answer(lines: &[Line]) -> Result<(), String> {
    let wrong = lines.iter().find_map(|line| match &line.outcome {
        Outcome::Wrong(why) => Some((line, why)),
        _ => None,
    });
    match wrong {
        None => Ok(()),
        Some((Line { client, request, .. }, why)) => {
            let kind = request.kind();
            Err(format!("client {client}: {kind} of {}: {why}", request.key()))
        }
    }
}

fn enough_answers(lines: &[Line]) -> Result<(), String> {
    for (what, is_read) in [("reads", true), ("writes", false)] {
        let all = lines.iter().filter(|line| line.request.is_read() == is_read);
        let answered = all.clone().filter(|line| line.outcome.is_answer()).count();
        let all = all.count();
        if answered * 100 < all * MIN_ANSWERED_PERCENT {
            return Err(format!(
                "only {answered} of {all} {what} were answered; the minimum is \
                 {MIN_ANSWERED_PERCENT} %"
            ));
        }
    }
    Ok(())
}

fn progress(lines: &[Line]) -> Result<(), String> {
    let answers = lines.iter().filter(|line| line.outcome.is_answer());
    let answers = answers.count() as u64;
    let end = lines.iter().map(|line| line.returned_us).max();
    let seconds = end.unwrap_or(0) / 1_000_000;
    match answers >= MIN_ANSWERS * seconds.max(1) {
        true => Ok(()),
        false => Err(format!(
            "only {answers} answers in {seconds} s; the minimum is {MIN_ANSWERS} per second"
        )),
    }
}

/// Checks the final value of each append-only key: an acknowledged append occurs once, an unknown
/// one at most once, a refused one never, and nothing else occurs.
fn exactly_once(lines: &[Line]) -> Result<(), String> {
    let mut found: BTreeMap<&str, BTreeMap<&str, u32>> = BTreeMap::new();
    for line in lines.iter().filter(|line| line.request.is_read()) {
        let key = line.request.key();
        if let Outcome::Value(value) = &line.outcome
            && key.starts_with(APPENDED)
        {
            // Lines are in order of completion, so the final read overwrites earlier ones.
            found.insert(key, count_parts(value.as_deref().unwrap_or_default()));
        }
    }
    for line in lines {
        let Request::Append { key, value } = &line.request else {
            continue;
        };
        if !key.starts_with(APPENDED) {
            continue;
        }
        let parts = found.get_mut(&**key);
        let parts = parts.ok_or(format!("{key} was appended to and never read"))?;
        let times = parts.remove(&**value).unwrap_or(0);
        let allowed = match &line.outcome {
            Outcome::NotExecuted(_) => 0..=0,
            Outcome::Unknown(_) => 0..=1,
            _ => 1..=1,
        };
        if !allowed.contains(&times) {
            return Err(format!(
                "client {} appended {value} to {key} with outcome {:?}, but it occurs \
                 {times} times",
                line.client, line.outcome
            ));
        }
    }
    let invented = found.iter().find(|(_, parts)| !parts.is_empty());
    match invented {
        None => Ok(()),
        Some((key, parts)) => Err(format!("{key} contains {parts:?}, which no client appended")),
    }
}

/// Counts the appended parts of a value. Each part starts with `<`.
fn count_parts(value: &str) -> BTreeMap<&str, u32> {
    let mut starts: Vec<usize> = value.match_indices('<').map(|(at, _)| at).collect();
    starts.push(value.len());
    let mut parts = BTreeMap::new();
    if starts[0] > 0 {
        parts.insert(&value[..starts[0]], 1);
    }
    for pair in starts.windows(2) {
        *parts.entry(&value[pair[0]..pair[1]]).or_default() += 1;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(number: u32, outcome: Outcome) -> Line {
        Line {
            client: 1,
            called_us: u64::from(number) * 10,
            returned_us: u64::from(number) * 10 + 5,
            request: Request::Append { key: "shop/a-1".into(), value: format!("<{number}>") },
            outcome,
        }
    }

    fn read(value: &str) -> Line {
        Line {
            client: 1,
            called_us: 1000,
            returned_us: 1001,
            request: Request::Get { key: "shop/a-1".into() },
            outcome: Outcome::Value(Some(value.into())),
        }
    }

    /// Checks a final value against two acknowledged appends, an unknown one and a refused one.
    fn judged(value: &str) -> Result<(), String> {
        let mut lines = vec![
            append(1, Outcome::Appended(3)),
            append(2, Outcome::Appended(6)),
            append(3, Outcome::Unknown("late".into())),
            append(4, Outcome::NotExecuted("busy".into())),
        ];
        lines.extend((0..10).map(|_| read(value)));
        judge(&lines)
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_be_present_or_not() {
        assert_eq!(judged("<1><2>"), Ok(()));
        assert_eq!(judged("<1><2><3>"), Ok(()));
    }

    #[test]
    fn lost_duplicated_refused_or_invented_writes_are_detected() {
        for value in ["<1>", "<1><2><2>", "<1><2><3><3>", "<1><2><4>", "<1><2><9>"] {
            assert!(judged(value).is_err(), "{value}");
        }
    }

    #[test]
    fn a_non_linearizable_order_is_detected() {
        assert!(judged("<2><1>").unwrap_err().contains("linearizable"));
        assert!(judged("<3><1><2>").unwrap_err().contains("linearizable"));
    }

    #[test]
    fn a_dead_cluster_does_not_pass() {
        let mut lines = vec![append(1, Outcome::Appended(3)), read("<1>")];
        lines[1].returned_us = 60_000_000;
        assert!(judge(&lines).unwrap_err().contains("only 2 answers"));
    }

    #[test]
    fn a_run_with_mostly_unknown_outcomes_fails() {
        let unknown = |number| append(number, Outcome::Unknown("late".into()));
        let reads = || (0..20).map(|_| read("<1>"));
        let mut lines = vec![append(1, Outcome::Appended(3)), unknown(2)];
        lines.extend(reads());
        assert_eq!(judge(&lines), Ok(()));
        lines.push(unknown(3));
        assert!(judge(&lines).unwrap_err().contains("1 of 3 writes"));

        let unread = |_| Line { outcome: Outcome::Unread("no answer".into()), ..read("") };
        let mut lines: Vec<_> = reads().chain((0..20).map(unread)).collect();
        lines.push(append(1, Outcome::Appended(3)));
        assert_eq!(judge(&lines), Ok(()));
        lines.push(unread(0));
        assert!(judge(&lines).unwrap_err().contains("20 of 41 reads"));
    }

    #[test]
    fn a_reply_of_the_wrong_type_fails_the_run() {
        let mut lines: Vec<_> = (0..20).map(|_| read("")).collect();
        lines.push(append(1, Outcome::Wrong("answered Done".into())));
        assert!(judge(&lines).unwrap_err().contains("answered Done"));
    }

    #[test]
    fn an_unknown_write_takes_effect_at_most_once_and_after_its_call() {
        let put = |called_us, value: &str, outcome| Line {
            client: 1,
            called_us,
            returned_us: called_us + 1,
            request: Request::Put { key: "m".into(), value: value.into() },
            outcome,
        };
        let get = |called_us, value: &str| Line {
            client: 2,
            called_us,
            returned_us: called_us + 1,
            request: Request::Get { key: "m".into() },
            outcome: Outcome::Value(Some(value.into())),
        };
        let unknown = || Outcome::Unknown("late".into());
        let judged = |rest: &[Line]| {
            let records: Vec<_> = rest.iter().map(Line::record).collect();
            seen(&records)
        };
        let late = [put(1, "<1>", unknown()), put(5, "<2>", Outcome::Done)];
        let with = |reads: &[Line]| judged(&[&late[..], reads].concat());
        assert!(with(&[get(9, "<2>"), get(20, "<1>")]).is_ok());
        assert!(with(&[get(9, "<1>"), get(20, "<1>")]).is_ok());
        assert!(with(&[get(9, "<1>"), get(20, "<2>"), get(30, "<1>")]).is_err());
        assert!(judged(&[get(1, "<1>"), put(5, "<1>", unknown())]).is_err());
    }
}
