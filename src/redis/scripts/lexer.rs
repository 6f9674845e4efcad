//! A Lua lexer, just sufficient to compare a script with the known ones.
//!
//! It ignores whitespace, comments, semicolons and quote style. String literals in known scripts
//! are command names or options, and so case-insensitive, unless they follow a comparison operator.

/// The significant tokens of a script.
pub struct Tokens<'a> {
    text: &'a [u8],
    /// Whether the last token was `==` or `~=`.
    compares: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Token<'a> {
    kind: Kind,
    bytes: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// An identifier, number or operator.
    Bare,
    /// In quotes: the name of a command or an option.
    Name,
    /// In quotes, and compared with something.
    Compared,
}

impl PartialEq for Token<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind
            && match self.kind {
                Kind::Name => self.bytes.eq_ignore_ascii_case(other.bytes),
                Kind::Bare | Kind::Compared => self.bytes == other.bytes,
            }
    }
}

impl<'a> Tokens<'a> {
    pub fn of(text: &'a [u8]) -> Self {
        let compares = false;
        Self { text, compares }
    }

    /// Skips whitespace, semicolons and comments.
    fn skip(&mut self) {
        loop {
            let is_idle = |byte: &u8| byte.is_ascii_whitespace() || *byte == b';';
            let idle = self.text.iter().take_while(|byte| is_idle(byte)).count();
            self.text = &self.text[idle..];
            let end: &[u8] = match self.text {
                // No known script has a `--[=[` comment. Leaving it in prevents a match.
                [b'-', b'-', b'[', b'=', ..] => return,
                [b'-', b'-', b'[', b'[', ..] => b"]]",
                [b'-', b'-', ..] => b"\n",
                _ => return,
            };
            let found = self.text.windows(end.len()).position(|bytes| bytes == end);
            self.text = &self.text[found.map_or(self.text.len(), |at| at + end.len())..];
        }
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        self.skip();
        let is_in_word = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
        let (kind, len) = match self.text {
            [] => return None,
            [quote @ (b'"' | b'\''), rest @ ..] => {
                let is_end = |byte: &u8| matches!(*byte, b'\\' | b'\n') || byte == quote;
                match rest.iter().position(is_end) {
                    Some(len) if rest[len] == *quote && self.compares => (Kind::Compared, len + 2),
                    Some(len) if rest[len] == *quote => (Kind::Name, len + 2),
                    // No known script has such a string, so the rest becomes one token.
                    _ => (Kind::Bare, self.text.len()),
                }
            }
            [b'=' | b'~' | b'<' | b'>', b'=', ..] => (Kind::Bare, 2),
            text => (
                Kind::Bare,
                text.iter().take_while(is_in_word).count().max(1),
            ),
        };
        let (token, rest) = self.text.split_at(len);
        self.text = rest;
        self.compares = matches!(token, b"==" | b"~=");
        let bytes = match kind {
            Kind::Bare => token,
            Kind::Name | Kind::Compared => &token[1..len - 1],
        };
        Some(Token { kind, bytes })
    }
}
