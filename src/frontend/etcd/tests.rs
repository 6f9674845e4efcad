//! Whole calls, without a transport and without consensus.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use crossbeam::channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use prost::Message;

use super::call::{Credentials, Sink};
use super::caller::encode;
use super::open_call::OpenCall;
use super::server::Server;
use super::watch::LEADERLESS;
use super::{pb, status};
use crate::client::Error;
use crate::frontend::Frontend;
use crate::frontend::grpc::Status;
use crate::net::{FakeNodeApi, LocalNode, NodeContext};
use crate::testkit::FakeNode;

type Answer = Result<Bytes, Status>;

impl Sink for Sender<Answer> {
    fn send(&self, message: Bytes) {
        self.respond(Ok(message));
    }

    fn finish(&self, status: Status) {
        self.respond(Err(status));
    }

    fn respond(&self, result: Answer) {
        let _ = self.try_send(result);
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn queued_bytes(&self) -> usize {
        0
    }
}

pub(super) struct FrontEnd {
    pub node: FakeNode,
    pub server: Server,
    pub credentials: Credentials,
}

impl FrontEnd {
    pub fn new(requires_login: bool) -> Self {
        let node = FakeNode::new();
        let context = NodeContext { requires_login, ..node.context() };
        let frontend = Frontend::without_thread(context, Box::new(Duration::default));
        Self {
            node,
            server: Server::start(frontend.unwrap(), false).unwrap(),
            credentials: Credentials::default(),
        }
    }

    /// Begins a call, which reaches the store with the next [`run`](Self::run).
    pub fn begin(&self, path: &str, request: &impl Message) -> (OpenCall, Receiver<Answer>) {
        let (sink, answer) = bounded::<Answer>(1);
        let mut call = self.server.open(path, self.credentials.clone(), Arc::new(sink));
        call.message(encode(request));
        (call, answer)
    }

    fn run(&mut self) {
        while self.server.flush(&mut self.node) {}
    }

    pub fn call<M: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> Result<M, Status> {
        let (_call, answer) = self.begin(path, request);
        self.run();
        let answer = answer.recv_timeout(Duration::from_secs(20)).expect(path)?;
        Ok(M::decode(answer).unwrap())
    }

    pub fn put(&mut self, key: &'static str, len: usize) -> Result<(), Status> {
        let request =
            pb::PutRequest { key: key.into(), value: vec![0; len].into(), ..Default::default() };
        self.call("/etcdserverpb.KV/Put", &request)
    }

    fn keys(&mut self) -> Result<Vec<Bytes>, Status> {
        let request =
            pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let response: pb::RangeResponse = self.call("/etcdserverpb.KV/Range", &request)?;
        Ok(response.kvs.into_iter().map(|it| it.key).collect())
    }

    fn with_leases() -> Self {
        let mut front = Self::new(false);
        for id in [1, 2] {
            let request = pb::LeaseGrantRequest { id, ttl: 60 };
            front.call::<()>("/etcdserverpb.Lease/LeaseGrant", &request).unwrap();
        }
        front
    }

