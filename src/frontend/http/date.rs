//! The `Date` header, which is the only use of the time of day here.

use std::time::{SystemTime, UNIX_EPOCH};

pub fn now() -> String {
    httpdate::fmt_http_date(SystemTime::now().max(UNIX_EPOCH))
}
