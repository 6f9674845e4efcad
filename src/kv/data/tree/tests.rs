use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::kv::data::key::{MAX_PACKED, MapKey};

impl TreeKey for u16 {
    type Keys = Items<Self>;
}

type Model = BTreeMap<u16, u32>;

/// Checks the counts and widths, and returns the height.
fn height(tree: &Tree<u16, u32>) -> usize {
    assert!(tree.width() <= MAX);
    match &tree.node.body {
        Body::Leaf(values) => {
            assert_eq!(tree.len, values.len());
            1
        }
        Body::Branch(children) => {
            assert!(children.len() >= 2 && children.len() == tree.node.keys.len() + 1);
            assert!(children.iter().all(|child| child.len > 0));
            assert_eq!(tree.len, children.iter().map(Tree::len).sum::<usize>());
            let heights: Vec<_> = children.iter().map(height).collect();
            assert_eq!(heights.iter().min(), heights.iter().max());
            heights[0] + 1
        }
    }
}

fn assert_equal(tree: &Tree<u16, u32>, model: &Model) {
    height(tree);
    assert!(tree.iter().eq(model));
    for (rank, (key, value)) in model.iter().enumerate() {
        assert_eq!(tree.get(key), Some(value));
        assert_eq!(tree.rank(key), rank);
        assert_eq!(tree.nth(rank), Some((key, value)));
        assert_eq!(tree.iter_from(rank).next(), Some((key, value)));
    }
    assert_eq!(tree.nth(model.len()), None);
    assert_eq!(tree.iter_from(model.len()).next(), None);
}

fn built(len: u16) -> (Tree<u16, u32>, Model) {
    let model: Model = (0..len).map(|key| (2 * key, 0)).collect();
    let mut builder = Builder::new();
    model.iter().for_each(|(k, v)| builder.push(*k, *v));
    (builder.finish(), model)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_tree_matches_the_standard_map_and_clones_do_not_change(
        len in 0..300u16,
        operations in vec((0..5u8, 0..600u16, 0..600u16), 0..1000),
    ) {
        let (mut tree, mut model) = built(len);
        let mut clones = Vec::new();
        for (value, (kind, key, other)) in (1..).zip(operations) {
            match kind {
                0 | 1 => assert_eq!(tree.insert(key, value), model.insert(key, value)),
                2 => assert_eq!(tree.remove(&key), model.remove_entry(&key)),
                3 => assert_eq!(
                    tree.get_mut(&key).map(|place| mem::replace(place, value)),
                    model.get_mut(&key).map(|place| mem::replace(place, value))
                ),
                _ => assert!(tree.range(&key, Some(&other)).eq(model.range(key..other.max(key)))),
            }
            if value % 200 == 0 {
                clones.push((tree.clone(), model.clone()));
            }
        }
        assert_equal(&tree, &model);
        clones.iter().for_each(|(tree, model)| assert_equal(tree, model));
    }
}

#[test]
fn a_tree_of_any_size_is_built_and_can_be_emptied_in_any_order() {
    for len in (0..70).chain([449, 500]) {
        for stride in [1, 601, len.max(1) - 1] {
            let (mut tree, mut model) = built(len);
            assert_equal(&tree, &model);
            for step in 0..u32::from(len) {
                let key = 2 * (step * u32::from(stride) % u32::from(len)) as u16;
                assert_eq!(tree.remove(&key), model.remove_entry(&key));
                if step % 16 == 0 {
                    height(&tree);
                }
            }
            assert_equal(&tree, &Model::new());
            assert_eq!(height(&tree), 1);
        }
    }
}

fn leaf_capacities(tree: &Tree<u16, u32>) -> Vec<usize> {
    match &tree.node.body {
        Body::Leaf(values) => vec![values.capacity()],
        Body::Branch(children) => children.iter().flat_map(leaf_capacities).collect(),
    }
}