    fn lock(&self, lease: i64) -> (OpenCall, Receiver<Answer>) {
        let name = "l".into();
        self.begin("/v3lockpb.Lock/Lock", &pb::LockRequest { name, lease })
    }
}

impl Drop for FrontEnd {
    fn drop(&mut self) {
        self.server.stop();
    }
}

#[test]
fn a_lock_has_one_holder_and_a_cancelled_call_removes_only_its_own_claim() {
    let mut front = FrontEnd::with_leases();
    let (holder, waiter, retry) = (front.lock(2), front.lock(1), front.lock(1));
    front.run();
    assert!(holder.1.try_recv().unwrap().is_ok());
    assert!(waiter.1.is_empty() && retry.1.is_empty(), "two holders");
    drop((holder, waiter, front.lock(2)));
    front.run();
    assert_eq!(front.keys().unwrap(), ["l/1", "l/2"]);
    drop(retry);
    front.run();
    assert_eq!(front.keys().unwrap(), ["l/2"]);
}

#[test]
fn a_waiter_whose_lease_has_ended_does_not_get_the_lock() {
    let mut front = FrontEnd::with_leases();
    let (_holder, waiter) = (front.lock(1), front.lock(2));
    let revoke =
        |id| front.begin("/etcdserverpb.Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id });
    let _calls = [1, 2].map(revoke);
    front.run();
    assert_eq!(waiter.1.try_recv().unwrap().unwrap_err().message, "mutex: session is expired");
}

#[test]
fn a_waiter_that_loses_its_key_or_lease_does_not_share_the_lock_with_its_successor() {
    for loses_lease in [false, true] {
        let mut front = FrontEnd::with_leases();
        let grant = pb::LeaseGrantRequest { id: 3, ttl: 60 };
        front.call::<()>("/etcdserverpb.Lease/LeaseGrant", &grant).unwrap();
        let (_holder, loser, successor) = (front.lock(1), front.lock(2), front.lock(3));
        let unlock = |key: &'static str| pb::UnlockRequest { key: key.into() };
        let _loss = if loses_lease {
            front.begin("/etcdserverpb.Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: 2 })
        } else {
            front.begin("/v3lockpb.Lock/Unlock", &unlock("l/2"))
        };
        let _release = front.begin("/v3lockpb.Lock/Unlock", &unlock("l/1"));
        front.run();
        assert!(loser.1.try_recv().unwrap().is_err(), "the lock has two holders");
        assert!(successor.1.try_recv().unwrap().is_ok());
    }
}

#[test]
fn only_the_current_leader_of_an_election_can_proclaim_and_resign() {
    let front = &mut FrontEnd::with_leases();
    let path = |method| format!("/v3electionpb.Election/{method}");
    let campaign = |front: &mut FrontEnd| {
        let request = pb::CampaignRequest { name: "e".into(), lease: 1, value: "v".into() };
        let response: pb::CampaignResponse = front.call(&path("Campaign"), &request).unwrap();
        response.leader.unwrap()
    };
    let proclaims_and_resigns = |front: &mut FrontEnd, key: &pb::LeaderKey| {
        let leader = Some(key.clone());
        let request = pb::ProclaimRequest { leader: leader.clone(), value: "w".into() };
        let proclaimed = front.call::<()>(&path("Proclaim"), &request);
        front.call::<()>(&path("Resign"), &pb::ResignRequest { leader }).unwrap();
        proclaimed.is_ok()
    };
    let old = campaign(front);
    assert!(proclaims_and_resigns(front, &old));
    assert!(!proclaims_and_resigns(front, &pb::LeaderKey { rev: 0, ..old.clone() }));
    let new = campaign(front);
    assert!(!proclaims_and_resigns(front, &old));
    assert!(proclaims_and_resigns(front, &new));
}

#[test]
fn a_large_read_uses_no_local_copy_before_the_leaders_index_is_applied() {
    let mut front = FrontEnd::new(false);
    front.put("k", 300_000).unwrap();
    let (events, asked) = bounded(4);
    // This node stops without applying anything.
    front.server.frontend.forwarder.attach(LocalNode::from(FakeNodeApi {
        events: Box::new(move |index, _| events.try_send(index).unwrap()),
        copy: Box::new(|| Some(Box::new(crate::kv::Kv::new(Default::default())))),
        ..FakeNodeApi::default()
    }));
    assert_eq!(front.keys(), Err(status::STOPPED));
    assert_eq!(Vec::from_iter(asked.try_iter()), [front.node.last_index()]);
}

impl FrontEnd {
    /// Gives the front end a node whose state is the store's, once `gate` is free.
    fn serve_large_reads(&self, gate: &Arc<Mutex<()>>) {
        let (node, gate) = (self.node.clone(), gate.clone());
        self.server.frontend.forwarder.attach(LocalNode::from(FakeNodeApi {
            events: Box::new(|index, then| then(index, Box::new(()))),
            copy: Box::new(move || {
                drop(gate.lock());
                Some(Box::new(node.store()))
            }),
            ..FakeNodeApi::default()
        }));
    }
}

fn range_of(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), ..Default::default() }
}

#[test]
fn a_burst_of_large_reads_waits_and_is_served() {
    let (mut front, gate) = (FrontEnd::new(false), Arc::default());
    front.put("k", 300_000).unwrap();
    front.serve_large_reads(&gate);
    let closed = gate.lock();
    let calls = [(); 600].map(|()| front.begin("/etcdserverpb.KV/Range", &range_of("k")));
    front.run();
    assert!(calls.iter().all(|(_, it)| it.is_empty()), "a read was refused");
    drop(closed);
    for (_call, answer) in calls {
        assert!(answer.recv().unwrap().unwrap().len() > 300_000);
    }
}

/// A call on a connection with this many unread bytes.
struct Behind(Sender<Answer>, Arc<AtomicUsize>);

impl Sink for Behind {
    fn send(&self, message: Bytes) {
        Sink::send(&self.0, message);
    }

