//! Gives escapes and zero bytes their meaning in Lua 5.1.
//!
//! Lua 5.1 reads `"\x41"` as `x41`, and Luau as `A`. A script would name other keys than on Redis.
//! Luau also takes a zero byte for the end of the text, and would run only a part of the script.

use super::chains::next_token;

/// Rewrites the quoted strings and the comments. The error is about a zero byte elsewhere.
pub fn as_in_lua_5_1(mut text: &[u8]) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(text.len());
    while !text.is_empty() {
        let (token, rest) = text.split_at(next_token(text).0);
        text = rest;
        match token {
            [b'"' | b'\'', ..] => add_quoted(&mut out, token),
            [b'-', b'-', ..] => {
                out.extend(token.iter().map(|byte| if *byte == 0 { b' ' } else { *byte }));
            }
            _ => out.extend(token),
        }
    }

    // A client in C may send the end of its string, which cuts nothing off.
    let is_code = |byte: &u8| *byte != 0 && !byte.is_ascii_whitespace();
    match out.iter().position(|byte| *byte == 0) {
        Some(at) if out[at..].iter().any(is_code) => {
            let line = 1 + out[..at].iter().filter(|byte| **byte == b'\n').count();
            Err(format!(
                "user_script:{line}: a zero byte is allowed only in a quoted string or a comment"
            ))
        }
        _ => Ok(out),
    }
}

/// Removes the backslash of each escape that only Luau knows, and escapes each zero byte.
fn add_quoted(out: &mut Vec<u8>, mut string: &[u8]) {
    loop {
        let (replacement, len): (&[u8], _) = match string {
            [] => return,
            [0, ..] => (br"\000", 1),
            [b'\\', 0 | b'u' | b'x' | b'z', ..] => (b"", 1),
            [b'\\', _, ..] => (&string[..2], 2),
            _ => (&string[..1], 1),
        };
        out.extend(replacement);
        string = &string[len..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zero_byte_outside_strings_and_comments_is_refused_with_its_line_only_if_code_follows() {
        for (text, line) in [
            ("\0", None),
            ("return 1\0", None),
            ("return 1\0 \t\r\n\0", None),
            ("return 1\0;", Some(1)),
            ("\0return 1", Some(1)),
            ("return\0\n1", Some(1)),
            ("return\n\x001", Some(2)),
            ("return '\0'\n\n\0 .. 'a'", Some(3)),
        ] {
            let refusal = as_in_lua_5_1(text.as_bytes()).err();
            let place = refusal.as_ref().and_then(|why| why.split(':').nth(1)?.parse::<u32>().ok());
            assert_eq!(place, line, "{text:?}: {refusal:?}");
        }
    }
}
