//! The messages of etcd 3.6, as protobuf and as the JSON of its gateway.
//!
//! They are written by hand, so that a build needs no `protoc`. [`define`] explains the notation.

mod auth;
mod cluster;
mod define;
mod json;
mod kv;
mod leases;
#[cfg(test)]
mod tests;
mod watch;

pub(crate) use self::{auth::*, cluster::*, json::Json, kv::*, leases::*, watch::*};
