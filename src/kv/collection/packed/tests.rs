use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

/// Checks the invariants, and returns the height.
fn height(tree: &Packed) -> usize {
    assert_eq!(tree.head, tree.get(0).map_or(0, |(key, _)| head(key)));
    assert_eq!(tree.bytes, tree.pieces().map(<[u8]>::len).sum::<usize>());
    let Some(Node::Branch(children)) = &tree.node else {
        assert!(fits(tree.bytes, tree.len));
        return 0;
    };
    assert!(children.len() <= WIDTH && children.iter().all(|child| !child.is_empty()));
    let heights: Vec<usize> = children.iter().map(height).collect();
    assert!(heights.iter().all(|other| *other == heights[0]));
    heights[0] + 1
}

fn charged<T>(act: impl FnOnce() -> T) -> (T, u64) {
    let mark = budget::Mark::now();
    (act(), mark.work())
}

fn text() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![9 => vec(0..3_u8, 0..11), 1 => vec(0..3_u8, 40..70)]
}

proptest! {
    #[test]
    fn splices_match_a_vector_and_leave_clones_unchanged(
        first in vec(text(), 0..200),
        edits in vec((any::<Index>(), prop_oneof![8 => 0..2_usize, 1 => 0..90_usize],
            prop::option::weighted(0.8, text())), 0..60),
    ) {
        let keys = |tree: &Packed| tree.iter().map(|it| it.0.to_vec()).collect::<Vec<_>>();
        let mut tree: Packed = first.iter().map(|key| (&key[..], &b""[..])).collect();
        let (original, mut model) = (tree.clone(), first.clone());
        for (start, count, new) in edits {
            let start = start.index(model.len() + 1);
            let ranks = start..(start + count).min(model.len());
            tree.splice(ranks.clone(), new.as_ref().map(|key| (&key[..], &b"v"[..])));
            model.splice(ranks, new);
            height(&tree);
            prop_assert_eq!(&keys(&tree), &model);
            let below: Packed = tree.range(0..start).collect();
            prop_assert_eq!(tree.bytes_below(start), below.bytes());
            let reversed = tree.range(start / 2..start).rev().map(|it| it.0);
            prop_assert!(reversed.eq(model[start / 2..start].iter().rev()));
        }
        prop_assert_eq!(keys(&original), first);
    }

    #[test]
    fn sorted_access_matches_a_map(edits in vec((text(), prop::option::of(text())), 0..300)) {
        let (mut tree, mut model) = (Packed::default(), BTreeMap::new());
        for (key, value) in edits {
            let rank = model.range(..key.clone()).count();
            prop_assert_eq!(tree.find(&key), (rank, model.get(&key).map(Vec::as_slice)));
            match value {
                Some(it) => {
                    prop_assert_eq!(tree.put(&key, &it), model.insert(key, it).is_none());
                }
                None => prop_assert_eq!(tree.remove(&key), model.remove(&key).is_some()),
            }
        }
        height(&tree);
        prop_assert!(tree.iter().eq(model.iter().map(|(key, value)| (&key[..], &value[..]))));
    }

    #[test]
    fn a_cursor_finds_and_charges_what_a_search_from_the_root_does(
        stored in prop::collection::btree_map(text(), text(), 0..200),
        mut runs in vec(vec(text(), 0..60), 1..6),
    ) {
        let tree: Packed = stored.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        runs.iter_mut().step_by(2).for_each(|run| run.sort());
        let mut cursor = tree.cursor();
        for key in runs.iter().flatten().chain(stored.keys()) {
            prop_assert_eq!(charged(|| cursor.find(key)), charged(|| tree.find(key)));
        }
    }
}

#[test]
fn a_put_of_the_stored_value_is_charged_like_any_other_and_copies_no_leaf() {
    let keys = Vec::from_iter((0..100_u32).map(u32::to_be_bytes));
    let original: Packed = keys.iter().map(|key| (&key[..], &b"old"[..])).collect();
    let (mut same, mut other) = (original.clone(), original.clone());
    for key in &keys {
        assert_eq!(charged(|| same.put(key, b"old")), charged(|| other.put(key, b"new")));
    }
    assert!(same.pieces().zip(original.pieces()).all(|(a, b)| std::ptr::eq(a, b)));
}

#[test]
fn a_queue_stays_shallow() {
    let mut queue = Packed::default();
    for number in 0..20_000_u32 {
        queue.splice(queue.len()..queue.len(), Some((&number.to_be_bytes(), b"")));
        if number >= 100 {
            queue.splice(0..1, None);
        }
    }
    assert!(height(&queue) <= 6, "{}", height(&queue));
}
