use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::kv::data::stamp::{Stamp, Until};
use crate::kv::data::value::{Value, ValueRef};

/// A change as a plain list has it: the revision, the key, the value after it, that before it, and
/// the weight of the change.
type Plain = (Revision, Vec<u8>, Option<Bytes>, Option<Bytes>, usize);

fn plain(event: &Event) -> Plain {
    let now = match event.now {
        Now::Value(value) => Some(value.to_bytes()),
        Now::Deleted | Now::Expired => None,
    };
    let previous = event.previous.map(ValueRef::to_bytes);
    let key = event.key.to_vec();
    (event.revision, key, now, previous, event.weight())
}

/// What a plain list does with a limit on bytes.
fn trim(list: &mut Vec<Plain>, max_bytes: usize) {
    let weight = |list: &[Plain]| list.iter().map(|it| it.4).sum::<usize>();
    while weight(list) > max_bytes && list[0].0 < list.last().unwrap().0 {
        let first = list[0].0;
        list.retain(|it| it.0 > first);
    }
}

proptest! {
    /// Lengths on both sides of what is copied, and so many changes that they take several blocks,
    /// which now and then are shared with a clone.
    #[test]
    fn the_history_matches_a_simple_list_model(
        changes in prop::collection::vec(
            (0..3u64, 0..40usize, prop::option::of(0..6000usize), any::<bool>()),
            1..60,
        ),
        skip in 0..3usize,
    ) {
        const MOST: usize = 60_000;
        let (mut history, mut list) = (History::after(7), Vec::new());
        let (mut revision, mut clones) = (8, Vec::new());
        let mut previous = None;
        for (step, key_len, len, is_shared) in changes {
            revision += step;
            let stamp = Stamp::next(None, revision, Until::Deleted);
            let value = len.map(|len| Value::restored(vec![b'v'; len], Some(stamp)));
            let now = value.as_ref().map_or(Now::Expired, |value| Now::Value(value.by_ref()));
            let key = vec![b'k'; key_len];
            let event = Event::new(revision, &key, now, previous.as_ref().map(Value::by_ref));
            history.push(event);
            list.push(plain(&event));
            if step > 0 {
                history.trim(MOST);
                trim(&mut list, MOST);
            }
            if is_shared {
                clones.push((history.clone(), list.clone()));
            }
            previous = value;
        }
        clones.push((history, list));
        for (history, list) in clones {
            let told: Vec<_> = history.iter().map(|event| plain(&event)).collect();
            prop_assert_eq!(&told, &list);
            prop_assert_eq!(history.len(), list.len());
            prop_assert_eq!(history.bytes(), list.iter().map(|it| it.4).sum::<usize>());
            prop_assert_eq!(history.last(), list.last().unwrap().0);
            for from in [history.forgotten() + 1, history.last(), history.last() + 1] {
                let told = history.since(from, skip).map(|event| plain(&event));
                let of_it = list.iter().filter(|it| it.0 == from).take(skip).count();
                let wanted = list.iter().filter(|it| it.0 >= from).skip(of_it);
                prop_assert_eq!(told.collect::<Vec<_>>(), wanted.cloned().collect::<Vec<_>>());
            }
        }
    }
}

/// What made the history slow: each change went back to values that had left the CPU's cache.
#[test]
fn small_values_are_copied_and_large_ones_shared() {
    let small = Value::restored(vec![1; 100], None);
    let large = Value::restored(vec![2; 10_000], None);
    let mut history = History::after(0);
    let now = Now::Value(large.by_ref());
    history.push(Event::new(1, b"k", now, Some(small.by_ref())));
    let event = history.iter().next().unwrap();
    let Now::Value(now) = event.now else {
        panic!("it has a value");
    };
    let place = |value: ValueRef| value.pieces().next().unwrap().as_ptr();
    assert_eq!(place(now), place(large.by_ref()));
    assert_ne!(place(event.previous.unwrap()), place(small.by_ref()));
}

/// A block is freed as a whole, so it must not hold many large values for the sake of a small
/// change behind them.
#[test]
fn trimming_the_history_frees_large_values() {
    let mut history = History::after(0);
    let values: Vec<Value> = (0..100).map(|_| Value::restored(vec![0; 10_000], None)).collect();
    for (revision, value) in (1..).zip(&values) {
        history.push(Event::new(revision, b"k", Now::Value(value.by_ref()), None));
        history.trim(50_000);
    }
    let is_kept = |value: &&Value| match value.by_ref() {
        ValueRef::Large(large) => Arc::strong_count(large) > 1,
        ValueRef::Small(_) | ValueRef::Shared(_) => unreachable!("it is large"),
    };
    assert_eq!(values.iter().filter(is_kept).count(), history.len());
}
