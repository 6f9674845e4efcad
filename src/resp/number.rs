//! Numbers as Redis reads and writes them.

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

/// Formats a float as Redis does from 7.2: with the fewest digits that parse to the same number.
pub fn format_shortest(number: f64) -> String {
    if !number.is_finite() || number == 0.0 {
        return number.to_string().to_ascii_lowercase();
    }
    if number.fract() == 0.0 && number.abs() <= (1_u64 << 62) as f64 {
        return (number as i64).to_string();
    }

    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i64 = exponent.parse().unwrap_or(0);
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i64;

    // The power of ten of the last digit.
    let is_plain = match exponent + 1 - digits {
        -6..=7 => true,
        ..-6 => exponent.abs() < 4,
        _ => false,
    };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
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

    #[test]
    fn floats_outside_the_range_are_refused() {
        for text in ["", " 1", "1 ", "nan", "1e999", "1e-999", "x"] {
            assert_eq!(float(text.as_bytes()), None, "{text}");
        }
        assert_eq!(float(b"+inf"), Some(f64::INFINITY));
        assert_eq!(float(b"0e999"), Some(0.0));
    }
}
