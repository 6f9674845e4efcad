//! The `large` threads, which run the requests that would stall the event loop. A thread starts
//! when there is work, and ends once it has been idle for a while. Users get equal time, and a
//! user's clients take turns.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::users::UserId;
use crate::util::fair_queue::{FairQueue, User};

/// The most threads for each [`Kind`]. A read holds a copy of the state.
const MAX_THREADS: usize = 4;

/// How long a thread waits for more work, so that consecutive large reads need no new thread each.
const IDLE_TIME: Duration = Duration::from_secs(1);

type Work = Box<dyn FnOnce() + Send>;

/// A kind of work, with its own limit on threads. A streamed reply holds a thread until its client
/// has read it. Under one shared limit, a few slow clients would block all reads and uploads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A read whose reply is sent in pieces, as fast as its client takes them.
    Stream,
    /// A read whose reply is one message.
    Read,
    /// Work that waits for the cluster, such as an upload.
    Wait,
}

/// Whose turn a piece of work takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    pub user: Option<UserId>,
    /// The address of the connection. Its work starts in order.
    pub client: Option<SocketAddr>,
    pub kind: Kind,
}

/// The waiting work of one kind and client. Never empty.
struct Queue {
    owner: Owner,
    work: VecDeque<Work>,
}

#[derive(Default)]
struct State {
    /// One for each [`Kind`]. A user's clients are in the order of their turns.
    queues: [FairQueue<Queue>; 3],
    running: Vec<Owner>,
    /// The threads that wait for work.
    idle: usize,
    /// Work that counts as running, and that one of the idle threads will take.
    handed_over: VecDeque<(Owner, Work)>,
    is_stopped: bool,
}

impl State {
    /// A user leaves one thread of each kind to the others.
    fn may_start(&self, user: User, kind: Kind) -> bool {
        let alike = self.running.iter().filter(|owner| owner.kind == kind);
        let own = alike.clone().filter(|owner| owner.user.is_some() && owner.user == user);
        alike.count() < MAX_THREADS && own.count() < MAX_THREADS - 1
    }

    fn finish(&mut self, owner: Owner, took: Duration) {
        self.queues[owner.kind as usize].charge(owner.user, took);
        if let Some(place) = self.running.iter().position(|running| *running == owner) {
            self.running.swap_remove(place);
        }
    }

    fn push(&mut self, owner: Owner, work: Work) {
        self.queues[owner.kind as usize].edit(owner.user, |clients| {
            match clients.iter_mut().find(|queue| queue.owner == owner) {
                Some(queue) => queue.work.push_back(work),
                None => clients.push_back(Queue { owner, work: [work].into() }),
            }
        });
    }

    fn start_next(&mut self, kind: Kind) -> Option<(Owner, Work)> {
        let mut users = self.queues[kind as usize].users().into_iter();
        let user = users.find(|user| self.may_start(*user, kind))?;

        let (owner, work) = self.queues[kind as usize].edit(user, |clients| {
            let mut queue = clients.pop_front()?;
            let next = (queue.owner, queue.work.pop_front()?);
            if !queue.work.is_empty() {
                clients.push_back(queue);
            }
            Some(next)
        })?;

        self.running.push(owner);
        Some((owner, work))
    }
}

#[derive(Default)]
pub struct Workers {
    state: Arc<Mutex<State>>,
    has_work: Arc<Condvar>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    whole_budget: Mutex<()>,
    is_stopping: AtomicBool,
}

impl Workers {
    /// Held by the read that has the whole budget. With its encoded reply it takes up to a quarter
    /// of the memory, so one on each thread would take all of it.
    pub fn whole_budget(&self) -> MutexGuard<'_, ()> {
        self.whole_budget.lock()
    }

    #[cfg(test)]
    pub fn is_whole_budget_taken(&self) -> bool {
        self.whole_budget.is_locked()
    }

    /// Whether work of this kind waits for a thread.
    pub fn has_waiting(&self, kind: Kind) -> bool {
        !self.state.lock().queues[kind as usize].is_empty()
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Starts or queues work, and returns whether it has to wait. The work is dropped if its thread
    /// cannot be created.
    pub fn submit(&self, owner: Owner, work: impl FnOnce() + Send + 'static) -> bool {
        let mut state = self.state.lock();
        // Checked under the lock: after the stop, nothing would drop the work.
        if self.is_stopping() {
            return false;
        }

        if !state.may_start(owner.user, owner.kind) {
            state.push(owner, Box::new(work));
            return true;
        }
        state.running.push(owner);
        if state.idle > state.handed_over.len() {
            state.handed_over.push_back((owner, Box::new(work)));
            self.has_work.notify_one();
            return false;
        }
        drop(state);

        let (shared, has_work) = (self.state.clone(), self.has_work.clone());
        let thread = thread::Builder::new().name("large".into());
        match thread.spawn(move || run(&shared, &has_work, owner, Box::new(work))) {
            Ok(thread) => {
                let mut threads = self.threads.lock();
                threads.retain(|thread| !thread.is_finished());
                threads.push(thread);
            }
            Err(error) => {
                log::error!("cannot start a thread for a large request: {error}");
                self.state.lock().finish(owner, Duration::ZERO);
            }
        }
        false
    }

    /// Drops the waiting work, and waits for the running work, which must heed
    /// [`is_stopping`](Self::is_stopping).
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        let mut state = self.state.lock();
        state.is_stopped = true;
        let waiting = std::mem::take(&mut state.queues);
        drop(state);
        self.has_work.notify_all();
        drop(waiting);

        let threads = std::mem::take(&mut *self.threads.lock());
        // A thread that held the node's last reference stops the node itself.
        for thread in threads {
            if thread.thread().id() != thread::current().id() {
                // A thread that panicked has reported the panic itself.
                let _ = thread.join();
            }
        }
    }
}

