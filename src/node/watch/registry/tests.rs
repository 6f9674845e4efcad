use super::*;

type Waiting = WatchRegistry<&'static str, u32>;

fn range(start: &'static str, end: Option<&'static str>) -> Names {
    Names::Range { start: start.into(), end: end.map(Bytes::from) }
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
        waiting.add(asked.into(), asked, names, vec![(end, number)]);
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
fn a_change_of_a_key_affects_watches_on_it_and_on_ranges_that_contain_it() {
    let waiting = waiting();
    assert_eq!(about(&waiting, &["key"]), ["from k", "key"]);
    assert_eq!(about(&waiting, &["k"]), ["from k"]);
    assert_eq!(about(&waiting, &["j", "other"]), ["a to k", "from k", "other"]);
    assert_eq!(about(&waiting, &["A", "KEY"]), [""; 0]);
}

#[test]
fn identical_watches_wait_together_until_they_are_answered() {
    let mut waiting = waiting();
    let again = vec![(Duration::from_secs(9), 9)];
    waiting.add("key".into(), "key", Names::One("key".into()), again);
    assert_eq!(waiting.take(&"key".into()), [1, 9]);
    assert_eq!(waiting.take(&"key".into()), [0; 0]);
    assert_eq!(about(&waiting, &["key"]), ["from k"]);
    assert_eq!(waiting.take(&"from k".into()), [3]);
    assert_eq!(about(&waiting, &["key"]), [""; 0]);
}

#[test]
fn a_watch_ends_at_its_timeout_or_when_its_client_disconnects() {
    let mut waiting = waiting();
    assert_eq!(waiting.earliest(), Some(Duration::from_secs(1)));
    let mut over = Vec::new();
    let mut end = |waiting: &mut Waiting, seconds, gone| {
        let now = Duration::from_secs(seconds);
        waiting.end(now, |waiter| *waiter == gone, |_, waiters| over.extend(waiters));
        std::mem::take(&mut over)
    };
    assert_eq!(end(&mut waiting, 0, 2), [0; 0]);
    assert_eq!(waiting.all().len(), 4);
    assert_eq!(end(&mut waiting, 3, 0), [3, 1]);
    assert_eq!(waiting.earliest(), Some(Duration::from_secs(4)));
    assert_eq!(end(&mut waiting, 9, 0), [4, 5]);
    assert!(waiting.is_empty() && waiting.earliest().is_none());
    assert!(waiting.all().is_empty());
}
