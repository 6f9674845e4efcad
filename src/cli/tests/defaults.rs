//! kvcli with its default addresses, over an in-memory transport.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::cli::commands::status::tests::status;
use crate::client::settings::DEFAULT_SERVERS;
use crate::client::{Answered, CallError, Stop};
use crate::raft::{Index, RoleName};
use crate::wire::client::{Answer, Ask};

/// A cluster with this many members, of which only the first responds.
struct Members(usize);

impl Transport for Members {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        _: Index,
        _: Duration,
        _: &Stop,
    ) -> Result<Answered, CallError> {
        if self.0 == 0 || !DEFAULT_SERVERS.starts_with(server) || !matches!(ask, Ask::Status) {
            return Err(CallError::NotSent("connection refused".into()));
        }
        let mut status = status(1, RoleName::Leader, 1);
        status.cluster = "raftkv-dev".into();
        status.members.truncate(self.0);
        Ok(Answer::Status(Box::new(status)).into())
    }
}

/// Returns the exit code, and standard output followed by standard error.
fn run(members: usize, servers: &str, line: &str) -> (u8, String) {
    run_over(Arc::new(Members(members)), servers, line)
}

fn run_over(transport: Arc<dyn Transport>, servers: &str, line: &str) -> (u8, String) {
    let options = Options { deadline: SHORT_TIMEOUT, ..Options::default() };
    let clerk = Clerk::over(transport, servers.split(','), options).unwrap();
    let mut session = Session::new(clerk, Interrupt::that_ends().into(), Format::Table, false);
    let (mut out, mut errors) = (Vec::new(), Vec::new());
    let code = batch::invoke(&mut session, &request(line), &mut out, &mut errors);
    (code, String::from_utf8([out, errors].concat()).unwrap())
}

#[test]
fn only_unreachable_default_addresses_suggest_a_dev_node() {
    for line in ["get k", "put k v", "member list", "status", "doctor"] {
        for servers in [DEFAULT_SERVERS, "one:1"] {
            let (code, text) = run(0, servers, line);
            assert_eq!(code, exit::UNAVAILABLE, "{line}: {text}");
            assert_eq!(text.contains("kvnode --dev"), servers == DEFAULT_SERVERS, "{text}");
        }
    }
}

#[test]
fn a_dev_node_is_healthy_but_one_node_of_three_is_not() {
    for line in ["status", "doctor"] {
        let (code, text) = run(1, DEFAULT_SERVERS, line);
        assert!(code == exit::DONE && !text.contains("7002"), "{text}");
        let (code, text) = run(3, DEFAULT_SERVERS, line);
        assert!(code == exit::UNAVAILABLE && text.contains("7002"), "{text}");
        assert!(!text.contains("kvnode --dev"), "{text}");
    }
    let (code, text) = run(1, "127.0.0.1:7001", "doctor");
    assert!(code == exit::NO && text.contains("one voter"), "{text}");
}

/// A development node whose first status request times out.
struct SlowAtFirst(AtomicBool);

impl Transport for SlowAtFirst {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        let answer = Members(1).call(server, ask, known, timeout, stop)?;
        if self.0.swap(false, Ordering::SeqCst) {
            return Err(CallError::NotSent("connected, but the handshake timed out".into()));
        }
        Ok(answer)
    }
}

#[test]
fn doctor_asks_a_node_that_timed_out_again() {
    let (code, text) = run_over(Arc::new(SlowAtFirst(true.into())), DEFAULT_SERVERS, "doctor");
    assert_eq!(code, exit::DONE, "{text}");
}
