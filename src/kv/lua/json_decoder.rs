//! `cjson.decode`. Like the original, it takes any bytes in strings, and reads numbers as C does.

use mlua::{Error, Lua, Result, Table, Value};

use super::engine::Run;
use super::formats::MAX_DEPTH;

enum Token {
    /// One of `{}[]:,`.
    Mark(u8),
    Value(Value),
    End,
    Invalid(&'static str),
}

impl Token {
    /// The name in an error.
    fn name(&self) -> &'static str {
        match self {
            Self::Mark(b'{') => "T_OBJ_BEGIN",
            Self::Mark(b'}') => "T_OBJ_END",
            Self::Mark(b'[') => "T_ARR_BEGIN",
            Self::Mark(b']') => "T_ARR_END",
            Self::Mark(b':') => "T_COLON",
            Self::Mark(_) => "T_COMMA",
            Self::Value(Value::String(_)) => "T_STRING",
            Self::Value(Value::Number(_)) => "T_NUMBER",
            Self::Value(Value::Boolean(_)) => "T_BOOLEAN",
            Self::Value(_) => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(why) => why,
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    run: &'a Run,
    text: &'a [u8],
    /// The offsets of the last token or its error, and of the next byte.
    start: usize,
    next: usize,
}

pub fn decode(lua: &Lua, run: &Run, text: &[u8]) -> Result<Value> {
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err(Error::runtime("JSON parser does not support UTF-16 or UTF-32"));
    }

    let mut decoder = Decoder { lua, run, text, start: 0, next: 0 };
    let first = decoder.token()?;
    let value = decoder.value(first, 1)?;
    match decoder.token()? {
        Token::End => Ok(value),
        other => Err(decoder.expected("the end", &other)),
    }
}

impl Decoder<'_> {
    fn expected(&self, what: &str, found: &Token) -> Error {
        let found = found.name();
        let place = self.start + 1;
        Error::runtime(format!("Expected {what} but found {found} at character {place}"))
    }

    fn value(&mut self, first: Token, depth: usize) -> Result<Value> {
        match first {
            Token::Value(value) => Ok(value),
            Token::Mark(b'[' | b'{') if depth > self.run.json.get().decode_depth.min(MAX_DEPTH) => {
                Err(Error::runtime(format!(
                    "Found too many nested data structures ({depth}) at character {}",
                    self.next
                )))
            }
            Token::Mark(b'[') => self.table(b']', depth).map(Value::Table),
            Token::Mark(b'{') => self.table(b'}', depth).map(Value::Table),
            other => Err(self.expected("value", &other)),
        }
    }

    /// Reads an array or an object up to its closing bracket, `end`.
    fn table(&mut self, end: u8, depth: usize) -> Result<Table> {
        let table = self.lua.create_table()?;
        let mut token = self.token()?;
        if matches!(token, Token::Mark(mark) if mark == end) {
            return Ok(table);
        }

        loop {
            if end == b']' {
                table.raw_push(self.value(token, depth + 1)?)?;
            } else {
                let Token::Value(key @ Value::String(_)) = token else {
                    return Err(self.expected("object key string", &token));
                };
                let first = match self.token()? {
                    Token::Mark(b':') => self.token()?,
                    other => return Err(self.expected("colon", &other)),
                };
                table.raw_set(key, self.value(first, depth + 1)?)?;
            }

            token = match self.token()? {
                Token::Mark(b',') => self.token()?,
                Token::Mark(mark) if mark == end => return Ok(table),
                other if end == b']' => return Err(self.expected("comma or array end", &other)),
                other => return Err(self.expected("comma or object end", &other)),
            };
        }
    }

