//! `kvcli status --wait`: polls the nodes until every member is ready.

use std::time::{Duration, Instant};

use super::Report;
use crate::cli::error::{Failure, tell};
use crate::cli::interrupt::Interrupt;
use crate::cli::parse::spec::Arguments;
use crate::client::Clerk;
use crate::health::text::move_command;
use crate::health::{Condition, State, gauges, without_offset};
use crate::raft::{Index, NodeId};
use crate::wire::client::Status;
use crate::wire::replica::release::Release;

const POLL: Duration = Duration::from_millis(200);

/// A follower counts as caught up once it has applied an index that was the leader's last at most
/// this long ago. Under load no follower reaches the current last index, so the wait would not end.
const MAX_LAG: Duration = Duration::from_secs(2);

/// What `status --wait` waits for, besides ready members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// The release that members must run.
    release: Option<Release>,
    /// The only member that must run it.
    upgraded: Option<NodeId>,
}

impl Wait {
    /// Reads `--wait` and `--release`.
    pub(crate) fn of(arguments: &mut Arguments) -> Result<Option<Self>, String> {
        match (arguments.flag("--wait"), arguments.take("--release")) {
            (false, None) => Ok(None),
            (false, Some(_)) => Err("--release needs --wait".into()),
            (true, None) => Ok(Some(Self::default())),
            (true, Some(text)) => Self::for_release(&String::from_utf8_lossy(&text)).map(Some),
        }
    }

    fn for_release(text: &str) -> Result<Self, String> {
        let malformed = "--release takes [ID=]RELEASE, such as 0.10.0 or 2=0.10.0";
        let (upgraded, release) = match text.split_once('=') {
            Some((id, release)) => (Some(id.parse().map_err(|_| malformed)?), release),
            None => (None, text),
        };

        let release = Release::parse(release).ok_or(malformed)?;
        Ok(Self { release: Some(release), upgraded })
    }

    /// Returns the last report and, if the timeout has passed, what is not ready in it.
    pub(crate) fn run(
        &self,
        clerk: &Clerk,
        interrupt: &Interrupt,
    ) -> Result<(Report, Option<String>), Failure> {
        let began = Instant::now();
        let mut goal = Goal::default();
        let mut printed = None;

        loop {
            let report = Report::survey(clerk)?;
            interrupt.check()?;

            let waited = began.elapsed();
            let obstacle = self.check(&report, &mut goal, waited).err();
            if obstacle.is_none() || waited >= clerk.options().deadline {
                return Ok((report, obstacle));
            }

            if waited >= MAX_LAG
                && obstacle != printed
                && let Some(why) = &obstacle
            {
                tell(&format!("kvcli: waiting: {why}"));
                printed = obstacle;
            }
            interrupt.wait(POLL);
        }
    }

    /// Fails with the first reason why the cluster is not ready.
    fn check(&self, report: &Report, goal: &mut Goal, now: Duration) -> Result<(), String> {
        let leader = report.leader_status();
        let Some(leader) = leader.filter(|_| report.health.state == State::Available) else {
            return Err(report.summary());
        };
        if let Some(id) = self.upgraded
            && leader.members.iter().all(|(member, _)| *member != id)
        {
            return Err(format!("node {id} is not a member"));
        }

        // Not the commit index: that of a new leader can lag behind acknowledged writes.
        let goal = goal.update(without_offset(leader, leader.last_index), now);
        for (id, _) in &leader.members {
            let status =
                report.status_of(*id).ok_or_else(|| format!("node {id} does not answer"))?;
            let checked = self.check_member(report, status, goal);
            checked.map_err(|why| format!("node {id} {why}"))?;
        }
        Ok(())
    }

