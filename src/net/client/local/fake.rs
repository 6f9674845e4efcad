//! A node for the tests of front ends.

use super::*;

type State = Box<dyn Any + Send>;

/// By default a member that has a leader and has caught up, but has no state to serve.
pub(crate) struct FakeNodeApi {
    pub overview: Box<dyn Fn() -> Overview + Send + Sync>,
    pub users: Box<dyn Fn() -> Users + Send + Sync>,
    pub leader_elsewhere: Box<dyn Fn() -> Option<String> + Send + Sync>,
    pub events: Box<dyn Fn(Index, OnEvents) + Send + Sync>,
    pub copy: Box<dyn Fn() -> Option<State> + Send + Sync>,
    /// The answer to a confirmation. With `None`, there is none.
    pub confirmation: Option<bool>,
    pub read_floor: Option<Index>,
    pub is_stalled: bool,
    pub has_leader: bool,
    pub leaderless_time: Duration,
    pub is_starting: bool,
    pub is_removed: bool,
}

impl Default for FakeNodeApi {
    fn default() -> Self {
        Self {
            overview: Box::new(|| unreachable!("nothing asks for the status")),
            users: Box::new(Users::default),
            leader_elsewhere: Box::new(|| None),
            events: Box::new(|_, _| {}),
            copy: Box::new(|| None),
            confirmation: None,
            read_floor: Some(0),
            is_stalled: false,
            has_leader: true,
            leaderless_time: Duration::ZERO,
            is_starting: false,
            is_removed: false,
        }
    }
}

impl From<FakeNodeApi> for LocalNode {
    fn from(api: FakeNodeApi) -> Self {
        Self { api: Arc::new(api), requests: Arc::default(), memory: Arc::default() }
    }
}

impl NodeApi for FakeNodeApi {
    fn wake(&self) {}

    fn overview(&self) -> Overview {
        (self.overview)()
    }

    fn users(&self) -> Users {
        (self.users)()
    }

    fn leader_elsewhere(&self) -> Option<String> {
        (self.leader_elsewhere)()
    }

    fn events(&self, index: Index, then: OnEvents) {
        (self.events)(index, then);
    }

    fn copy(&self) -> Option<State> {
        (self.copy)()
    }

    fn try_with_store(&self, read: &mut dyn FnMut(&dyn Any)) {
        self.copy().inspect(|state| read(&**state));
    }

    fn time_ms(&self) -> u64 {
        0
    }

    fn log_index(&self, revision: u64) -> Index {
        revision
    }

    fn confirm(&self, then: OnConfirmed) {
        if let Some(is_current) = self.confirmation {
            then(is_current);
        }
    }

    fn confirm_login(&self, who: ConnectionIdentity, _: ConfirmTimeout, then: LoginCallback) {
        then(Ok(who));
    }

    fn read_floor(&self) -> Option<Index> {
        self.read_floor
    }

    fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    fn identity(&self) -> Option<Identity> {
        None
    }

    fn has_leader(&self) -> bool {
        self.has_leader
    }

    fn follower_indexes(&self) -> Option<Vec<Index>> {
        None
    }

    fn leaderless_time(&self) -> Duration {
        self.leaderless_time
    }

    fn is_starting(&self) -> bool {
        self.is_starting
    }

    fn is_removed(&self) -> bool {
        self.is_removed
    }

    fn round_trips(&self) -> Vec<(NodeId, Times)> {
        Vec::new()
    }
}
