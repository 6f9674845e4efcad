//! `kvcli verify` against a cluster that cannot compare its replicas.

use super::defaults::run_over;
use super::*;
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
    let (code, text) = run_over(Arc::new(Refusing), "one:1", "verify");
    assert_eq!(code, exit::UNAVAILABLE, "{text}");
    assert!(
        text.contains("cannot compare the replicas: no checkpoints here"),
        "{text}"
    );
}
