//! Numbers as Redis reads and writes them.

use std::fmt::{self, Write};

use super::Value;

pub const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub const NOT_A_FLOAT: &str = "ERR value is not a valid float";

/// Parses an integer: no plus sign, spaces or leading zeros.
pub fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_number = match digits {
        [b'0'] => text.len() == 1,
        [b'1'..=b'9', rest @ ..] => rest.len() < 19 && rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };

    // 19 digits fit into a `u64`.
    let add = |number: u64, digit: &u8| number * 10 + u64::from(digit - b'0');
    let magnitude = is_number.then(|| digits.iter().fold(0, add))?;
    if digits.len() < text.len() {
        0_i64.checked_sub_unsigned(magnitude)
    } else {
        magnitude.try_into().ok()
    }
}

/// Parses an integer argument, or returns the error reply.
pub fn integer_arg(word: &[u8]) -> Result<i64, Value> {
    integer(word).ok_or(Value::error(NOT_AN_INTEGER))
}

/// Parses a timeout in milliseconds.
pub fn timeout_arg(word: &[u8]) -> Result<u64, Value> {
    let ms = integer(word).ok_or(Value::error("ERR timeout is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| Value::error("ERR timeout is negative"))
}

/// Parses a float. NaN is refused, as are finite numbers that would round to infinity or zero.
pub fn float(text: &[u8]) -> Option<f64> {
    let number = lenient_float(text).filter(|_| !text.is_empty() && text[0] != b' ')?;
    let mantissa = text.split(|byte| matches!(byte, b'e' | b'E')).next()?;
    let is_nonzero = mantissa.iter().any(|byte| matches!(byte, b'1'..=b'9'));
    let is_out_of_range = is_nonzero && (number.is_infinite() || number == 0.0);
    (!is_out_of_range).then_some(number)
}

/// Parses a float as C's `strtod` does: leading spaces are skipped, and empty text is 0.
pub fn lenient_float(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    let text = str::from_utf8(text).ok()?.trim_start();
    let hex = || u64::from_str_radix(text.strip_prefix("0x")?, 16).ok();
    let number = text.parse().ok().or_else(|| hex().map(|integer| integer as f64));
    number.filter(|number: &f64| !number.is_nan())
}

/// Formats a float as C's `%.{digits}g` does.
pub fn format_float(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    if number.fract() == 0.0 && number != 0.0 && number.abs() < 1e14 && digits >= 14 {
        return (number as i64).to_string();
    }

    let trimmed = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_string()
        } else {
            text.to_string()
        }
    };

    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i64 = exponent.parse().unwrap_or(0);
    if (-4..digits as i64).contains(&exponent) {
        trimmed(&format!("{number:.*}", (digits as i64 - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trimmed(mantissa))
    }
}

/// The text of a number or a stream id, which needs no allocation.
#[derive(Clone, Copy)]
pub struct ShortText {
    bytes: [u8; Self::CAPACITY],
    len: usize,
}

impl ShortText {
    /// Two numbers of 64 bits, and a separator.
    const CAPACITY: usize = 41;

    /// Concatenates parts that fit.
    #[inline]
    pub fn of(parts: &[&[u8]]) -> Self {
        let mut text = Self { bytes: [0; Self::CAPACITY], len: 0 };
        parts.iter().for_each(|part| text.push(part));
        text
    }

    #[inline]
    fn push(&mut self, part: &[u8]) {
        self.bytes[self.len..][..part.len()].copy_from_slice(part);
        self.len += part.len();
    }
}

impl AsRef<[u8]> for ShortText {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl fmt::Write for ShortText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text.as_bytes());
        Ok(())
    }
}

