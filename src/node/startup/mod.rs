//! Starts a node: opens its [`data_dir`], builds its tasks ([`parts`]), binds its port and spawns
//! its threads.

pub(crate) mod data_dir;
