//! Watches of a Clerk that gets no answer.

use std::time::Duration;

use crate::client::{Clerk, Ended, Error, Options};
use crate::kv::Watch;

/// Each call began to count again for how long no server had answered. So who waited a second at a
/// time was told forever that nothing has changed.
#[test]
fn a_watcher_that_polls_with_short_timeouts_reports_an_unreachable_cluster() {
    let nobody = super::server::dead_address();
    let options = Options { deadline: Duration::from_millis(300), ..Options::default() };
    let clerk = Clerk::with_options([nobody], options).unwrap();
    let mut watcher = clerk.watch(Watch::key("k", 1));
    let mut calls = (0..100).map(|_| watcher.next_within(Duration::from_millis(20)));
    let ended = calls.find(|result| !matches!(result, Err(Ended::Quiet)));
    let is_told = matches!(ended, Some(Err(Ended::Failed(Error::Unavailable { .. }))));
    assert!(is_told, "{ended:?}");
}