    fn token(&mut self) -> Result<Token> {
        self.run.check()?;
        self.next += count(&self.text[self.next..], |byte| b" \t\n\r".contains(byte));
        self.start = self.next;

        let rest = &self.text[self.next..];
        let (token, len) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Mark(*mark), 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Value(Value::Boolean(true)), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Value(Value::Boolean(false)), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Value(Value::NULL), 4),
            _ => self.number(rest),
        };
        self.next += len;
        Ok(token)
    }

    fn number(&self, text: &[u8]) -> (Token, usize) {
        let is_lenient = self.run.json.get().decodes_invalid_numbers == 1;
        let is_json = match text.strip_prefix(b"-").unwrap_or(text) {
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] | [b'i' | b'I' | b'n' | b'N', ..] => false,
            _ => text[0] != b'+',
        };
        let is_number = matches!(text[0], b'-' | b'0'..=b'9');

        match leading_number(text) {
            Some((number, len)) if is_json && is_number || !is_json && is_lenient => {
                (Token::Value(Value::Number(number)), len)
            }
            _ if is_number || text[0] == b'+' && is_lenient => {
                (Token::Invalid("invalid number"), 0)
            }
            _ => (Token::Invalid("invalid token"), 0),
        }
    }

    fn string(&mut self) -> Result<Token> {
        let mut bytes = Vec::new();
        self.next += 1;

        let why = loop {
            self.run.check()?;
            let rest = &self.text[self.next..];
            let plain = count(rest, |byte| !matches!(byte, b'"' | b'\\' | 0));
            bytes.extend_from_slice(&rest[..plain]);
            self.next += plain;

            self.next += match &rest[plain..] {
                [b'"', ..] => {
                    self.next += 1;
                    return Ok(Token::Value(Value::String(self.lua.create_string(bytes)?)));
                }
                escape @ [b'\\', b'u', ..] => {
                    let Some(character) = unicode(escape) else {
                        break "invalid unicode escape code";
                    };
                    bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
                    6 * character.len_utf16()
                }
                [b'\\', after @ ..] => {
                    let place =
                        b"\"\\/bfnrt".iter().position(|letter| after.first() == Some(letter));
                    let Some(place) = place else {
                        break "invalid escape code";
                    };
                    bytes.push(b"\"\\/\x08\x0c\n\r\t"[place]);
                    2
                }
                _ => break "unexpected end of string",
            };
        };

        self.start = self.next;
        Ok(Token::Invalid(why))
    }
}

/// The number of leading bytes that pass a test.
fn count(text: &[u8], test: impl Fn(&u8) -> bool) -> usize {
    text.iter().position(|byte| !test(byte)).unwrap_or(text.len())
}

/// Reads `\uXXXX`, or two of them that form a surrogate pair.
fn unicode(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let add = |unit: u16, digit: &u8| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16);
        escape.strip_prefix(b"\\u")?.iter().try_fold(0, add)
    });
    char::decode_utf16(units).next()?.ok()
}

/// Reads a number from the start of a text as `strtod` does, and returns its length too.
fn leading_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text[0], b'+' | b'-'));
    let rest = &text[sign..];
    let is_word = |word: &&str| {
        let start = rest.get(..word.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    };

    let len = match (["infinity", "inf", "nan"].into_iter().find(is_word), rest) {
        (Some(word), _) => word.len(),
        (_, [b'0', b'x' | b'X', digits @ ..]) if let Some((number, len)) = hexadecimal(digits) => {
            let is_negative = text[0] == b'-';
            return Some((if is_negative { -number } else { number }, sign + 2 + len));
        }
        _ => {
            let len = mantissa_length(rest, u8::is_ascii_digit);
            len + exponent_length(&rest[len..], b'e')
        }
    };
    let number = str::from_utf8(&text[..sign + len]).ok()?.parse().ok()?;
    Some((number, sign + len))
}

/// As [`leading_number`], after `0x`.
fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let len = mantissa_length(text, u8::is_ascii_hexdigit);
    let end = len + exponent_length(&text[len..], b'p');
    let exponent = str::from_utf8(text.get(len + 1..end).unwrap_or(b"0")).ok()?;
    let fraction = text[..len].iter().skip_while(|byte| **byte != b'.').skip(1);
    let exponent = exponent.parse::<f64>().ok()? - 4.0 * fraction.count() as f64;

    let digits = text[..len].iter().flat_map(|byte| char::from(*byte).to_digit(16));
    let mut digits = digits.skip_while(|digit| *digit == 0);
    // An integer is rounded only once, and digits beyond these cannot change the result much.
    let first = digits.by_ref().take(31);
    let mantissa = first.fold(0_u128, |all, digit| all << 4 | u128::from(digit));
    let scale = (exponent + 4.0 * digits.count() as f64).exp2();

    let has_digits = text[..len].iter().any(u8::is_ascii_hexdigit);
    has_digits.then_some((mantissa as f64 * scale, end))
}

fn mantissa_length(text: &[u8], is_digit: fn(&u8) -> bool) -> usize {
    let whole = count(text, is_digit);
    match &text[whole..] {
        [b'.', fraction @ ..] => whole + 1 + count(fraction, is_digit),
        _ => whole,
    }
}

/// 0 unless the text begins with an exponent, which has this letter.
fn exponent_length(text: &[u8], letter: u8) -> usize {
    let start = 1 + usize::from(matches!(text, [_, b'+' | b'-', ..]));
    let digits = count(text.get(start..).unwrap_or_default(), u8::is_ascii_digit);
    if digits > 0 && text[0].eq_ignore_ascii_case(&letter) { start + digits } else { 0 }
}
