//! The default server addresses: three local nodes, or `kvnode --dev` alone on the first.

use super::error::Failure;
use crate::client::settings::DEFAULT_SERVERS;
use crate::client::{AttemptError, Clerk, EndpointError, Error};
use crate::wire::client::Status;

/// The cluster name of `kvnode --dev`.
pub const DEV_CLUSTER: &str = "raftkv-dev";

/// The advice for when no default address is reachable.
pub const HINT: &str =
    "start a local server with kvnode --dev, or name your servers with --cluster";

/// Whether the client knows exactly the default addresses. Comparing by value also covers a kvcli
/// under `lock` or `watch`, which inherits them in `RAFTKV_CLUSTER`.
pub fn are_used(clerk: &Clerk) -> bool {
    clerk.servers().join(",") == DEFAULT_SERVERS
}

/// Whether `status` is from `kvnode --dev` at the first default address.
pub fn is_dev_node(clerk: &Clerk, status: &Status) -> bool {
    let members = status.members.iter().map(|(_, address)| address.as_str());
    status.cluster == DEV_CLUSTER
        && are_used(clerk)
        && members.eq(DEFAULT_SERVERS.split(',').take(1))
}

/// Appends [`HINT`] if the command failed because no default address was reachable.
pub fn add_hint(clerk: &Clerk, failure: Failure) -> Failure {
    let is_unreached = |last: &EndpointError| matches!(last.word, AttemptError::NotSent(_));
    if let Failure::Client(error) | Failure::Partly { error, .. } = &failure
        && matches!(error, Error::Unavailable { asked, .. } if asked.iter().all(is_unreached))
        && are_used(clerk)
    {
        return Failure::unavailable(format!("{failure} (hint: {HINT})"));
    }
    failure
}
