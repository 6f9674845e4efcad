use super::*;

type Waiting = WatchRegistry<&'static str, u32>;

fn range(start: &'static str, end: Option<&'static str>) -> Names {
    Names::Range {
        start: start.into(),
        end: end.map(Bytes::from),
    }
}

/// Waiters 1 to 5 and their questions, each until as many seconds as its number.
fn waiting() -> Waiting {
    let questions = [
        ("key", Names::One("key".into())),
        ("other", Names::One("other".into())),
        ("from k", range("k", None)),
        ("a to k", range("a", Some("k"))),
        ("turned round", range("z", Some("a"))),
    ];
    let mut waiting = WatchRegistry::new();
    for (number, (asked, names)) in (1..).zip(questions) {
        let end = Duration::from_secs(number.into());
        waiting.add(asked.into(), (asked, names), vec![(end, number)]);
    }
    waiting
}

fn about(waiting: &Waiting, names: &[&str]) -> Vec<Bytes> {
    let names = names.iter().map(|name| name.as_bytes().to_vec());
    let mut asked = waiting.about(&names.collect());
    asked.sort();
    asked
}

#[test]
fn what_happens_to_a_name_concerns_the_questions_about_it_and_about_ranges_with_it() {
    let waiting = waiting();
    assert_eq!(about(&waiting, &["key"]), ["from k", "key"]);
    assert_eq!(about(&waiting, &["k"]), ["from k"]);
    assert_eq!(
        about(&waiting, &["j", "other"]),
        ["a to k", "from k", "other"]
    );
    assert_eq!(about(&waiting, &["A", "KEY"]), [""; 0]);
}

#[test]
fn who_asks_the_same_waits_together_and_who_is_answered_waits_no_more() {
    let mut waiting = waiting();
    let again = vec![(Duration::from_secs(9), 9)];
    waiting.add("key".into(), ("key", Names::One("key".into())), again);
    assert_eq!(waiting.take(&"key".into()), [1, 9]);
    assert_eq!(waiting.take(&"key".into()), [0; 0]);
    assert_eq!(about(&waiting, &["key"]), ["from k"]);
    assert_eq!(waiting.take(&"from k".into()), [3]);
    assert_eq!(about(&waiting, &["key"]), [""; 0]);
}

#[test]
fn a_wait_ends_in_time_or_when_its_client_has_left() {
    let mut waiting = waiting();
    assert_eq!(waiting.earliest(), Some(Duration::from_secs(1)));
    let mut over = Vec::new();
    let mut end = |waiting: &mut Waiting, seconds, gone| {
        let now = Duration::from_secs(seconds);
        waiting.end(
            now,
            |waiter| *waiter == gone,
            |_, waiters| over.extend(waiters),
        );
        std::mem::take(&mut over)
    };
    assert_eq!(end(&mut waiting, 0, 2), [0; 0]);
    assert_eq!(waiting.all().len(), 4);
    assert_eq!(end(&mut waiting, 3, 0), [3, 1]);
    assert_eq!(waiting.earliest(), Some(Duration::from_secs(4)));
    assert_eq!(end(&mut waiting, 9, 0), [4, 5]);
    assert!(waiting.is_empty() && waiting.earliest().is_none());
    assert!(waiting.by_name.is_empty() && waiting.ranges.is_empty());
}
