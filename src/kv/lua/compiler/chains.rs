//! Splits long chains of arithmetic, such as `a + b + c + ...`, into statements.
//!
//! Lua 5.1 computes such a chain in two registers. Luau takes one for each operator, and a function
//! has only 255. So a long chain becomes `(function() local t = a + b; t = t + c; return t end)()`,
//! which has the same operations in the same order and on the same lines.

use crate::resp::sha1_hex;

/// The operators of one statement.
const OPERATORS: usize = 16;

/// The minimum lengths of the chains to split, in operators, in the order to try. The inserted
/// function reads a local variable before a call in the same operation can change it, and Lua 5.1
/// reads it afterwards. So shorter chains are left alone if the script compiles that way.
pub const LENGTHS: [usize; 2] = [12 * OPERATORS, OPERATORS];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Token {
    Name,
    /// A number, `nil`, `true`, `false` or `...`.
    Literal,
    String,
    Open(u8),
    Close,
    /// `+` or `-`.
    Additive,
    /// `*`, `/` or `%`.
    Multiplicative,
    /// `#` or `not`.
    Unary,
    /// `.`, `:` or `^`, which continue an operand.
    Link,
    /// Anything that ends a chain.
    Other,
}

/// The length of the long string or comment with which `text` begins.
fn long_brackets(text: &[u8]) -> Option<usize> {
    let rest = text.strip_prefix(b"[")?;
    let level = rest.iter().take_while(|byte| **byte == b'=').count();
    let closing = [b"]", &rest[..level], b"]"].concat();
    let mut windows = rest[level..].strip_prefix(b"[")?.windows(closing.len());
    let inner = windows.position(|window| window[0] == b']' && window == closing);
    Some(inner.map_or(text.len(), |len| len + 2 * closing.len()))
}

/// The length of the first token of `text`, and the token unless it is a space or a comment.
pub(super) fn next_token(text: &[u8]) -> (usize, Option<Token>) {
    let is_word = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
    if let Some(len) = long_brackets(text) {
        return (len, Some(Token::String));
    }

    let (len, token) = match *text {
        [b'-', b'-', ref rest @ ..] => {
            let line = || rest.iter().take_while(|byte| !b"\r\n".contains(byte)).count();
            return (2 + long_brackets(rest).unwrap_or_else(line), None);
        }
        [b' ' | b'\t'..=b'\r', ..] => return (1, None),
        [quote @ (b'"' | b'\''), ..] => {
            let mut len = 1;
            while let Some(byte) = text.get(len).filter(|byte| **byte != quote) {
                len += 1 + usize::from(*byte == b'\\');
            }
            (text.len().min(len + 1), Token::String)
        }
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let digits = text.iter().take_while(|byte| b"0123456789._".contains(byte));
            let mut len = digits.count();
            if let [b'e' | b'E', b'+' | b'-', ..] = text[len..] {
                len += 2;
            }
            len += text[len..].iter().take_while(is_word).count();
            (len, Token::Literal)
        }
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            let len = text.iter().take_while(is_word).count();
            let token = match &text[..len] {
                b"nil" | b"true" | b"false" => Token::Literal,
                b"not" => Token::Unary,
                b"and" | b"break" | b"do" | b"else" | b"elseif" | b"end" | b"for" | b"function"
                | b"if" | b"in" | b"local" | b"or" | b"repeat" | b"return" | b"then" | b"until"
                | b"while" => Token::Other,
                _ => Token::Name,
            };
            (len, token)
        }
        [b'.', b'.', b'.', ..] => (3, Token::Literal),
        [b'.', b'.', ..] | [b'+' | b'-' | b'*' | b'/' | b'%' | b'^', b'=', ..] => (2, Token::Other),
        [b'/', b'/', ..] => (2, Token::Multiplicative),
        [b'*' | b'/' | b'%', ..] => (1, Token::Multiplicative),
        [b'+' | b'-', ..] => (1, Token::Additive),
        [bracket @ (b'(' | b'[' | b'{'), ..] => (1, Token::Open(bracket)),
        [b')' | b']' | b'}', ..] => (1, Token::Close),
        [b'.' | b':' | b'^', ..] => (1, Token::Link),
        [b'#', ..] => (1, Token::Unary),
        _ => (1, Token::Other),
    };
    (len, Some(token))
}

/// Operands with operators of one precedence between them.
#[derive(Default)]
struct Chain {
    start: Option<usize>,
    operators: usize,
    /// The places of the operators that begin a statement.
    cuts: Vec<usize>,
}

impl Chain {
    fn add_operator(&mut self, place: usize) {
        self.operators += 1;
        if self.operators.is_multiple_of(OPERATORS) {
            self.cuts.push(place);
        }
    }
}

