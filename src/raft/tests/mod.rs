//! Tests of the core: clusters of cores in one thread, their disks and their network in between.

mod admission;
mod changes;
mod describe;
pub(crate) mod dice;
mod durable_commit;
mod failover;
mod figure_eight;
mod follower_reads;
mod golden;
mod harness;
mod holding;
mod hostile;
mod log_memory;
mod paper;
mod rejoining;
mod removed;
mod repair;
mod replication;
mod second_bootstrap;
mod silent_followers;
mod slow_links;
mod snapshots;
mod successors;
mod swarm;
mod time;
mod together;
mod transfers;
