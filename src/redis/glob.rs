//! Redis glob patterns: `*`, `?`, `[a-c]`, `[^ab]` and backslash escapes.

use bytes::Bytes;

use crate::users::prefix_end;

/// Whether `pattern` matches all of `text`, in O(pattern × text) time.
///
/// Only the last star backtracks: matching an earlier segment later cannot help the rest.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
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
        [b'[', rest @ ..] => class(rest, byte).map(|len| len + 1),
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [plain, ..] => (*plain == byte).then_some(1),
    }
}

/// As [`one`], after a `[`. An unclosed class ends with the pattern.
fn class(pattern: &[u8], byte: u8) -> Option<usize> {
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

/// The key range `[start, end)` of the pattern's literal prefix.
pub fn range(pattern: &[u8]) -> (Bytes, Option<Bytes>) {
    let special = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    let prefix = &pattern[..special.unwrap_or(pattern.len())];
    (Bytes::copy_from_slice(prefix), prefix_end(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_redis() {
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
    fn a_pattern_of_many_stars_takes_no_longer_than_it_must() {
        let pattern = b"a*".repeat(1000);
        assert!(!matches(
            &[&pattern[..], b"b"].concat(),
            &b"a".repeat(20_000)
        ));
    }

    #[test]
    fn only_keys_that_begin_like_the_pattern_are_read() {
        assert_eq!(range(b"user:*"), ("user:".into(), Some("user;".into())));
        assert_eq!(range(b"*"), (Bytes::new(), None));
        assert_eq!(
            range(b"a\xff?"),
            (Bytes::from(&b"a\xff"[..]), Some("b".into()))
        );
        assert_eq!(range(b"\xff*"), (Bytes::from(&b"\xff"[..]), None));
    }
}
