//! Gives the escapes in string literals their meaning in Lua 5.1.
//!
//! Lua 5.1 reads `"\x41"` as `x41`, and Luau as `A`. A script would name other keys than on Redis.

use super::chains::next_token;

/// Removes the backslash of each escape that only Luau knows.
pub fn as_in_lua_5_1(mut text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    while !text.is_empty() {
        let (mut token, rest) = text.split_at(next_token(text).0);
        text = rest;

        let is_quoted = matches!(token, [b'"' | b'\'', ..]);
        while is_quoted && let Some(at) = token.iter().position(|byte| *byte == b'\\') {
            let (escape, rest) = token[at..].split_at(2.min(token.len() - at));
            out.extend(&token[..at]);
            out.extend(if let [_, b'u' | b'x' | b'z'] = escape { &escape[1..] } else { escape });
            token = rest;
        }
        out.extend(token);
    }
    out
}
