use proptest::collection::vec;
use proptest::proptest;

use super::*;

const LONGEST_MS: u64 = 100;
const LONGEST: Duration = Duration::from_millis(LONGEST_MS);

/// Runs the next request, which is its own duration.
fn run_next(queue: &mut FairQueue<Duration>) -> Option<(User, Duration)> {
    let user = *queue.users().first()?;
    let took = queue.edit(user, VecDeque::pop_front)?;
    queue.charge(user, took);
    Some((user, took))
}

proptest! {
    #[test]
    fn waiting_users_get_equal_time_in_order_whatever_came_before(
        before in vec((0..6u64, 1..=LONGEST_MS, 0..3usize), 0..100),
        busy in vec(vec(1..=LONGEST_MS, 1..4), 2..5),
    ) {
        let mut queue = FairQueue::<Duration>::default();
        let mut sent = BTreeMap::<User, VecDeque<Duration>>::new();
        for (user, ms, runs) in before {
            let request = Duration::from_millis(ms);
            queue.edit(Some(user), |it| it.push_back(request));
            sent.entry(Some(user)).or_default().push_back(request);
            for (user, took) in (0..runs).filter_map(|_| run_next(&mut queue)) {
                assert_eq!(sent.entry(user).or_default().pop_front(), Some(took));
            }
            assert_eq!(queue.len(), sent.values().map(VecDeque::len).sum::<usize>());
        }
        while run_next(&mut queue).is_some() {}

        for (user, times) in (0..).zip(&busy) {
            let requests = times.iter().copied().map(Duration::from_millis).cycle();
            queue.edit(Some(user), |it| it.extend(requests.take(300)));
        }
        let mut used = vec![Duration::ZERO; busy.len()];
        for _ in 0..300 {
            let (user, took) = run_next(&mut queue).unwrap();
            used[user.unwrap() as usize] += took;
            let lead = *used.iter().max().unwrap() - *used.iter().min().unwrap();
            assert!(lead <= 4 * LONGEST, "the shares are unequal: {used:?}");
            assert!(queue.accounts.values().all(|it| it.debt <= 2 * LONGEST));
        }
    }
}

#[test]
fn a_user_who_was_busy_alone_owes_one_request_and_idle_users_are_forgotten() {
    let mut queue = FairQueue::<Duration>::default();
    (2..100).for_each(|user| queue.charge(Some(user), LONGEST));
    (0..200).for_each(|_| queue.charge(Some(1), LONGEST));
    let debts = queue.accounts.values().map(|it| it.debt);
    assert_eq!(Vec::from_iter(debts), [LONGEST]);
}