    fn check_member(&self, report: &Report, status: &Status, goal: Index) -> Result<(), String> {
        let release = Release::of(status);
        if let Some(wanted) = self.release
            && self.upgraded.is_none_or(|id| id == status.id)
            && release != Some(wanted)
        {
            let actual = release.map(|release| format!(", but release {release}"));
            return Err(format!("does not run {wanted}{}", actual.unwrap_or_default()));
        }

        // A rolling restart that went on would leave no node that dials.
        if let Some((address, false)) = gauges::unrecorded_of(status) {
            let command = move_command(status.id, address, &status.members);
            return Err(format!("serves no data until its new address is recorded: {command}"));
        }

        let follows = status.leader == report.leader && !gauges::is_leaderless(status);
        let why = match report.health.condition(status.id) {
            Some(Condition::DiskBlocked) => "has a disk that is full or hangs",
            Some(Condition::Unheard) => "is not heard by the leader",
            Some(condition) if condition.is_lost() => "has lost its data, and has not rejoined",
            _ if !follows => "has no leader",
            _ if without_offset(status, status.applied) < goal => "has not caught up",
            _ => return Ok(()),
        };
        Err(why.into())
    }
}

/// The log index that all members must apply, and when the leader's log ended there.
#[derive(Default)]
struct Goal(Option<(Index, Duration)>);

