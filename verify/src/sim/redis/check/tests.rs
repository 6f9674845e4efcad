use super::*;

type Step = (Op, Outcome);

fn push(key: &str, element: &str, outcome: Outcome) -> Step {
    let (key, element) = (key.into(), element.into());
    (Op::Push { key, element }, outcome)
}

/// Each character is an element.
fn read(key: &str, elements: &str) -> Step {
    let elements = elements.chars().map(String::from).collect();
    (Op::Read(key.into()), Outcome::Elements(elements))
}

fn got(op: Op, element: &str) -> Step {
    (op, Outcome::Popped(Some(element.into())))
}

fn script(element: &str) -> Op {
    Op::Count { key: "j".into(), element: element.into(), variant: Default::default() }
}

fn count(element: &str, count: i64) -> Step {
    (script(element), Outcome::Counted(count, (0, 0)))
}

/// A script that has not pushed its element, `z`.
fn saw(count: usize, last: &str, is_locked: bool) -> Step {
    let last = last.into();
    (script("z"), Outcome::Saw { count, last, is_locked })
}

fn unknown() -> Outcome {
    Outcome::Unknown(String::new())
}

/// The check that fails if the steps run in sequence and leave these final lists.
fn broken(steps: &[Step], queued: &str, taken: &str) -> Option<&'static str> {
    let last = [read(QUEUE, queued), read(TAKEN, taken)];
    let steps = (0..).zip(steps.iter().chain(&last).cloned());
    let events = steps.map(|(number, (op, outcome))| Event {
        client: 0,
        called_us: 2 * number,
        returned_us: 2 * number + 1,
        op,
        outcome,
    });
    let result = check(&events.collect::<Vec<_>>());
    result.err().map(|failure| failure.check)
}

#[test]
fn lost_repeated_refused_and_reordered_pushes_are_detected() {
    let broken = |reads: &[&str]| {
        let mut steps = vec![
            push("l", "a", Outcome::Pushed(1)),
            push("l", "b", unknown()),
            push("l", "c", unknown()),
            push("l", "d", Outcome::Refused(String::new())),
        ];
        steps.extend(reads.iter().map(|elements| read("l", elements)));
        broken(&steps, "", "")
    };
    assert_eq!(broken(&["a"]), None);
    assert_eq!(broken(&["a", "a", "ac", "acb"]), None);
    for last in ["", "aa", "abb", "ad", "az"] {
        assert_eq!(broken(&[last]), Some(APPENDS), "{last}");
    }
    for reads in [&["ba"][..], &["ac", "abc"], &["", "a"], &["ab", "a", "ab"]] {
        assert_eq!(broken(reads), Some(ORDER), "{reads:?}");
    }
}

#[test]
fn a_lost_update_of_a_script_is_detected() {
    let broken = |second| broken(&[count("a", 1), count("b", second), read("j", "ab")], "", "");
    assert_eq!(broken(2), None);
    assert_eq!(broken(1), Some(SCRIPTS));
}

#[test]
fn stale_uncommitted_and_repeated_reading_scripts_are_detected() {
    let broken = |reads: &[Step], last| {
        broken(&[&[count("a", 1)], reads, &[read("j", last)]].concat(), "", "")
    };
    let locked = || saw(1, "a", true);
    let expired = || saw(1, "a", false);
    assert_eq!(broken(&[locked(), expired()], "a"), None);
    assert_eq!(broken(&[expired(), locked()], "a"), Some(EXPIRY));
    assert_eq!(broken(&[locked()], "az"), Some(APPENDS));
    assert_eq!(broken(&[saw(0, "", false)], "a"), Some(ORDER));
    assert_eq!(broken(&[saw(1, "b", true)], "a"), Some(COMMITTED));
    assert_eq!(broken(&[saw(2, "b", true)], "a"), Some(COMMITTED));
}

#[test]
fn repeated_lost_and_reordered_deliveries_are_detected() {
    let broken = |pops: &[Step], queued, taken| {
        let pushes = [("a", 1), ("b", 2)].map(|(it, n)| push(QUEUE, it, Outcome::Pushed(n)));
        broken(&[&pushes, pops].concat(), queued, taken)
    };
    let (pop, moved) = (|it| got(Op::Pop, it), |it| got(Op::Move, it));
    assert_eq!(broken(&[pop("a"), moved("b")], "", "b"), None);
    assert_eq!(broken(&[(Op::Pop, unknown())], "b", ""), None);
    assert_eq!(broken(&[(Op::Move, unknown())], "b", "a"), None);

    assert_eq!(broken(&[pop("a"), pop("a")], "b", ""), Some(POPS));
    assert_eq!(broken(&[pop("a")], "ab", ""), Some(POPS));
    assert_eq!(broken(&[pop("a")], "b", "a"), Some(POPS));
    assert_eq!(broken(&[moved("a"), moved("a")], "b", "a"), Some(POPS));
    assert_eq!(broken(&[moved("a")], "b", ""), Some(POPS));

    assert_eq!(broken(&[pop("b")], "", ""), Some(LOSS));
    assert_eq!(broken(&[(Op::Pop, unknown())], "", ""), Some(LOSS));
    assert_eq!(broken(&[(Op::Move, unknown())], "b", ""), Some(LOSS));
    assert_eq!(broken(&[moved("b")], "", "ab"), Some(LOSS));

    assert_eq!(broken(&[pop("b"), pop("a")], "", ""), Some(FIFO));
    assert_eq!(broken(&[pop("b")], "a", ""), Some(FIFO));
}

#[test]
fn a_poll_that_misses_an_element_is_detected() {
    let (pushed, empty) = (push(QUEUE, "a", Outcome::Pushed(1)), (Op::Poll, Outcome::Popped(None)));
    let steps = [empty.clone(), pushed.clone(), got(Op::Poll, "a"), empty.clone()];
    assert_eq!(broken(&steps, "", ""), None);
    assert_eq!(broken(&[pushed.clone(), (Op::Poll, unknown()), empty.clone()], "", ""), None);
    assert_eq!(broken(&[pushed.clone(), empty.clone()], "a", ""), Some(EMPTY));
    assert_eq!(broken(&[pushed, empty, got(Op::Pop, "a")], "", ""), Some(EMPTY));
}
