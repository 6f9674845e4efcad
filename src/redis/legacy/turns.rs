//! Hands the `feed` thread one job of each user at a time, so that a user with many slow scripts
//! delays another by one of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::net::Replies;
use crate::users::Principal;

pub type Job = Box<dyn FnOnce(&mut Replies) + Send>;
type Queue = Mutex<VecDeque<Job>>;

/// The waiting jobs of each user who has any. A queue is owned by the thread's job for it, so
/// stopping the thread drops it.
pub struct Turns {
    queues: Mutex<BTreeMap<Principal, Weak<Queue>>>,
    run_on_feed: Box<dyn Fn(Job) + Send + Sync>,
}

impl Turns {
    pub fn new(run_on_feed: impl Fn(Job) + Send + Sync + 'static) -> Self {
        Self { queues: Mutex::default(), run_on_feed: Box::new(run_on_feed) }
    }
}

pub fn submit(turns: &Arc<Turns>, user: Principal, job: Job) {
    let mut queues = turns.queues.lock();
    if let Some(queue) = queues.get(&user).and_then(Weak::upgrade) {
        return queue.lock().push_back(job);
    }

    let queue = Arc::new(Mutex::new(VecDeque::from([job])));
    queues.insert(user, Arc::downgrade(&queue));
    drop(queues);
    take_turn(turns, user, queue);
}

fn take_turn(owner: &Arc<Turns>, user: Principal, queue: Arc<Queue>) {
    let turns = owner.clone();
    (owner.run_on_feed)(Box::new(move |replies| {
        let job = queue.lock().pop_front();
        job.into_iter().for_each(|job| job(replies));
        // The next job may take a second.
        replies.flush();

        let mut queues = turns.queues.lock();
        if queue.lock().is_empty() {
            queues.remove(&user);
        } else {
            drop(queues);
            take_turn(&turns, user, queue);
        }
    }));
}
