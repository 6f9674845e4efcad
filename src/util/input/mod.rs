//! Reads text as people type and save it: files, addresses and durations.

#[cfg(feature = "cli")]
pub(crate) mod quote;

use std::io::{self, BufRead, BufReader, Read};
use std::time::Duration;

/// Windows editors put this at the start of a file.
pub(crate) const BOM: char = '\u{feff}';

/// Decodes a text file. A [`BOM`] is kept, because earlier releases took it as part of a secret.
pub(crate) fn text(bytes: Vec<u8>) -> io::Result<String> {
    refuse_utf16(&bytes)?;
    String::from_utf8(bytes).map_err(|_| invalid("it is not UTF-8 text"))
}

/// Returns the first line of a password file, without the line ending. The function reads byte by
/// byte, because on standard input a buffer would swallow the commands or the value that follow. A
/// line longer than `longest` is truncated to a little more than that length, so the caller's
/// length check still refuses the password.
pub(crate) fn password(file: impl Read, longest: usize) -> io::Result<String> {
    let mut line = Vec::new();
    BufReader::with_capacity(1, file.take(longest as u64 + 2)).read_until(b'\n', &mut line)?;
    for end in *b"\n\r" {
        line.pop_if(|last| *last == end);
    }

    let line = text(line)?;
    if line.trim_start_matches(BOM).is_empty() {
        return Err(invalid("its first line is empty"));
    }
    Ok(line)
}

pub(crate) fn refuse_utf16(head: &[u8]) -> io::Result<()> {
    match head {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..0x80, 0, 1..0x80, 0, ..] => {
            Err(invalid("it is encoded as UTF-16: save it as UTF-8"))
        }
        _ => Ok(()),
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// `HOST:PORT` without spaces around it, a URL scheme or a final slash.
pub(crate) fn address(text: &str) -> &str {
    let text = text.trim();
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    rest.trim_end_matches('/')
}

/// The [addresses](address) of a list, without empty entries.
pub(crate) fn addresses(list: &[String]) -> Vec<String> {
    let all = list.iter().map(|text| address(text));
    all.filter(|entry| !entry.is_empty()).map(str::to_string).collect()
}

/// Parses `500ms`, `1.5s`, `7d` or `1h30m`. A bare number counts in `unit`.
pub(crate) fn duration(text: &str, unit: Duration) -> Option<Duration> {
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let times = |number: &str, seconds: f64| {
        let micros = (number.parse::<f64>().ok()? * seconds * 1e6).round();
        Some(Duration::from_micros(micros as u64))
    };

    if text.chars().all(is_number) {
        return times(text, unit.as_secs_f64());
    }

    let mut rest = text;
    let mut total = Duration::ZERO;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c| !is_number(c))?);
        let (name, after) = after.split_at(after.find(is_number).unwrap_or(after.len()));
        let seconds = match name {
            "ms" => 0.001,
            "s" => 1.0,
            "m" | "min" => 60.0,
            "h" => 3600.0,
            "d" => 86_400.0,
            _ => return None,
        };
        rest = after;
        total = total.checked_add(times(number, seconds)?)?;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf_16_input_is_detected_with_or_without_a_byte_order_mark() {
        for bytes in [&b"\xff\xfea\0"[..], b"\xfe\xff\0a", b"a\0b\0"] {
            let error = text(bytes.to_vec()).unwrap_err();
            assert!(error.to_string().contains("UTF-16"), "{error}");
        }
        assert_eq!(text("\u{feff}a".into()).unwrap(), "\u{feff}a");
    }

    #[test]
    fn an_address_may_be_a_url() {
        for text in ["h:1", " h:1 ", "http://h:1/", "redis://h:1"] {
            assert_eq!(address(text), "h:1");
        }
        assert_eq!(address("https://[::1]:1"), "[::1]:1");
    }

    #[test]
    fn a_password_is_the_first_line_without_one_line_ending_and_is_never_empty() {
        for (file, expected) in [("a", "a"), (" \n", " "), ("a\r\r\n", "a\r"), ("a\rb\n", "a\rb")] {
            assert_eq!(password(file.as_bytes(), 8).unwrap(), expected);
        }
        for file in ["", "\n", "\r", "\r\n", "\u{feff}", "\u{feff}\r\n", "\nsecond"] {
            assert!(password(file.as_bytes(), 8).is_err(), "{file:?}");
        }
    }

    #[test]
    fn a_password_is_read_whole_up_to_the_limit_and_never_cut_to_fit_it() {
        for (line, ending) in
            ["123", "1234"].into_iter().flat_map(|line| [(line, "\n"), (line, "\r\n")])
        {
            let file = format!("{line}{ending}next");
            let mut rest = file.as_bytes();
            assert_eq!(password(&mut rest, 4).unwrap(), line);
            assert_eq!(rest, b"next", "{file:?}");
        }
        for file in ["12345", "12345\n", "12345\r\n", "1234\r5", "123456789"] {
            assert!(password(file.as_bytes(), 4).unwrap().len() > 4, "{file:?}");
        }
    }
}
