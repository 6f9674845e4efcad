//! `GET /du`: the report of `kvcli du`. The node reads all pages, because a position in the keys
//! can be too long for a URL.

use super::request::Request;
use super::target::{database, parameter, text_parameter};
use crate::client::SizeReport;

/// The empty report for a request. The error is the text of a 400 response.
pub fn sizes(request: &Request) -> Result<SizeReport, String> {
    let (default, most) = SizeReport::ROWS;
    let limit = match text_parameter(request, "limit").map(|text| text.parse::<u64>()) {
        None => default,
        Some(Ok(limit @ 1..)) => limit.min(most.into()) as u16,
        Some(_) => return Err("limit must be a positive integer".into()),
    };
    let prefix = parameter(request, "prefix").unwrap_or_default();
    Ok(SizeReport::new(database(request)?, prefix, limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(query: &str) -> Option<(Option<u8>, u16)> {
        let head = format!("GET /du?{query} HTTP/1.1\r\nhost: localhost\r\n\r\n");
        let head = crate::frontend::http::request::parse(head.as_bytes()).ok().flatten().unwrap();
        sizes(&head.request).ok().map(|report| (report.query.database, report.query.limit))
    }

    #[test]
    fn a_limit_must_be_positive_and_is_lowered_to_100() {
        for (limit, rows) in [(1, 1), (99, 99), (100, 100), (101, 100), (65_536, 100)] {
            assert_eq!(asked(&format!("limit={limit}")), Some((None, rows)));
        }
        for limit in ["0", "-1", "", "all"] {
            assert_eq!(asked(&format!("limit={limit}")), None, "{limit}");
        }
    }

    #[test]
    fn a_report_covers_all_databases_only_without_db() {
        let databases = ["", "db=0", "db=15", "db=16", "db="].map(|query| Some(asked(query)?.0));
        assert_eq!(databases, [Some(None), Some(Some(0)), Some(Some(15)), None, None]);
    }
}
