//! Client connections: the native protocol, plug-in protocols (Redis, HTTP) and responses.

pub(crate) mod handler;
pub(crate) mod local;
pub(crate) mod login;
pub(crate) mod protocol;
pub(crate) mod reply;
#[cfg(any(test, feature = "unstable"))]
pub(crate) mod test_connection;
