//! Several event loops: where connections go, and the rules that hold across the loops.

use std::thread::ThreadId;

use super::*;
use crate::net::event_loop::TURNS_BEFORE_MOVE;
use crate::users::{Change, ConnectionIdentity, LimitChange, Principal, Users};

/// A protocol whose requests are closures of the test. Each byte from a client runs the next one on
/// that client's event loop.
#[derive(Clone)]
struct Commands(Receiver<Command>);

type Command = Box<dyn FnOnce(&mut Handler) + Send>;

struct Handler {
    commands: Commands,
    conn: ConnectionHandle,
    held_bytes: usize,
}

impl ProtocolServer for Commands {
    fn knows(&self, _: &[u8]) -> Option<bool> {
        Some(true)
    }

    fn receive(&self, conn: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        Box::new(Handler { commands: self.clone(), conn, held_bytes: 0 })
    }

    fn turn_away(&self) -> Vec<u8> {
        Vec::new()
    }
}

impl ConnectionHandler for Handler {
    fn hear(&mut self, input: &mut ReadBuffer, _: &mut dyn Service) -> ReadOutcome {
        input.consume(1);
        self.commands.0.recv().unwrap()(self);
        ReadOutcome::Message
    }

    fn is_behind(&self) -> bool {
        false
    }

    fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}

struct Loops {
    node: Node,
    commands: Sender<Command>,
    clients: ClientCount,
}

impl Loops {
    const BUFFER_LIMIT: usize = 64 << 20;

    fn start(loops: usize) -> Self {
        Self::serve(Net::bind(Config { loops, ..config(1) }).unwrap())
    }

    fn serve(mut net: Net) -> Self {
        let (commands, received) = channel::bounded(1);
        net.receive_guests(Box::new(Commands(received)));
        net.limit_client_buffers(Self::BUFFER_LIMIT as u64);
        Self { clients: net.client_count(), node: Node::run(1, net, 1 << 10, false), commands }
    }

    fn connect(&self) -> Remote {
        Remote::connect(self.node.address)
    }

    fn run<T: Send + 'static>(
        &self,
        client: &mut Remote,
        command: impl FnOnce(&mut Handler) -> T + Send + 'static,
    ) -> T {
        let (sender, result) = channel::bounded(1);
        self.commands.send(Box::new(move |handler| drop(sender.send(command(handler))))).unwrap();
        client.write(b"x");
        result.recv_timeout(PATIENCE).expect("the connection gets no turn")
    }

    fn thread_of(&self, client: &mut Remote) -> ThreadId {
        self.run(client, |_| thread::current().id())
    }

    /// A client that has left the first loop.
    fn moved(&self) -> Remote {
        let mut client = self.connect();
        let first = self.thread_of(&mut client);
        wait_until("the client stays", || self.thread_of(&mut client) != first);
        client
    }

    fn moved_native(&self) -> Remote {
        let mut client = self.node.client();
        loop {
            client.ask(&submit(0, ""));
            let (_, reply) = self.node.next_request();
            let has_moved = reply.client().signals.owner() != 0;
            reply.send(Answer::Busy);
            client.answer();
            if has_moved {
                return client;
            }
        }
    }

    /// Keeps the client's loop busy until the result is dropped.
    fn block(&self, client: &mut Remote) -> Sender<()> {
        let (unblock, blocked) = channel::bounded(0);
        let wait = move |_: &mut Handler| while blocked.recv().is_ok() {};
        self.commands.send(Box::new(wait)).unwrap();
        client.write(b"x");
        unblock.send_timeout((), PATIENCE).unwrap();
        unblock
    }
}

#[track_caller]
fn wait_until(failure: &str, mut holds: impl FnMut() -> bool) {
    let began = std::time::Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE, "{failure}");
        thread::yield_now();
    }
}

#[test]
fn clients_spread_over_the_other_loops_and_a_pinned_one_returns() {
    let loops = Loops::start(4);
    let first = loops.thread_of(&mut loops.connect());
    let mut clients = [(); 6].map(|()| loops.moved());
    let threads = clients.each_mut().map(|client| loops.thread_of(client));
    assert_eq!(threads[..3], threads[3..]);
    assert_eq!(std::collections::HashSet::<_>::from_iter(threads).len(), 3);

    loops.run(&mut clients[1], |handler| handler.conn.keep_order_with_others());
    wait_until("it stays away", || loops.thread_of(&mut clients[1]) == first);
    assert_eq!(loops.thread_of(&mut loops.moved()), threads[1], "its place is free");

    drop(clients);
    wait_until("a slot stays taken", || loops.clients.get() == 0);
    let pinned = &loops.node.stopper.signals.pinned;
    wait_until("a closed connection stays pinned", || pinned.load(Ordering::SeqCst) == 0);
}

/// The low limit on requests in flight makes other threads request turns while connections move.
#[test]
fn requests_keep_their_order_and_are_answered_once_while_connections_move() {
    const REQUESTS: u64 = 8 * TURNS_BEFORE_MOVE as u64;
    for loops in [1, 2, 4] {
        let limits = Limits { max_in_flight: 2, ..Limits::default() };
        let node = Node::start(Config { loops, limits, ..config(1) }, false);
        let respond = || {
            let mut replies = Replies::parallel();
            let mut next_ids = BTreeMap::new();
            for _ in 0..6 * 20 * REQUESTS {
                let (request, reply) = node.next_request();
                let next = next_ids.entry(reply.client().signals.token).or_insert(0);
                assert_eq!(std::mem::replace(next, *next + 1), request.id, "out of order");
                reply.queue(Answer::Busy, &mut replies);
                if node.told.is_empty() {
                    replies.flush();
                }
            }
        };
        let converse = || {
            for _ in 0..20 {
                let mut client = node.client();
                (0..REQUESTS).for_each(|id| client.ask(&submit(id, "")));
                (0..REQUESTS).for_each(|id| assert_eq!(client.answer().id, id));
            }
        };
        thread::scope(|scope| {
            scope.spawn(respond);
            (0..6).for_each(|_| drop(scope.spawn(converse)));
        });
        assert!(node.told.is_empty(), "a request was delivered twice");
    }
}

