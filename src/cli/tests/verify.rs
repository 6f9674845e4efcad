//! `kvcli verify` against a cluster that cannot compare its replicas.

use super::*;
use crate::cli::commands::verify::run;
use crate::client::{Answered, CallError, Stop};
use crate::raft::Index;
use crate::wire::client::{Answer, Ask};

struct Refusing;

impl Transport for Refusing {
    fn call(
        &self,
        _: &str,
        _: &Ask,
        _: Index,
        _: Duration,
        _: &Stop,
    ) -> Result<Answered, CallError> {
        Ok(Answer::Invalid("no checkpoints here".into()).into())
    }
}

#[test]
fn a_refused_comparison_is_not_reported_as_a_difference() {
    let clerk = Clerk::over(Arc::new(Refusing), ["one:1"], Options::default()).unwrap();
    let failure = run(&clerk, &Interrupt::that_ends()).unwrap_err();
    assert_eq!(failure.code(), exit::UNAVAILABLE);
    assert_eq!(failure.to_string(), "cannot compare the replicas: no checkpoints here");
}
