//! The integration tests. They are one program, so that the library's generic code is compiled and
//! linked once, and tests that wait run beside those that compute.

mod cluster;
mod common;
mod disks;
mod guarantees;
mod http;
mod locks;
mod memory;
mod node;
mod processes;
mod protocols;
mod redis;
mod snapshots;
mod upgrade;
mod watches;
