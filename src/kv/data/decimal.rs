//! Adds decimal fractions.
//!
//! A number is a whole number of 10^-17, so sums are exact: 0.1 and 0.2 give 0.3. Only numbers that
//! are too large for that are added as floats of 64 bits. Every replica must come to the same sum,
//! and does: IEEE 754 says what the sum of two such floats is, and Rust reads and writes them
//! without rounding more than once.
//!
//! Redis, whose `INCRBYFLOAT` this serves, adds floats of 80 bits, which Rust does not have, and
//! shows up to 17 digits after the point, too.

use crate::kv::api::transaction::Failure;
use crate::kv::policy::budget;

/// How many digits a number has after the point.
const DIGITS: i64 = 17;

/// How many bytes the text of a number has at most, as in Redis. The longest sum has about 330.
pub const LONGEST: usize = (5 << 10) - 1;

/// The sum of two numbers.
///
/// # Errors
/// [`Failure::NotADecimal`] for an invalid operand, [`Failure::Infinite`] for an infinite sum.
pub fn add(left: &[u8], right: &[u8]) -> Result<String, Failure> {
    budget::work(500 + 10 * (left.len() + right.len()).min(2 * LONGEST));
    let (left, left_float) = read(left).ok_or(Failure::NotADecimal)?;
    let (right, right_float) = read(right).ok_or(Failure::NotADecimal)?;

    if let (Some(left), Some(right)) = (left, right)
        && let Some(sum) = left.checked_add(right)
    {
        return Ok(show(sum));
    }

    // Printing the largest float takes this long.
    budget::work(30_000);
    let sum = left_float + right_float;
    if sum.is_finite() { Ok(trimmed(format!("{sum:.17}"))) } else { Err(Failure::Infinite) }
}

/// Parses a number, in units of 10^-17 if it fits, and as a float.
fn read(text: &[u8]) -> Option<(Option<i128>, f64)> {
    if text.len() > LONGEST {
        return None;
    }
    let text = std::str::from_utf8(text).ok()?;
    let float: f64 = text.parse().ok()?;
    if float.is_nan() {
        return None;
    }
    Some((exact(text), float))
}

/// The exact value of a text that is a number. Digits beyond the last one that is kept are rounded.
fn exact(text: &str) -> Option<i128> {
    let (mantissa, exponent) = match text.find(['e', 'E']) {
        Some(at) => (&text[..at], text[at + 1..].parse::<i32>().ok()?),
        None => (text, 0),
    };
    let digits = mantissa.trim_start_matches(['+', '-']);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));

    // The exponent of the digit that comes next, plus one.
    let mut place = i64::from(exponent) + whole.len() as i64;
    let mut number = 0_i128;
    let mut is_rounded_up = false;
    for digit in whole.bytes().chain(fraction.bytes()) {
        let digit = char::from(digit).to_digit(10)?;
        place -= 1;
        if place >= -DIGITS {
            number = number.checked_mul(10)?.checked_add(digit.into())?;
        } else if place == -DIGITS - 1 {
            is_rounded_up = digit >= 5;
        }
    }

    if number != 0 && place > -DIGITS {
        let zeros = u32::try_from(place + DIGITS).ok()?;
        number = number.checked_mul(10_i128.checked_pow(zeros)?)?;
    }
    number = number.checked_add(is_rounded_up.into())?;
    Some(if mantissa.starts_with('-') { -number } else { number })
}

fn show(number: i128) -> String {
    let one = 10_u128.pow(DIGITS as u32);
    let (whole, fraction) = (number.unsigned_abs() / one, number.unsigned_abs() % one);
    let sign = if number < 0 { "-" } else { "" };
    trimmed(format!("{sign}{whole}.{fraction:017}"))
}

/// Strips trailing zeros and a trailing point.
fn trimmed(text: String) -> String {
    let text = text.trim_end_matches('0').trim_end_matches('.');
    if text == "-0" { "0".into() } else { text.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_sums_are_rounded_as_expected() {
        for (left, right, sum) in [
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("0.1", "0.2", "0.3"),
            ("3", "-3", "0"),
            ("-0.5", "0.25", "-0.25"),
            ("9223372036854775807", "0.25", "9223372036854775807.25"),
            ("-9223372036854775808", "-2.5", "-9223372036854775810.5"),
            ("1", "1e-17", "1.00000000000000001"),
            ("1", "1e-30", "1"),
            ("1", "1.5e-17", "1.00000000000000002"),
            ("1", "-1.4e-17", "0.99999999999999999"),
            ("0", "1.70141183460469231731687303715884105727", "1.70141183460469232"),
            (
                "0",
                "0.000000000000000015000000000000000000000000000000000000000",
                "0.00000000000000002",
            ),
            ("0.2", "0.1000000000000000000000000000000000000000", "0.3"),
            ("0", "1e-2147483648", "0"),
            ("0e2147483647", "1", "1"),
            ("1e30", "1", "1000000000000000019884624838656"),
        ] {
            assert_eq!(add(left.as_bytes(), right.as_bytes()).unwrap(), sum);
        }
        let long = "0".repeat(LONGEST + 1);
        for word in ["", "a", "1 ", " 1", "nan", "1.2.3", &long] {
            let sum = add(b"1", word.as_bytes());
            assert_eq!(sum, Err(Failure::NotADecimal), "{word:?}");
        }
        assert_eq!(add(b"1", &long.as_bytes()[1..]), Ok("1".into()));
        assert_eq!(add(b"1", b"inf"), Err(Failure::Infinite));
        assert_eq!(add(b"1", b"12e2147483647"), Err(Failure::Infinite));
        assert_eq!(add(b"1.7e308", b"1.7e308"), Err(Failure::Infinite));
    }
}
