use std::cell::Cell;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

thread_local! {
    /// How often this thread has compared an element with a byte.
    pub static COMPARISONS: Cell<usize> = const { Cell::new(0) };
}

fn matches(pattern: &[u8], text: &[u8]) -> bool {
    Pattern::new(pattern).unwrap().matches(text)
}

fn range(pattern: &[u8]) -> (Bytes, Option<Bytes>) {
    Pattern::new(pattern).unwrap().range()
}

/// The reference: whether `pattern` matches all of `text`, in O(pattern × text) time.
///
/// Only the last star backtracks: matching an earlier segment later cannot help the rest.
fn backtracks(pattern: &[u8], text: &[u8]) -> bool {
    let (mut at, mut index) = (0, 0);
    // The pattern position after the last star, and the text position to retry from.
    let mut again = None;
    loop {
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            again = Some((at, index));
            continue;
        }
        let next = text.get(index);
        let one = next.and_then(|byte| one(&pattern[at..], *byte));
        match (one, &mut again) {
            (Some(len), _) => {
                at += len;
                index += 1;
            }
            (None, _) if next.is_none() && at == pattern.len() => return true,
            (None, Some((behind, start))) if *start < text.len() => {
                *start += 1;
                (at, index) = (*behind, *start);
            }
            _ => return false,
        }
    }
}

/// The length of the pattern's first element, if it matches `byte`.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', rest @ ..] => in_class(rest, byte).map(|len| len + 1),
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [plain, ..] => (*plain == byte).then_some(1),
    }
}

/// As [`one`], after a `[`. An unclosed class ends with the pattern.
fn in_class(pattern: &[u8], byte: u8) -> Option<usize> {
    let (negated, mut at) = match pattern.first() {
        Some(b'^') => (true, 1),
        _ => (false, 0),
    };
    let mut found = false;
    loop {
        match &pattern[at..] {
            [] => break,
            [b']', ..] => {
                at += 1;
                break;
            }
            [b'\\', escaped, ..] => {
                found |= *escaped == byte;
                at += 2;
            }
            [first, b'-', last, ..] => {
                let (low, high) = (first.min(last), first.max(last));
                found |= (low..=high).contains(&&byte);
                at += 3;
            }
            [plain, ..] => {
                found |= *plain == byte;
                at += 1;
            }
        }
    }
    (found != negated).then_some(at)
}

#[test]
fn glob_patterns_match_redis() {
    for (pattern, yes, no) in [
        ("h?llo", &["hello", "hallo"][..], &["hllo", "heello"][..]),
        ("h*llo", &["hllo", "heeeello"], &["hell", "hllox"]),
        ("h[ae]llo", &["hello", "hallo"], &["hillo"]),
        ("h[^e]llo", &["hallo"], &["hello"]),
        ("h[b-a]llo", &["hallo", "hbllo"], &["hcllo"]),
        ("\\*a", &["*a"], &["ba"]),
        ("[\\]]", &["]"], &["a"]),
        ("*", &["", "a"], &[]),
        ("a*b*c", &["abc", "abbbc", "abcbc"], &["ab", "abcb"]),
        ("", &[""], &["a"]),
        ("[a", &["a"], &["b"]),
    ] {
        let fits = |text: &&str| matches(pattern.as_bytes(), text.as_bytes());
        assert!(yes.iter().all(fits), "{pattern}: {yes:?}");
        assert!(!no.iter().any(fits), "{pattern}: {no:?}");
    }
}

#[test]
fn only_keys_with_the_literal_prefix_of_the_pattern_are_read() {
    assert_eq!(range(b"user:*"), ("user:".into(), Some("user;".into())));
    assert_eq!(range(b"*"), (Bytes::new(), None));
    assert_eq!(range(b"a\xff?"), (Bytes::from(&b"a\xff"[..]), Some("b".into())));
    assert_eq!(range(b"\xff*"), (Bytes::from(&b"\xff"[..]), None));
    assert_eq!(range(b"a\\*b*"), ("a*b".into(), Some("a*c".into())));
    assert_eq!(range(b"user"), ("user".into(), Some("user\0".into())));
}

