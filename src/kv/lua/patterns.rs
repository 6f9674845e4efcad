//! Estimates the work that Luau's pattern matcher does without checking the time.
//!
//! It checks at each attempt to match. Within one, it compares each character of the text with one
//! item of the pattern, which takes constant time unless the item is a set such as `[a-z_]`.

/// The length in bytes of a pattern's longest set.
pub fn longest_set(mut pattern: &[u8]) -> usize {
    let mut longest = 0;
    loop {
        let len = match pattern {
            [] => return longest,
            [b'%', b'b', ..] => 4,
            [b'%', ..] => 2,
            [b'[', rest @ ..] => {
                let mut end = usize::from(rest.first() == Some(&b'^'));
                // The first character may be `]`.
                while let Some(byte) = rest.get(end) {
                    end += if *byte == b'%' { 2 } else { 1 };
                    if rest.get(end) == Some(&b']') {
                        break;
                    }
                }
                longest = longest.max(end);
                end + 2
            }
            _ => 1,
        };
        pattern = pattern.get(len..).unwrap_or_default();
    }
}