/// The expression that is being read between one pair of brackets.
#[derive(Default)]
struct Level {
    sum: Chain,
    product: Chain,
    /// Whether the last token has completed an operand.
    has_operand: bool,
    /// Whether that operand can be called or indexed.
    is_prefix: bool,
    /// The last `...` before the first function between these brackets, which has its own.
    outer_vararg: Option<Option<usize>>,
}

struct Splitter {
    length: usize,
    /// A variable name that the script cannot contain.
    name: String,
    /// Texts with their places, in order.
    insertions: Vec<(usize, String)>,
    /// The end of the last token.
    end: usize,
    last_vararg: Option<usize>,
}

impl Splitter {
    /// Ends a chain, and splits it into statements within a function call if it is too long.
    /// Returns whether it did.
    fn finish(&mut self, chain: &mut Chain) -> bool {
        let Chain { start, operators, cuts } = std::mem::take(chain);
        let Some(start) = start.filter(|_| operators >= self.length) else {
            return false;
        };

        let has_vararg = self.last_vararg >= Some(start);
        let name = &self.name;
        let vararg = if has_vararg { "..." } else { "" };
        let head = (start, format!("(function({vararg}) local {name} = "));
        let cuts = cuts.into_iter().map(|cut| (cut, format!("; {name} = {name} ")));
        let tail = (self.end, format!("; return {name} end)({vararg})"));

        // The chains within this one have ended already, and its head must precede theirs.
        let place = self.insertions.partition_point(|insertion| insertion.0 < start);
        self.insertions.insert(place, head);
        self.insertions.extend(cuts.chain([tail]));
        self.insertions[place..].sort_by_key(|insertion| insertion.0);
        true
    }

    /// Ends the expression of a level. Returns whether its last operand was changed to a call.
    fn finish_level(&mut self, level: &mut Level) -> bool {
        level.has_operand = false;
        self.finish(&mut level.product) | self.finish(&mut level.sum)
    }

    fn read(&mut self, level: &mut Level, token: Token, place: usize) {
        let is_suffix = level.is_prefix && matches!(token, Token::String | Token::Open(_));
        match token {
            Token::Other | Token::Close => {
                self.finish_level(level);
                return;
            }
            Token::Additive if level.has_operand => {
                self.finish(&mut level.product);
                level.sum.add_operator(place);
            }
            Token::Multiplicative => level.product.add_operator(place),
            Token::Link => {}
            _ if level.has_operand && is_suffix => return,
            _ => {
                // An operand after an operand begins the next statement, which must not be read as
                // the arguments of the inserted call.
                if level.has_operand && self.finish_level(level) {
                    self.insertions.push((self.end, ";".into()));
                }
                level.sum.start.get_or_insert(place);
                level.product.start.get_or_insert(place);
            }
        }

        level.is_prefix = matches!(token, Token::Name | Token::Open(b'('));
        level.has_operand =
            level.is_prefix || matches!(token, Token::Literal | Token::String | Token::Open(_));
    }
}

/// Rewrites each arithmetic chain of at least `length` operators as statements, so that Luau does
/// not run out of registers. Returns `None` if the script has no such chain, or has an interpolated
/// string or an unmatched closing bracket, which this scanner cannot read.
pub fn split(text: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut splitter = Splitter {
        length,
        name: format!("_{}", sha1_hex(text)),
        insertions: Vec::new(),
        end: 0,
        last_vararg: None,
    };

    let mut level = Level::default();
    let mut outer = Vec::new();
    let mut place = 0;
    while place < text.len() {
        let (len, token) = next_token(&text[place..]);
        if let Some(token) = token {
            splitter.read(&mut level, token, place);
            match (token, &text[place..place + len]) {
                (Token::Open(_), _) => outer.push(std::mem::take(&mut level)),
                (Token::Close, _) => {
                    splitter.last_vararg = level.outer_vararg.unwrap_or(splitter.last_vararg);
                    level = outer.pop()?;
                }
                (_, b"function") => _ = level.outer_vararg.get_or_insert(splitter.last_vararg),
                (_, b"...") => splitter.last_vararg = Some(place),
                // An interpolated string of Luau holds both text and code.
                (_, b"`") => return None,
                _ => {}
            }
            splitter.end = place + len;
        }
        place += len;
    }
    splitter.finish_level(&mut level);

    let mut out = Vec::new();
    let mut copied = 0;
    for (place, inserted) in &splitter.insertions {
        out.extend_from_slice(text.get(copied..*place)?);
        out.extend_from_slice(inserted.as_bytes());
        copied = *place;
    }
    (!out.is_empty()).then(|| [&out, &text[copied..]].concat())
}
