//! The settings of the consensus core.

use super::configuration::Configuration;
use super::types::{DirectoryId, MemberId, NodeId};

/// The settings of one node. Times are counted in ticks; the caller decides how long a tick is.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this node; never 0.
    pub id: NodeId,
    /// The id of this node's data directory.
    pub dir: DirectoryId,
    /// The initial members, including this node; used until the log has a configuration. Empty on a
    /// node that joins an existing cluster.
    pub founding: Configuration,
    /// Whether the data directory is already admitted as a founder's. If not, the node responds
    /// only to requests addressed to this directory until [`Raft::admit`](super::Raft::admit): it
    /// may have lost votes and entries with an earlier one.
    pub admitted: bool,
    /// The highest cluster version that the state machine supports, from 1. The core only reports
    /// it to the leader's [`MemberProgress`](super::MemberProgress).
    pub max_version: u32,
    /// The minimum election timeout; timeouts are randomized up to twice this (paper 5.2). A node
    /// refuses votes for this long after hearing from a leader (thesis 4.2.3).
    pub election_ticks: u32,
    /// The heartbeat interval.
    pub heartbeat_ticks: u32,
    /// The length of a tick, in milliseconds.
    pub tick_ms: u64,
    /// Seeds the election timeouts. Must differ between nodes, or split votes would repeat.
    pub seed: u64,
    /// The maximum size of the entries in one append. A single larger entry is still sent.
    pub max_append_bytes: usize,
    /// The limit on unacknowledged entry bytes per follower. The last message may exceed it.
    pub max_inflight_bytes: usize,
    /// The limit on unacknowledged appends per follower.
    pub max_inflight_messages: usize,
    /// The leader refuses proposals while its uncommitted entries have more bytes than this.
    pub max_uncommitted_bytes: usize,
    /// Bytes of entries to retain in memory after a snapshot, for slightly lagging followers.
    pub trailing_bytes: usize,
    /// Whether to keep fully replicated entries in memory until a snapshot covers them. No member
    /// needs them again, so only tests that compare logs enable this.
    pub keeps_matched: bool,
    /// The maximum size of a snapshot chunk.
    pub snapshot_part_bytes: u64,
    /// The limit on unacknowledged snapshot bytes per follower.
    pub snapshot_window_bytes: u64,
    /// How many reads may wait for their confirmation; further reads are refused.
    pub max_pending_reads: usize,
}

impl Config {
    /// The settings of a node with the usual timing and limits: a tick of 10 ms, heartbeats every
    /// 50 ms, elections after 250 to 500 ms of silence.
    ///
    /// `dir` is taken from `founding`. If that has none for the node, the caller must set it.
    pub fn new(id: NodeId, founding: Configuration, seed: u64) -> Self {
        let dir = founding.contact(id).and_then(|member| member.dir);
        Self {
            id,
            dir: dir.unwrap_or(MemberId::plain(id).dir),
            founding,
            admitted: true,
            max_version: 1,
            election_ticks: 25,
            heartbeat_ticks: 5,
            tick_ms: 10,
            seed,
            max_append_bytes: 1 << 20,
            max_inflight_bytes: 8 << 20,
            max_inflight_messages: 256,
            max_uncommitted_bytes: 64 << 20,
            trailing_bytes: 8 << 20,
            keeps_matched: false,
            snapshot_part_bytes: 256 << 10,
            snapshot_window_bytes: 1 << 20,
            max_pending_reads: 16_384,
        }
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// A message that names the setting.
    pub fn validate(&self) -> Result<(), String> {
        if !self.founding.is_empty() {
            let wrong = |problem| format!("invalid cluster member list: {problem}");
            self.founding.validate().map_err(wrong)?;
        }

        let rules = [
            (self.id != 0, "the node id must not be 0"),
            (
                self.founding.is_empty() || self.founding.contact(self.id).is_some(),
                "the cluster does not list this node's own id",
            ),
            (self.heartbeat_ticks >= 1, "heartbeat_ticks must be at least 1"),
            (
                self.election_ticks > 2 * self.heartbeat_ticks,
                "election_ticks must be more than twice heartbeat_ticks, or one lost heartbeat \
                 would depose a leader",
            ),
            (self.tick_ms >= 1, "tick_ms must be at least 1"),
            (self.max_append_bytes >= 1, "max_append_bytes must be at least 1"),
            (self.max_inflight_bytes >= 1, "max_inflight_bytes must be at least 1"),
            (self.max_inflight_messages >= 1, "max_inflight_messages must be at least 1"),
            (
                self.snapshot_part_bytes >= 1 && self.snapshot_window_bytes >= 1,
                "snapshot_part_bytes and snapshot_window_bytes must be at least 1",
            ),
            (self.max_uncommitted_bytes >= 1, "max_uncommitted_bytes must be at least 1"),
        ];

        match rules.iter().find(|(holds, _)| !holds) {
            None => Ok(()),
            Some((_, problem)) => Err((*problem).to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validated(adjust: impl FnOnce(&mut Config)) -> Result<(), String> {
        let mut config = Config::new(1, Configuration::of_voters(1..=3), 7);
        adjust(&mut config);
        config.validate()
    }

    #[test]
    fn an_invalid_setting_is_refused_by_name() {
        let assert_refused = |name: &str, adjust: fn(&mut Config)| {
            let problem = validated(adjust).expect_err(name);
            assert!(problem.contains(name), "{problem}");
        };

        assert_refused("member list", |c| c.founding = Configuration::of_voters([1, 1]));
        assert_refused("node id", |c| c.id = 0);
        assert_refused("own id", |c| c.id = 4);
        assert_refused("heartbeat_ticks", |c| c.heartbeat_ticks = 0);
        assert_refused("tick_ms", |c| c.tick_ms = 0);
        assert_refused("max_append_bytes", |c| c.max_append_bytes = 0);
        assert_refused("max_inflight_bytes", |c| c.max_inflight_bytes = 0);
        assert_refused("max_inflight_messages", |c| c.max_inflight_messages = 0);
        assert_refused("max_uncommitted_bytes", |c| c.max_uncommitted_bytes = 0);
        assert_refused("snapshot_part_bytes", |c| c.snapshot_part_bytes = 0);
        assert_refused("snapshot_window_bytes", |c| c.snapshot_window_bytes = 0);
    }

    #[test]
    fn the_election_timeout_must_outlast_one_lost_heartbeat() {
        for (heartbeat_ticks, election_ticks, is_valid) in
            [(1, 2, false), (1, 3, true), (5, 10, false), (5, 11, true)]
        {
            let result = validated(|config| {
                config.heartbeat_ticks = heartbeat_ticks;
                config.election_ticks = election_ticks;
            });
            assert_eq!(result.is_ok(), is_valid, "{heartbeat_ticks} and {election_ticks} ticks");
        }
    }
}
