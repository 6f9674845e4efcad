//! What a node measures and reports.
//!
//! [`stages`] times the request path, using [`histogram`] and [`round_trips`]. [`counters`] counts
//! rare events, [`charge`] accounts for execution time, [`slow_log`] logs slow requests, and
//! [`status`] builds the reports. [`survey`] assesses the cluster while there is no leader.

pub(crate) mod charge;
pub(crate) mod counters;
pub(crate) mod histogram;
pub(crate) mod round_trips;
pub(crate) mod slow_log;
pub(crate) mod stages;
pub(crate) mod status;
pub(crate) mod survey;
