//! Parses and formats durations: 500ms, 10s, 1.5s, 5m, 1h30m, 7d.

use std::time::Duration;

use crate::util::input;

/// The maximum duration in seconds: 100 years, so that sums cannot overflow.
const LONGEST: f64 = 100.0 * 365.0 * 24.0 * 3600.0;

/// Parses a duration; the default unit is seconds.
pub fn parse(text: &str) -> Result<Duration, String> {
    let wrong = "expected a duration such as 500ms, 10s, 5m, 1h30m or 7d";
    let time = input::duration(text, Duration::from_secs(1)).ok_or(wrong)?;
    match time.as_secs_f64() {
        ..0.001 => Err("the minimum duration is 1ms".into()),
        seconds if seconds > LONGEST => Err("the maximum duration is 100 years (876000h)".into()),
        _ => Ok(time),
    }
}

/// Formats a duration so that [`parse`] reads it back, to the millisecond.
pub fn shown(time: Duration) -> String {
    let ms = time.as_millis();
    match ms {
        0..1000 => format!("{ms}ms"),
        _ if ms.is_multiple_of(3_600_000) => format!("{}h", ms / 3_600_000),
        _ if ms.is_multiple_of(60_000) => format!("{}m", ms / 60_000),
        _ if ms.is_multiple_of(1000) => format!("{}s", ms / 1000),
        _ => {
            let digits = format!("{}.{:03}", ms / 1000, ms % 1000);
            format!("{}s", digits.trim_end_matches('0'))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_with_units_are_parsed() {
        let ms = |text| parse(text).map(|duration| duration.as_millis());
        for (text, expected) in [
            ("500ms", 500),
            ("10s", 10_000),
            ("10", 10_000),
            ("1.5s", 1500),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("1h30m", 5_400_000),
            ("7d", 604_800_000),
            ("876000h", 876_000 * 3_600_000),
        ] {
            assert_eq!(ms(text), Ok(expected), "{text}");
        }
        for text in [
            "", "s", "-1s", "1e3s", "inf", "NaN", "1w", "1h30", "1 s", "1.2.3s", "0", "876001h",
            "ß",
        ] {
            assert!(ms(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_formatted_duration_parses_back() {
        for (ms, text) in [
            (0, "0ms"),
            (950, "950ms"),
            (9000, "9s"),
            (9500, "9.5s"),
            (90_050, "90.05s"),
            (61_000, "61s"),
            (120_000, "2m"),
            (7_200_000, "2h"),
        ] {
            let time = Duration::from_millis(ms);
            assert_eq!(shown(time), text);
            assert!(ms == 0 || parse(text) == Ok(time), "{text}");
        }
    }
}