#[test]
fn another_loop_flushes_by_itself_unless_a_connection_is_pinned() {
    let loops = Loops::start(2);
    let (mut native, mut neighbour) = (loops.moved_native(), loops.moved());
    let mut at_first = loops.connect();

    let blocked = loops.block(&mut at_first);
    native.ask(&submit(1, ""));
    assert_eq!(loops.node.next_request().0.id, 1);
    drop(blocked);

    loops.run(&mut at_first, |handler| handler.conn.keep_order_with_others());
    let blocked = loops.block(&mut at_first);
    native.ask(&submit(2, ""));
    // Each of these turns is in a later round than the request, or continues its round.
    for _ in 0..100 {
        loops.thread_of(&mut neighbour);
    }
    assert!(loops.node.told.is_empty(), "a request overtook the pinned connection");
    drop(blocked);
    assert_eq!(loops.node.next_request().0.id, 2);
}

#[test]
fn the_largest_buffer_is_evicted_whichever_loop_exceeds_the_limit() {
    let loops = Loops::start(3);
    let (mut large, mut small) = (loops.moved(), loops.moved());
    loops.run(&mut large, |handler| handler.held_bytes = Loops::BUFFER_LIMIT * 3 / 4);
    loops.run(&mut small, |handler| handler.held_bytes = Loops::BUFFER_LIMIT / 2);
    assert_eq!(large.socket.read(&mut [0]).ok(), Some(0), "the largest buffer stays");
    loops.thread_of(&mut small);
}

#[test]
fn a_planned_stop_waits_for_every_loop() {
    let loops = Loops::start(3);
    let (mut native, mut other) = (loops.moved_native(), loops.moved());
    native.ask(&submit(1, ""));
    let (_, reply) = loops.node.next_request();
    let blocked = loops.block(&mut other);

    let Node { stopper, address, .. } = &loops.node;
    let is_drained = || stopper.wait_until_drained(Duration::from_millis(100));
    stopper.drain();
    assert!(!is_drained());
    assert!(TcpStream::connect(address).is_ok(), "the port closed while a loop took new input");

    drop(blocked);
    other.expect_closed();
    drop(other);
    wait_until("the port stays open", || TcpStream::connect(address).is_err());
    assert!(!is_drained(), "the stop left a request of another loop unanswered");
    reply.send(Answer::Busy);
    assert_eq!(native.answer().id, 1);
    assert!(stopper.wait_until_drained(PATIENCE));
}

#[test]
fn a_busy_loop_hides_no_hang_up_and_loses_no_reply_before_a_cut() {
    let loops = Loops::start(2);
    let (mut leaving, mut staying) = (loops.moved(), loops.moved());
    let [left, killed] = [&mut leaving, &mut staying]
        .map(|client| loops.run(client, |handler| handler.conn.clone()));
    let _blocked = loops.block(&mut staying);

    assert!(!left.has_just_hung_up());
    drop(leaving);
    wait_until("the hang-up is unnoticed", || left.has_just_hung_up());

    let mut replies = Replies::parallel();
    for conn in [&left, &killed] {
        conn.queue(|out| out.push(b'!'), &mut replies);
    }
    replies.flush();
    assert_eq!(killed.queued(), 1, "the write is left to its loop");
    killed.cut("a test");
    assert_eq!(io::read_to_string(&staying.socket).unwrap(), "!");
}

#[test]
fn a_client_that_reconnects_at_a_limit_gets_the_slot_that_a_busy_loop_has_yet_to_free() {
    for (max_clients, of_user) in [(2, 9), (9, 1)] {
        let limits = Limits { max_clients, departures: PATIENCE, ..Limits::default() };
        let net = Net::bind(Config { loops: 2, limits, ..config(1) }).unwrap();
        let (mut users, user) = (Users::default(), 2);
        users.begin(1, "admin", "").unwrap();
        let add = Change::Add { name: "ann".into(), password: String::new(), grants: Vec::new() };
        users.change(user, Principal::Node, &add).unwrap();
        let limit =
            LimitChange { name: "ann".into(), share: None, connections: Some(Some(of_user)) };
        users.change_limits(&limit).unwrap();
        net.count_users_in(&Arc::new(UserSlots::new(users)));
        let loops = Loops::serve(net);
        let log_in = move |handler: &mut Handler| {
            handler.conn.admit(ConnectionIdentity::User(user), Sharing::Exclusive).is_ok()
        };
        let (mut former, mut neighbour) = (loops.moved(), loops.moved());
        assert!(loops.run(&mut former, log_in));

        let blocked = loops.block(&mut neighbour);
        drop(former);
        let mut again = loops.connect();
        thread::scope(|scope| {
            scope.spawn(move || {
                // Long enough for the first loop to have refused the client, if it does not wait.
                let _ = channel::after(Duration::from_millis(200)).recv();
                drop(blocked);
            });
            assert!(loops.run(&mut again, log_in), "its former connection keeps it out");
        });
    }
}
