//! Runs the tests of the distributed-systems course (MIT 6.5840) under their original names, in
//! virtual time and from several seeds. They run the production code on simulated disks, using the
//! simulator's `Lab`. The same tests on real threads are in `verify/tests/threads`.
//!
//! Counts, limits and timeouts are the course's unless a test says otherwise. That includes its
//! election timeout of 1,000 ms, twice raftkv's longest. In all tests:
//!
//! - Messages to a disconnected server are dropped silently. Nodes exchange one-way messages, so
//!   there is no call that could fail.
//! - A crash is a power failure: unsynced writes are randomly lost, torn or kept. The course keeps
//!   everything that was saved.
//! - The course's index is a position among commands. The empty entry that starts each term and the
//!   opening of a session have a log index but no position.
//! - The course's limits on requests hold even though heartbeats are separate messages every 50 ms
//!   and pre-votes precede votes. Concurrent commands share a message.
//!
//! `RAFTKV_LAB_SEEDS=n` runs `n` seeds of each test instead of five, `RAFTKV_LAB_SEED=s` runs seed
//! `s` alone and prints its trace.

mod availability;
mod moves;
mod outages;
mod repeatable;
mod scripts;
mod seeds;

/// Generates a test for each scenario, which runs it from several seeds.
macro_rules! tests {
    ($($family:ident { $($name:ident: $servers:literal $(, $clients:literal)?;)* })*) => {
        $(
            mod $family {
                $(
                    #[test]
                    fn $name() {
                        let test = crate::seeds::Test {
                            servers: $servers,
                            clients: 0 $(+ $clients)?,
                            body: raftkv_verify::course::$family::$name,
                        };
                        test.run(concat!(stringify!($family), "::", stringify!($name)));
                    }
                )*
            }
        )*
    };
}
raftkv_verify::scenarios!(tests);
