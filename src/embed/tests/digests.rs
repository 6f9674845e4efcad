//! States of generated shapes: equal ones agree, also across an upgrade, and unequal ones do not.

use std::collections::{BTreeSet, BinaryHeap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use super::*;
use crate::wire::embedded::{Layout, Summary};

/// `R` is a record, to which a later release adds a field.
#[derive(Clone, Default, Serialize, Deserialize)]
enum Shape<R> {
    #[default]
    Empty,
    Number(u64),
    Text(Option<String>),
    Set(HashSet<(u64, BTreeSet<u64>)>),
    Heap(BinaryHeap<u64>),
    Map(HashMap<u64, Shape<R>>),
    List(Vec<Shape<R>>),
    Pair(Box<Shape<R>>, R),
    Records {
        all: Vec<R>,
    },
    Flat {
        #[serde(flatten)]
        record: R,
    },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    count: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct New<T> {
    count: u64,
    #[serde(default)]
    added: T,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Holder<T>(T);

impl<T> State for Holder<T>
where
    T: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    const NAME: &str = "holder";
    type Command = ();
    type Reply = T;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: At, (): ()) -> T {
        self.0.clone()
    }

    fn query(&self, (): ()) {}
}

struct Generator {
    dice: ChaCha8Rng,
    /// How many numbers were drawn.
    drawn: u64,
    /// Which of them is wrong; 0 for none.
    wrong: u64,
}

impl Generator {
    fn new(seed: u64, wrong: u64) -> Self {
        Self { dice: ChaCha8Rng::seed_from_u64(seed), drawn: 0, wrong }
    }

    fn number(&mut self) -> u64 {
        self.drawn += 1;
        self.dice.next_u64() % 4 + 4 * u64::from(self.drawn == self.wrong)
    }

    fn record(&mut self) -> Old {
        Old { count: self.number() }
    }

    fn shape(&mut self, depth: u32) -> Shape<Old> {
        let some = 0..self.dice.next_u64() % 5;
        match self.dice.next_u64() % if depth == 0 { 6 } else { 15 } {
            0 => Shape::Number(self.number()),
            1 => Shape::Text(self.number().checked_sub(1).map(|len| "x".repeat(len as usize))),
            2 => Shape::Set(some.map(|key| (key, [self.number()].into())).collect()),
            3 => {
                let shuffled: HashMap<_, _> = some.map(|key| (key, self.number())).collect();
                Shape::Heap(shuffled.into_values().collect())
            }
            4 => Shape::Records { all: (0..self.number()).map(|count| Old { count }).collect() },
            5 => Shape::Flat { record: self.record() },
            6..9 => Shape::Map(
                some.map(|key| (8 * key + self.number(), self.shape(depth - 1))).collect(),
            ),
            9..12 => Shape::List(some.map(|_| self.shape(depth - 1)).collect()),
            _ => Shape::Pair(self.shape(depth - 1).into(), self.record()),
        }
    }
}

/// A machine that remembers the reply to one command.
fn holding<S: State<Command = ()>>(state: S) -> Machine<S> {
    let mut machine = Machine { state: Arc::new(state), ..Machine::default() };
    let session = machine.open();
    let value = encoding::encode("", &()).unwrap();
    let reply = machine.next(&encoding::command::<S>(ticket(session), &value));
    assert!(matches!(reply, Reply::Value(Some(_))));
    machine
}

fn summary<S: State>(machine: &Machine<S>) -> Summary {
    digest::summarize(machine, &mut || Ok(())).unwrap()
}

pub(super) fn differ<A: State, B: State>(one: &Machine<A>, other: &Machine<B>) -> bool {
    let one = summary(one);
    let other = summary(other);
    one.digest != other.digest && one.layout.is_comparable(&other.layout)
}

#[test]
fn generated_states_differ_exactly_if_their_data_does() {
    let mut unequal_snapshots = 0;
    let mut changed_by_upgrade = 0;
    for seed in 0..scaled(200, 2000) {
        let mut generator = Generator::new(seed, 0);
        let original = holding(Holder(generator.shape(3)));
        let replica = |wrong| holding(Holder(Generator::new(seed, wrong).shape(3)));
        let twin = replica(0);
        assert_eq!(original.digest(), twin.digest(), "false alarm, seed {seed}");
        let stored = twin.stored();
        unequal_snapshots += u32::from(original.stored() != stored);

        let empty = snapshot::read::<Holder<Shape<New<(Old, Vec<u8>)>>>>(&mut &stored[..]).unwrap();
        assert_eq!(original.digest(), empty.digest(), "seed {seed}");
        let variant = snapshot::read::<Holder<Shape<New<Shape<Old>>>>>(&mut &stored[..]).unwrap();
        assert!(!differ(&original, &variant), "false alarm, seed {seed}");
        changed_by_upgrade += u32::from(original.digest() != variant.digest());

        if let Some(wrong) = seed.checked_rem(generator.drawn) {
            assert!(differ(&original, &replica(wrong + 1)), "seed {seed}");
        }
    }
    assert!(unequal_snapshots > 20 && changed_by_upgrade > 20);
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue(Box<[u64]>);

impl State for Queue {
    const NAME: &str = "queue";
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: At, (): ()) {}

    fn query(&self, (): ()) {}

    fn ordered(&self) -> impl Serialize {
        &self.0
    }
}

#[test]
fn the_order_counts_in_a_vec_a_deque_a_tuple_and_the_parts_that_the_state_names() {
    fn order_counts<S: State<Command = ()>>(state: impl Fn([u64; 2]) -> S) -> bool {
        differ(&holding(state([1, 2])), &holding(state([2, 1])))
    }
    assert!(order_counts(|items| Holder(VecDeque::from(items))), "two queues count as equal");
    assert!(order_counts(|items| Holder(HashMap::from([(1, items.to_vec())]))));
    assert!(order_counts(|[first, second]| Holder((first, second))));
    assert!(order_counts(|items| Queue(items.into())));
    assert!(!order_counts(|items| Holder(Box::<[u64]>::from(items))));
}

#[test]
fn a_set_that_serde_buffers_has_no_order() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Outer {
        #[serde(flatten)]
        inner: Inner,
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    enum Inner {
        #[default]
        Closed,
        Open {
            members: HashSet<u64>,
        },
    }

    let replica = || holding(Holder(Outer { inner: Inner::Open { members: (0..50).collect() } }));
    assert_eq!(replica().digest(), replica().digest(), "false alarm");
}

#[test]
fn an_upgrade_that_replaces_a_vec_or_names_other_parts_is_no_difference() {
    let slice = holding(Holder(Box::<[u64]>::from([1, 2])));
    assert!(!differ(&holding(Holder(vec![1, 2])), &slice));
    assert!(!differ(&holding(Queue([1, 2].into())), &slice));
}

#[test]
fn nested_collections_stay_comparable_when_one_replica_has_no_inner_ones() {
    fn assert_differ<T: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static>(
        filled: T,
    ) {
        let name = std::any::type_name::<T>();
        assert!(differ(&holding(Holder(T::default())), &holding(Holder(filled))), "{name}");
    }
    assert_differ(vec![HashSet::from([1])]);
    assert_differ(BTreeSet::from([vec![1]]));
    assert_differ(vec![Some((1, BTreeSet::from([vec![1]])))]);
    assert_differ(vec![HashMap::from([(1, HashSet::from([1]))])]);

    let inner_set = holding(Holder(vec![BTreeSet::from([1, 2])]));
    assert!(!differ(&holding(Holder(vec![vec![1, 2]])), &inner_set), "an upgrade of the type");
}

#[test]
fn no_state_differs_from_its_summary_by_release_0_10_0() {
    #[track_caller]
    fn check<S: State<Command = ()>>(state: S, digest: u64, layout: &[(u32, u32)]) -> bool {
        let mut machine = Machine { state: Arc::new(state), ..Machine::default() };
        machine.next(&machine.due().unwrap().1);
        let ours = summary(&machine);
        let theirs = Layout(layout.iter().copied().collect());
        let is_comparable = ours.layout.is_comparable(&theirs);
        assert!(ours.digest == digest || !is_comparable, "a rolling upgrade raises a false alarm");
        ours.digest == digest
    }

    let (record, layout) = (Old { count: 1 }, [(0, 291_620_084), (1, 1_531_430_068)]);
    let (queue, set) = (VecDeque::from([1, 2]), BTreeSet::from([1, 2]));
    check(Holder(vec![1, 2]), 0xd540_ca41_97d5_2401, &layout[1..]);
    check(Holder((record.clone(), queue)), 0xfbdf_1a31_7ea0_e142, &layout);
    // A state without a `Vec` or a `VecDeque` keeps its digest.
    assert!(check(Holder((record, set)), 0xfbdf_1a31_7ea0_e142, &layout));
    assert!(check(Queue([1, 2].into()), 0xe2df_e3c8_d59a_2444, &[(1, 1_033_302_057)]));
}

#[test]
fn hashing_can_be_cancelled_and_survives_a_panic() {
    let long = holding(Queue([1; 1000].into()));
    let cancelled = digest::summarize(&long, &mut || Err(ErrorKind::Other.into()));
    assert_eq!(cancelled.unwrap_err().kind(), ErrorKind::Other);
    let failed = digest::summarize(&Machine::<Holder<Countdown>>::default(), &mut || Ok(()));
    assert_eq!(failed.unwrap_err().kind(), ErrorKind::InvalidData);
}

#[test]
fn a_checkpoint_is_due_after_each_interval() {
    let interval = Some(Duration::from_secs(5));
    let mut machine = Machine::<Queue>::default().with_verify_interval(interval).restarted();
    for index in 1..=3 {
        let (time_ms, command) = machine.due().unwrap();
        assert_eq!(time_ms, index * 5000);
        machine.apply(At { index, time_ms }, &command);
        assert_eq!(machine.take_checkpoint().unwrap().0, index);
    }
    assert_eq!(machine.with_verify_interval(None).due(), None);
}

#[test]
fn only_a_requested_checkpoint_copies_the_state_while_a_copy_is_in_use() {
    let mut machine = Machine::<Queue>::default();
    let mut checkpoint = |index: u64, early_ms: u64| {
        let (due_ms, command) = machine.due().unwrap();
        let time_ms = due_ms - early_ms;
        machine.apply(At { index, time_ms }, &command);
        machine.take_checkpoint()
    };
    let _in_use = checkpoint(1, 0).unwrap();
    assert!((2..10).all(|index| checkpoint(index, 0).is_none()));
    assert!(checkpoint(10, 1).is_some());
}

#[test]
fn a_replica_that_differs_is_reported_and_keeps_running() {
    let started = AtomicU64::new(0);
    let cluster = Cluster::start(3, move || {
        let state = Arc::new(Holder(started.fetch_add(1, Ordering::SeqCst) == 2));
        Machine { state, ..Machine::default() }
    });
    cluster.wait_for_members(&[1, 2, 3], &[]);
    cluster.client().clerk().checkpoint().unwrap();
    let odd = cluster.node(3);
    let read = |name| odd.status().gauge(name).unwrap();
    cluster
        .wait_for("a majority against node 3", |_| (read("verify_differing") == 2).then_some(()));
    let later = cluster.client().clerk().checkpoint().unwrap();
    cluster.wait_for("the next digest", |_| (read("verify_index") >= later).then_some(()));
    assert!(odd.quarantined().is_none());
}
