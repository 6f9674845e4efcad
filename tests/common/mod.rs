//! What the integration tests share.

pub mod http;
pub mod resp;
mod users;

pub use users::add_users;
