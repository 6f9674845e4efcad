//! Reads a running etcd, over gRPC or its JSON gateway.

pub(super) mod client;
pub(super) mod copy;
mod gateway;
pub(super) mod inventory;
pub(super) mod pages;
pub(super) mod server;
