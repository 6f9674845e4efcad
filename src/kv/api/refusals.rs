//! The refusals that clients recognize by their text. A client must understand the nodes of other
//! releases, so these never change.

pub(crate) use crate::machine::{OVER_QUOTA, OVER_SHARE};

/// How the refusal of a native request for a collection begins.
pub(crate) const WRONG_TYPE: &str = "wrong type";

/// The refusal of a Redis query below cluster version 5.
pub(crate) const NOT_UPGRADED: &str = "this command needs cluster version 5: upgrade all nodes";

/// The reply to a request that *was* executed, but whose response is lost. Up to cluster version 5
/// that is possible, and the reply is a refusal.
pub(crate) const RESPONSE_LOST: &str = "the replies to this request do not fit into a message";

/// The refusal of the first part of a large request, while others take the room.
/// The sender may retry.
pub(crate) const UPLOADS_FULL: &str = "other large requests are in progress";

/// The refusal of a large request whose earlier parts are missing.
pub(crate) const UPLOAD_LOST: &str =
    "the large request was not executed, because its upload was refused or has expired; retry it";