impl Goal {
    /// Returns the goal, which becomes `last` if it is older than [`MAX_LAG`].
    fn update(&mut self, last: Index, now: Duration) -> Index {
        self.0.take_if(|(_, since)| now - *since > MAX_LAG);
        self.0.get_or_insert((last, now)).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::status::tests::status;
    use crate::raft::RoleName;
    use crate::wire::replica::gauge;

    /// Node 2 leads, node 3 is a learner, and all have applied the log up to `last`.
    fn ready(last: Index) -> Vec<Status> {
        let role = |id| if id == 2 { RoleName::Leader } else { RoleName::Follower };
        let node = |id| Status {
            learners: vec![3],
            last_index: last,
            applied: last,
            ..status(id, role(id), 5)
        };
        (1..=3).map(node).collect()
    }

    fn report(statuses: Vec<Status>) -> Report {
        let answer = |status: Status| (format!("127.0.0.1:700{}", status.id), Ok(status));
        Report::new(statuses.into_iter().map(answer).collect())
    }

    fn obstacle(wait: &Wait, change: impl FnOnce(&mut Vec<Status>)) -> String {
        let mut statuses = ready(50);
        change(&mut statuses);
        let checked = wait.check(&report(statuses), &mut Goal::default(), Duration::ZERO);
        checked.err().unwrap_or_default()
    }

    #[test]
    fn every_member_must_answer_follow_the_leader_and_have_its_whole_log() {
        let wait = Wait::default();
        assert_eq!(obstacle(&wait, |_| {}), "");
        assert_eq!(obstacle(&wait, |all| all.truncate(2)), "node 3 does not answer");
        assert_eq!(obstacle(&wait, |all| all[2].leader = None), "node 3 has no leader");
        assert_eq!(obstacle(&wait, |all| all[0].applied = 49), "node 1 has not caught up");
        assert_eq!(obstacle(&wait, |all| all[1].last_index = 51), "node 1 has not caught up");

        let full = obstacle(&wait, |all| all[2].disk.no_space = Some("full".into()));
        assert_eq!(full, "node 3 has a disk that is full or hangs");
        let unled = obstacle(&wait, |all| all[1].role = RoleName::Candidate);
        assert!(unled.starts_with("2 of 2 voters answer, no "), "{unled}");
    }

    #[test]
    fn under_load_a_member_may_trail_but_not_by_more_than_the_lag_limit() {
        for (later, is_ready) in [(MAX_LAG, true), (MAX_LAG + POLL, false)] {
            let mut goal = Goal::default();
            let mut poll = |last: Index, now| {
                let mut statuses = ready(last);
                statuses[0].applied -= 10;
                Wait::default().check(&report(statuses), &mut goal, now).is_ok()
            };
            assert!(!poll(50, Duration::ZERO));
            assert_eq!(poll(60, later), is_ready);
        }
    }

    #[test]
    fn a_release_is_required_of_the_named_member_or_else_of_all() {
        let after_first = |text| {
            let upgrade =
                |all: &mut Vec<Status>| all[0].gauges.push((gauge::RELEASE.into(), 10_000));
            obstacle(&Wait::for_release(text).unwrap(), upgrade)
        };
        assert_eq!(after_first("1=0.10.0"), "");
        assert_eq!(after_first("1=0.11.0"), "node 1 does not run 0.11.0, but release 0.10.0");
        assert_eq!(after_first("7=0.10.0"), "node 7 is not a member");
        assert_eq!(after_first("0.10.0"), "node 2 does not run 0.10.0");

        for bad in ["", "=0.10.0", "one=0.10.0", "1=", "1=0.10"] {
            assert!(Wait::for_release(bad).unwrap_err().contains("--release"), "{bad}");
        }
    }

    #[test]
    fn a_member_that_waits_for_its_move_is_not_ready() {
        let with_address = |is_listed| {
            obstacle(&Wait::default(), |all| {
                all[0].gauges.push(gauges::unrecorded("new:1", is_listed))
            })
        };
        assert!(with_address(false).ends_with("kvcli member move 1=new:1"));
        assert_eq!(with_address(true), "");
    }

    #[test]
    fn a_member_is_not_ready_while_it_is_unheard_or_empty_or_does_not_hear_the_leader() {
        let wait = Wait::default();
        let hearing = |heard: &[NodeId]| obstacle(&wait, |all| all[1].active = heard.into());
        assert_eq!(hearing(&[1, 2, 3]), "");

        // With a third voter, the cluster stays available without it.
        let of_voters = |change: fn(&mut Vec<Status>)| {
            obstacle(&wait, |all| {
                for status in all.iter_mut() {
                    status.learners.clear();
                    status.gauges.push((gauge::LINEAGE.into(), 7));
                }
                change(all);
            })
        };
        assert_eq!(
            of_voters(|all| all[1].active = vec![1, 2]),
            "node 3 is not heard by the leader"
        );
        let wiped = of_voters(|all| {
            (all[2].last_index, all[2].applied) = (0, 0);
            all[2].gauges.clear();
        });
        assert_eq!(wiped, "node 3 has lost its data, and has not rejoined");
        assert_eq!(of_voters(|all| all[2].leader = Some(1)), "node 3 has no leader");
        let deaf = obstacle(&wait, |all| all[2].gauges.push(("health_directory".into(), 3)));
        assert_eq!(deaf, "node 3 has no leader");
    }

    #[test]
    fn indexes_are_compared_without_the_offset_that_each_node_reports() {
        for (offsets, applied, is_ready) in [
            ([0, 0], 51, true),
            ([0, 1000], 49, false),
            ([0, 1000], 50, true),
            ([1000, 1000], 49, false),
            ([1000, 1000], 50, true),
        ] {
            let why = obstacle(&Wait::default(), |all| {
                all[0].applied = applied;
                for (status, offset) in all.iter_mut().zip(offsets) {
                    status.gauges.push((gauge::INDEX_OFFSET.into(), offset));
                    status.applied += offset;
                    status.last_index += offset;
                }
            });
            assert_eq!(why.is_empty(), is_ready, "{offsets:?} and {applied}: {why}");
        }
    }

    #[test]
    fn a_later_release_is_not_the_awaited_one() {
        for (release, is_ready) in [(9_999, false), (10_000, true), (10_001, false)] {
            let run = |all: &mut Vec<Status>| all[0].gauges.push((gauge::RELEASE.into(), release));
            let why = obstacle(&Wait::for_release("1=0.10.0").unwrap(), run);
            assert_eq!(why.is_empty(), is_ready, "{release}: {why}");
        }
    }
}