    fn finish(&self, status: Status) {
        self.0.finish(status);
    }

    fn respond(&self, result: Answer) {
        self.0.respond(result);
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn queued_bytes(&self) -> usize {
        self.1.load(Ordering::SeqCst)
    }
}

#[test]
fn reads_wait_until_their_client_has_read_a_large_reply() {
    let mut front = FrontEnd::new(false);
    front.put("medium", 20_000).unwrap();
    front.put("large", 300_000).unwrap();
    front.serve_large_reads(&Arc::default());
    let unread = Arc::new(AtomicUsize::new(100 << 20));
    let calls = ["medium", "large"].map(|key| {
        let (sink, answer) = bounded(1);
        let sink = Arc::new(Behind(sink, unread.clone()));
        let mut call = front.server.open("/etcdserverpb.KV/Range", Credentials::default(), sink);
        call.message(encode(&range_of(key)));
        (call, answer)
    });
    // The large read of another client passes them.
    front.call::<()>("/etcdserverpb.KV/Range", &range_of("large")).unwrap();
    assert!(calls.iter().all(|(_, it)| it.is_empty()), "a read did not wait");
    unread.store(0, Ordering::SeqCst);
    for (_call, answer) in calls {
        assert!(answer.recv().unwrap().unwrap().len() > 20_000);
    }
}

/// Clients repeat a write after "no leader".
#[test]
fn a_write_in_doubt_is_reported_as_timed_out() {
    let waited = Duration::ZERO;
    for (error, expected) in [
        (Error::Unknown { asked: Vec::new(), waited }, status::TIMED_OUT),
        (Error::SessionExpired { asked: Vec::new(), session: 1 }, status::TIMED_OUT),
        (Error::Unavailable { asked: Vec::new(), waited }, status::NO_LEADER),
    ] {
        assert_eq!(status::status_of_error(&error), expected);
    }
}

/// The state of a node that has no leader.
#[derive(Clone, Copy, Debug)]
enum Leaderless {
    For(Duration),
    Starting,
    Removed,
}

/// The error with which a node in this state refuses to begin a call, if it does.
fn refusal_at(state: Leaderless, path: &str, requires_leader: bool) -> Option<Status> {
    // By this time, a starting node holds no more calls.
    let clock = Box::new(|| Duration::from_secs(3600));
    let frontend = Frontend::without_thread(FakeNode::new().context(), clock).unwrap();
    let server = Server::start(frontend, false).unwrap();
    let node = LocalNode::from(FakeNodeApi {
        has_leader: false,
        leaderless_time: if let Leaderless::For(time) = state { time } else { Duration::ZERO },
        is_starting: matches!(state, Leaderless::Starting),
        is_removed: matches!(state, Leaderless::Removed),
        read_floor: None,
        ..FakeNodeApi::default()
    });
    server.frontend.forwarder.attach(server.headers.node.get_or_init(|| node).clone());

    let (sink, answer) = bounded::<Answer>(1);
    let credentials = Credentials { requires_leader, ..Credentials::default() };
    let call = server.open(path, credentials, Arc::new(sink));
    let refusal = call.is_refused().then(|| answer.try_recv().unwrap().unwrap_err());
    server.stop();
    refusal
}

#[test]
fn of_the_calls_that_require_a_leader_only_a_watch_waits_and_only_for_an_election() {
    const WATCH: &str = "/etcdserverpb.Watch/Watch";
    const OTHERS: [&str; 3] = [
        "/etcdserverpb.KV/Put",
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "/etcdserverpb.Maintenance/Status",
    ];

    for (state, is_electing, error) in [
        (Leaderless::For(Duration::ZERO), true, status::NO_LEADER),
        (Leaderless::For(LEADERLESS - Duration::from_millis(1)), true, status::NO_LEADER),
        (Leaderless::For(LEADERLESS), false, status::NO_LEADER),
        (Leaderless::Starting, false, status::STARTING),
        (Leaderless::Removed, false, status::REMOVED),
    ] {
        let expected = (!is_electing).then(|| error.clone());
        assert_eq!(refusal_at(state, WATCH, true), expected, "{state:?}");
        assert_eq!(refusal_at(state, WATCH, false), None, "{state:?}");
        for path in OTHERS {
            assert_eq!(refusal_at(state, path, true), Some(error.clone()), "{state:?}, {path}");
        }
    }
}