#[test]
fn leaves_have_one_capacity_and_stay_mostly_full_in_any_order_of_inserts() {
    for stride in [1u16, u16::MAX, 40_503] {
        let (mut tree, mut clone) = (Tree::default(), Tree::default());
        for step in 0..5000u16 {
            tree.insert(step.wrapping_mul(stride), 0);
            if step % 700 == 0 {
                clone = tree.clone();
            }
        }
        let capacities = leaf_capacities(&tree);
        assert!(capacities.iter().all(|it| *it == CAPACITY), "{stride}");
        assert!(4 * tree.len() >= 3 * MAX * capacities.len(), "{stride}");
        height(&clone);
    }
}

#[test]
fn leaves_that_deletions_have_thinned_give_memory_back() {
    let (mut tree, model) = built(600);
    for key in model.keys().filter(|key| *key % 6 != 0) {
        tree.remove(key);
    }
    let room: usize = leaf_capacities(&tree).iter().sum();
    assert!(room <= 9 * tree.len() / 4, "room for {room} keys");
}

#[test]
fn a_prefetch_reads_the_values_of_the_keys_that_exist() {
    let mut tree = Tree::default();
    let read = |tree: &Tree<MapKey, u16>, keys: &[u16]| {
        let keys: Vec<_> = keys.iter().map(|it| it.to_be_bytes()).collect();
        let values = std::cell::RefCell::new(Vec::new());
        tree.prefetch(&Vec::from_iter(keys.iter().map(|it| &it[..])), |_, value| {
            values.borrow_mut().push(*value);
            0
        });
        values.into_inner()
    };
    assert!(read(&tree, &[1]).is_empty());
    for key in 0..500_u16 {
        tree.insert(MapKey::new(&(2 * key).to_be_bytes()), key);
    }
    assert!(read(&tree, &[]).is_empty());
    assert_eq!(read(&tree, &[998, 7, 0, 2000, 40]), [499, 0, 20]);
    assert_eq!(read(&tree, &[2; 99]).len(), PREFETCHED);
}

/// Keys that share prefixes and heads, with the bytes that padding could be mistaken for.
fn similar_key() -> impl Strategy<Value = Vec<u8>> {
    let prefix = prop::sample::select(vec![0, 3, 9, 12, 30, MAX_PACKED - 2, 200]);
    let rest = vec(prop::sample::select(vec![0, 1, 255]), 0..6);
    (prefix, rest).prop_map(|(len, rest)| [vec![1; len], rest].concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_tree_with_packed_keys_matches_the_standard_map(
        operations in vec((0..5u8, similar_key()), 0..1000),
    ) {
        let (mut tree, mut model) = (Tree::<MapKey, usize>::default(), BTreeMap::new());
        let (half, mut next) = (operations.len() / 2, 0);
        for (step, (kind, key)) in operations.into_iter().enumerate() {
            assert_eq!(tree.rank(&key[..]), model.range(..key.clone()).count());
            assert_eq!(tree.get(&key[..]), model.get(&key));
            // The tree grows at first, and then shrinks.
            if kind == 0 || kind < 4 && step < half {
                assert_eq!(tree.insert(MapKey::new(&key), step), model.insert(key, step));
            } else if let Some((key, _)) = model.range(key..).next() {
                let key = key.clone();
                assert_eq!(tree.remove(&key[..]).map(|it| it.1), model.remove(&key));
            }
            next = tree.reallocate(next, &mut |_, _| {}) % tree.len().max(1);
        }
        let entries = tree.iter().map(|(key, value)| (key.to_vec(), *value));
        assert!(entries.eq(model));
    }
}

#[test]
fn a_reallocation_visits_each_entry_once_and_skips_a_shared_tree() {
    let (mut tree, model) = built(500);
    let visited = |tree: &mut Tree<u16, u32>| {
        let (mut keys, mut rank) = (Vec::new(), 0);
        while rank < tree.len() {
            rank = tree.reallocate(rank, &mut |key, value| keys.extend(value.map(|_| *key)));
        }
        keys
    };
    assert!(visited(&mut tree).iter().eq(model.keys()));
    let _snapshot = tree.clone();
    assert!(visited(&mut tree).is_empty());
    assert_equal(&tree, &model);
}