/// Formats a float as Redis does from 7.2: with the fewest digits that parse to the same number.
///
/// The digits come from `core::fmt`. Faster libraries round to even if two candidates are equally
/// close, which would change replies that are logged.
pub fn format_shortest(number: f64) -> ShortText {
    const ZEROS: &[u8] = b"0000000";
    let mut buffer = itoa::Buffer::new();
    let sign: &[u8] = if number.is_sign_negative() { b"-" } else { b"" };
    let magnitude = number.abs();
    if number.is_nan() {
        return ShortText::of(&[b"nan"]);
    } else if number.is_infinite() {
        return ShortText::of(&[sign, b"inf"]);
    } else if magnitude <= (1_u64 << 62) as f64 && magnitude as i64 as f64 == magnitude {
        return ShortText::of(&[sign, buffer.format(magnitude as i64).as_bytes()]);
    }

    let mut scientific = ShortText::of(&[]);
    write!(scientific, "{magnitude:e}").expect("writing to memory does not fail");
    let mut parts = scientific.as_ref().rsplitn(2, |byte| *byte == b'e');
    let exponent = parts.next().and_then(integer).unwrap_or(0);
    let mantissa = parts.next().unwrap_or_default();
    let (first, rest) = (&mantissa[..1], mantissa.get(2..).unwrap_or_default());

    // The power of ten of the last digit.
    let last = exponent - rest.len() as i64;
    if last > 7 || last < -6 && exponent.abs() >= 4 {
        let mark: &[u8] = if exponent < 0 { b"e" } else { b"e+" };
        ShortText::of(&[sign, mantissa, mark, buffer.format(exponent).as_bytes()])
    } else if last >= 0 {
        ShortText::of(&[sign, first, rest, &ZEROS[..last as usize]])
    } else if exponent >= 0 {
        let (whole, fraction) = rest.split_at(exponent as usize);
        ShortText::of(&[sign, first, whole, b".", fraction])
    } else {
        ShortText::of(&[sign, b"0.", &ZEROS[..(-exponent - 1) as usize], first, rest])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_are_formatted_as_in_c() {
        for (number, digits, text) in [
            (1.1, 17, "1.1000000000000001"),
            (1.1, 14, "1.1"),
            (-3.0, 17, "-3"),
            (0.0, 17, "0"),
            (1e15, 14, "1e+15"),
            (1e15, 17, "1000000000000000"),
            (0.000_012_5, 14, "1.25e-05"),
            (f64::NEG_INFINITY, 17, "-inf"),
        ] {
            assert_eq!(format_float(number, digits), text);
        }
    }

    /// The rule, written with the formats of the standard library.
    fn shortest_by_rule(number: f64) -> String {
        if !number.is_finite() || number == 0.0 {
            return number.to_string().to_ascii_lowercase();
        }
        if number.fract() == 0.0 && number.abs() <= (1_u64 << 62) as f64 {
            return (number as i64).to_string();
        }
        let scientific = format!("{number:e}");
        let (mantissa, exponent) = scientific.split_once('e').unwrap();
        let exponent: i64 = exponent.parse().unwrap();
        match exponent + 1 - mantissa.bytes().filter(u8::is_ascii_digit).count() as i64 {
            -6..=7 => number.to_string(),
            ..-6 if exponent.abs() < 4 => number.to_string(),
            _ => format!("{mantissa}e{exponent:+}"),
        }
    }

    #[test]
    fn the_shortest_text_follows_its_rule() {
        let special = [0.0, f64::NAN, f64::INFINITY, f64::MAX, 5e-324, 2_f64.powi(50) + 0.25];
        let decimal = (-30..30).flat_map(|exponent| {
            let digits = (1..=17).map(|len| &"12345678901234567"[..len]);
            digits.map(move |digits| format!("{digits}e{exponent}").parse().unwrap())
        });
        let random = (0..20_000_u64).map(|n| f64::from_bits(n.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        for number in special.into_iter().chain(decimal).chain(random).flat_map(|n| [n, -n]) {
            let text = format_shortest(number);
            assert_eq!(str::from_utf8(text.as_ref()).unwrap(), shortest_by_rule(number));
        }
    }

    /// The texts are those of Redis 8.8.
    #[test]
    fn the_shortest_text_changes_its_form_where_redis_does() {
        let largest_whole = (1_u64 << 62) as f64;
        for (number, expected) in [
            (largest_whole.next_down(), "4611686018427387392"),
            (largest_whole, "4611686018427387904"),
            (largest_whole.next_up(), "4611686018427389000"),
            (1.234_567_890_123e19, "12345678901230000000"),
            (1e25, "1e+25"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (0.001_234_567, "0.001234567"),
            (0.000_123_456_7, "1.234567e-4"),
            (1_234.123_456_7, "1234.1234567"),
            (12_345.123_456, "12345.123456"),
            (12_345.123_456_7, "1.23451234567e+4"),
        ] {
            assert_eq!(str::from_utf8(format_shortest(number).as_ref()).unwrap(), expected);
        }
    }

    #[test]
    fn floats_outside_the_range_are_refused() {
        for text in ["", " 1", "1 ", "nan", "1e999", "1e-999", "x"] {
            assert_eq!(float(text.as_bytes()), None, "{text}");
        }
        assert_eq!(float(b"+inf"), Some(f64::INFINITY));
        assert_eq!(float(b"0e999"), Some(0.0));
    }
}