fn run(shared: &Mutex<State>, has_work: &Condvar, owner: Owner, work: Work) {
    let mut next = Some((owner, work));
    while let Some((owner, work)) = next {
        let began = Instant::now();
        work();

        let mut state = shared.lock();
        state.finish(owner, began.elapsed());
        next = state.start_next(owner.kind).or_else(|| {
            state.idle += 1;
            let must_wait = |state: &mut State| state.handed_over.is_empty() && !state.is_stopped;
            has_work.wait_while_for(&mut state, must_wait, IDLE_TIME);
            state.idle -= 1;
            state.handed_over.pop_front()
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn the_streams_of_one_user_hold_up_neither_other_users_nor_uploads() {
        let (workers, gate) = (Workers::default(), Arc::new(Mutex::new(())));
        let (closed, (sender, finished)) = (gate.lock(), mpsc::sync_channel(7));
        let has_to_wait = |user, kind| {
            let (gate, sender) = (gate.clone(), sender.clone());
            let owner = Owner { user: Some(user), client: None, kind };
            workers.submit(owner, move || {
                drop(gate.lock());
                sender.send(()).unwrap();
            })
        };
        let streams = [1, 1, 1, 1, 2, 2].map(|user| has_to_wait(user, Kind::Stream));
        assert_eq!(streams, [false, false, false, true, false, true]);
        assert!(!has_to_wait(1, Kind::Wait));
        drop(closed);
        assert_eq!(finished.iter().take(7).count(), 7);
        workers.stop();
    }

    #[test]
    fn an_idle_thread_takes_the_next_work_and_ends_at_the_stop() {
        let (workers, (sender, threads)) = (Workers::default(), mpsc::sync_channel(1));
        let owner = Owner { user: None, client: None, kind: Kind::Read };
        let mut state = workers.state.lock();
        // As a thread that has finished its work.
        state.idle += 1;
        drop(state);
        workers.submit(owner, move || sender.send(thread::current().id()).unwrap());
        assert!(workers.threads.lock().is_empty(), "a thread was started beside an idle one");

        let mut state = workers.state.lock();
        state.idle -= 1;
        state.is_stopped = true;
        state.running.push(owner);
        drop(state);
        run(&workers.state, &workers.has_work, owner, Box::new(|| {}));
        assert_eq!(threads.try_recv(), Ok(thread::current().id()));
        assert!(workers.state.lock().running.is_empty());
    }

    /// The order in which the work of these users and ports starts.
    fn turns(clients: &[(UserId, u16)]) -> Vec<u16> {
        let mut state = State::default();
        for (user, port) in clients {
            let owner = Owner {
                user: Some(*user),
                client: Some(([127, 0, 0, 1], *port).into()),
                kind: Kind::Stream,
            };
            state.push(owner, Box::new(|| {}));
        }
        let next = || {
            let (owner, _) = state.start_next(Kind::Stream)?;
            state.finish(owner, Duration::from_millis(1));
            Some(owner.client?.port())
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn clients_take_turns() {
        let clients = [1, 1, 1, 2, 3, 3].map(|port| (1, port));
        assert_eq!(turns(&clients), [1, 2, 3, 1, 3, 1]);
    }

    #[test]
    fn a_user_with_many_clients_gets_no_more_turns() {
        let clients = [(1, 11), (1, 12), (1, 13), (2, 21), (2, 21), (3, 31)];
        assert_eq!(turns(&clients), [11, 21, 31, 12, 21, 13]);
    }
}
