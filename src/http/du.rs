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
