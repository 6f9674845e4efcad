//! The two programs as their users have them: real processes on real sockets and files, that are
//! given nonsense, killed, frozen and told to stop.
#![cfg(feature = "cli")]

mod backups;
mod bad_frames;
mod bench;
mod cluster;
mod commands;
mod connection_flood;
mod data_dirs;
mod day_one;
mod dev;
mod durability;
mod durable;
mod examples;
mod forks;
mod founders;
mod frozen_disk;
mod full_disk;
mod holding;
mod inadmissible;
mod isolation;
mod joining;
mod load;
mod members;
mod network;
mod package;
mod quarantine;
mod raw;
mod recipes;
mod recover;
mod rot;
mod scans;
mod secret;
mod self_repair;
mod settings;
mod settings_file;
mod signals;
mod slowness;
mod snapshots;
mod strace;
mod supervised;
mod syncs;
mod tls;
mod torn_tail;
mod users;
mod wiped;