#[test]
fn the_work_is_linear_in_the_text() {
    let (text, run) = ("a".repeat(64 << 10), "a".repeat(30_000));
    for pattern in [
        format!("*{run}b"),
        format!("*{run}b*"),
        format!("*{}b", "?".repeat(30_000)),
        format!("*{}b*", "?".repeat(MAX_WILD - 1)),
        format!("*[{}]*", "b".repeat(100_000)),
        format!("{}b*", "a*".repeat(30_000)),
        format!("{}b*", "*".repeat(100_000)),
    ] {
        let pattern = Pattern::new(pattern.as_bytes()).unwrap();
        COMPARISONS.set(0);
        assert!(!pattern.matches(text.as_bytes()));
        assert!(COMPARISONS.get() <= 2 * text.len());
    }
}

#[test]
fn patterns_are_refused_only_beyond_the_limits() {
    let key = "?".repeat(64 << 10);
    assert!(matches("\\?".repeat(64 << 10).as_bytes(), key.as_bytes()));
    assert!(Pattern::new(&vec![b'a'; MAX_PATTERN + 1]).is_err());
    let wild = |count| Pattern::new(format!("{key}{}*{key}", "*?".repeat(count)).as_bytes());
    assert!(wild(MAX_WILD).is_ok() && wild(MAX_WILD + 1).is_err());
}

#[test]
fn wildcard_segments_may_span_several_mask_words() {
    for (first, second) in [(1, 61), (61, 1), (62, 62), (63, 130), (10, 240)] {
        let pattern = format!("*a{}b*c{}d*", "?".repeat(first), "?".repeat(second));
        for gap in second - 1..=second + 1 {
            let text = format!("aaa{}bbc{}dx", "x".repeat(first), "x".repeat(gap));
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), gap == second);
        }
    }
}

#[test]
fn a_class_between_stars_accepts_the_same_bytes() {
    for class in [&b"[^a]"[..], b"[\0-\x7f]", b"[?-\xc1]", b"[^?-\xc1]", b"[]", b"[^]"] {
        let pattern = [b"*x", class, b"*"].concat();
        for text in (0..=u8::MAX).map(|byte| [b'x', byte]) {
            assert_eq!(matches(&pattern, &text), backtracks(&pattern, &text));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn results_match_a_backtracking_implementation(
        pattern in vec(select(&b"aaaabb****??[]^-\\\xff"[..]), 0..10),
        texts in vec(vec(select(&b"aaaaaabbb]-\\\x80\xff"[..]), 0..10), 20),
    ) {
        let (start, end) = range(&pattern);
        for text in texts {
            let is_match = backtracks(&pattern, &text);
            prop_assert_eq!(matches(&pattern, &text), is_match, "{:?}", text);
            let is_in = start <= text && end.as_ref().is_none_or(|end| *end > text);
            prop_assert!(is_in || !is_match);
        }
    }

    #[test]
    fn a_literal_is_found_wherever_it_occurs(part in "[ab]{1,7}", text in "[ab]{0,30}") {
        let pattern = format!("*{part}*");
        prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), text.contains(&part));
    }
}

#[test]
fn an_index_does_not_try_patterns_whose_literals_are_missing() {
    let mut index = index::PatternIndex::default();
    for number in 0..5000 {
        let pattern = Pattern::new(format!("*{number:06}??*").as_bytes()).unwrap();
        index.insert(pattern.into(), number);
    }
    COMPARISONS.set(0);
    assert_eq!(Vec::from_iter(index.matching(b"user:001234:name")), [&1234]);
    assert!(COMPARISONS.get() < 100);
}

proptest! {
    #[test]
    fn an_index_finds_exactly_the_matching_patterns(
        patterns in vec(vec(select(&b"aabbc*?[]\\"[..]), 0..8), 100..300),
        texts in vec(vec(select(&b"abc"[..]), 0..10), 10),
    ) {
        let mut index = index::PatternIndex::default();
        for (number, text) in patterns.iter().enumerate() {
            let pattern = std::sync::Arc::new(Pattern::new(text).unwrap());
            let anchor = index.insert(pattern.clone(), number);
            if number % 5 == 0 {
                index.remove(&pattern, anchor);
            }
        }
        for text in texts {
            let mut found: Vec<usize> = index.matching(&text).copied().collect();
            found.sort_unstable();
            let is_expected =
                |it: &usize| !it.is_multiple_of(5) && backtracks(&patterns[*it], &text);
            prop_assert_eq!(found, Vec::from_iter((0..patterns.len()).filter(is_expected)));
        }
    }
}
