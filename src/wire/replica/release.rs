//! A release of raftkv as one number, so that a gauge of the status can carry it.

use std::fmt;

#[cfg(feature = "cli")]
use crate::wire::client::Status;

/// `MAJOR.MINOR.PATCH`, with three decimal digits for each part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub u64);

impl Release {
    /// The release of this program.
    pub fn own() -> Self {
        let version = env!("CARGO_PKG_VERSION");
        let numbers = version.split_once(['-', '+']).map_or(version, |(numbers, _)| numbers);
        Self::parse(numbers).expect("the package's version has three small numbers")
    }

    pub fn parse(text: &str) -> Option<Self> {
        let parts = text.split('.').map(|part| part.parse().ok().filter(|part| *part < 1000));
        let [major, minor, patch]: [u64; 3] = parts.collect::<Option<Vec<_>>>()?.try_into().ok()?;
        Some(Self(major * 1_000_000 + minor * 1000 + patch))
    }

    /// The release of a node; `None` if it reports none.
    #[cfg(feature = "cli")]
    pub fn of(status: &Status) -> Option<Self> {
        status.gauge(super::gauge::RELEASE).map(Self)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0 / 1_000_000, self.0 / 1000 % 1000, self.0 % 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_has_three_numbers_and_is_ordered_by_them() {
        let texts = ["0.9.999", "0.10.0", "0.10.1", "1.0.0"];
        let releases = texts.map(|text| Release::parse(text).unwrap());
        assert!(releases.is_sorted());
        assert_eq!(releases.map(|release| release.to_string()), texts);
        for bad in ["", "0.10", "0.10.0.1", "v0.10.0", "0.1000.0"] {
            assert_eq!(Release::parse(bad), None, "{bad}");
        }
    }
}
