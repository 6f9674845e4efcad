//! Checks that no stored value is lost when a program's fields change.

use std::collections::HashMap;
use std::io::Cursor;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::embed::scanner::Scanner;

/// A program whose state is its last command.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Last<T, const VERSION: u32>(pub T);

pub(super) trait Stored:
    Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static
{
}
impl<T: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static> Stored for T {}

impl<T: Stored, const VERSION: u32> State for Last<T, VERSION> {
    const NAME: &str = "last";
    const VERSION: u32 = VERSION;
    type Command = T;
    type Reply = ();
    type Query = ();
    type Answer = T;

    fn apply(&mut self, _: At, command: T) {
        self.0 = command;
    }

    fn query(&self, (): ()) -> T {
        self.0.clone()
    }

    fn version_of(_: &T) -> u32 {
        1
    }
}

/// Version 2 of a program that stores a `T`.
struct Program<T>(PhantomData<T>);

impl<T: Stored> Program<T> {
    /// Why it refuses `value` at a cluster version. Snapshots and commands must agree.
    #[track_caller]
    fn refusal(value: &Value, cluster_version: u32) -> Option<String> {
        let written =
            Machine::<Last<Value, 2>> { state: Last(value.clone()).into(), ..Machine::default() };
        let snapshot = written.stored();
        let command =
            encoding::command::<Last<T, 2>>(ticket(1), &encoding::encode("", value).unwrap());

        let machine = Machine::<Last<T, 2>>::default();
        assert!(machine.restore(&mut &snapshot[..]).is_ok(), "a follower stops at {value}");
        assert_eq!(machine.gate()(&command), Ok(()), "a follower stops at {value}");

        let restored = machine.restore_stored(&mut Cursor::new(&snapshot), cluster_version);
        if cluster_version == 1 {
            let received = Machine::<Last<T, 2>>::check_snapshot(|| Ok(Cursor::new(&snapshot)));
            assert_eq!(received.is_ok(), restored.is_ok(), "{value}");
        }
        let refusal = Machine::<Last<T, 2>>::check_command(&command, cluster_version).err();
        assert_eq!(restored.err().map(|error| error.to_string()), refusal, "{value}");
        refusal
    }

    #[track_caller]
    fn loses(field: &str, value: Value) {
        let refusal = Self::refusal(&value, 1).unwrap_or_else(|| panic!("{field} is emptied"));
        assert!(refusal.contains(&format!("#[serde(rename = {field:?})]")), "{refusal}");
    }

    #[track_caller]
    fn keeps(value: Value) {
        assert_eq!(Self::refusal(&value, 1), None);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Old {
    #[serde(default)]
    pub total: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Renamed {
    #[serde(default)]
    pub balance: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Aliased {
    #[serde(default, alias = "total")]
    balance: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Retired {
    #[serde(default, skip_serializing, rename = "total")]
    _total: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Removed {}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged<T> {
    #[default]
    Nothing,
    Kept(Old),
    Changed(T),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Flattened<T> {
    id: u64,
    #[serde(flatten)]
    rest: T,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Nested<T> {
    kept: Old,
    #[serde(alias = "former")]
    accounts: HashMap<String, T>,
}

/// Calls `Program::$check` with `T` in each kind of container.
macro_rules! everywhere {
    ($type:ty, $check:ident($($field:expr)?)) => {
        let old = json!({"total": 7});
        Program::<$type>::$check($($field,)? old.clone());
        Program::<Vec<$type>>::$check($($field,)? json!([{"total": 0}, old]));
        Program::<Flattened<$type>>::$check($($field,)? json!({"id": 1, "total": 7}));

        // The keys are sorted, so the tag comes first, as it does from serde.
        let tagged = |tag| json!({"kind": tag, "total": 7});
        Program::<Vec<Tagged<$type>>>::$check($($field,)? json!([tagged("Kept"), tagged("Changed")]));

        let accounts = Value::from_iter((0..100).map(|id| (id.to_string(), old.clone())));
        for name in ["accounts", "former"] {
            Program::<Nested<$type>>::$check($($field,)? json!({"kept": old, name: accounts}));
        }
    };
}

#[test]
fn a_renamed_or_removed_field_with_a_value_is_refused_wherever_it_is() {
    everywhere!(Renamed, loses("total"));
    everywhere!(Removed, loses("total"));
    Program::<Removed>::loses("map", json!({"map": {"ann": 0}}));
}

#[test]
fn a_field_that_the_program_still_reads_is_accepted_wherever_it_is() {
    everywhere!(Aliased, keeps());
    everywhere!(Retired, keeps());
}

#[test]
fn an_empty_field_may_be_renamed_or_removed_and_any_may_be_added() {
    for empty in [json!(null), json!(false), json!(0), json!(0.0), json!(""), json!([]), json!({})]
    {
        Program::<Renamed>::keeps(json!({"total": empty}));
    }
    Program::<Renamed>::keeps(json!({}));
}

#[test]
fn an_empty_field_is_refused_if_its_struct_gains_another_default() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Limited {
        #[serde(default = "ten", alias = "former")]
        limit: u64,
    }
    fn ten() -> u64 {
        10
    }

    for empty in [json!(null), json!(false), json!(0), json!(""), json!([])] {
        Program::<Limited>::loses("max", json!({"max": empty}));
    }
    Program::<Flattened<Limited>>::loses("max", json!({"id": 1, "max": 0}));
    Program::<Vec<Tagged<Limited>>>::loses("max", json!([{"kind": "Changed", "max": 0}]));

    Program::<Limited>::keeps(json!({}));
    Program::<Limited>::keeps(json!({"limit": 1, "max": 0}));
    Program::<Limited>::keeps(json!({"former": 1, "max": 0}));
    Program::<Nested<Limited>>::keeps(json!({"kept": {"max": 0}, "accounts": {"ann": {}}}));
}

#[test]
fn a_zero_is_refused_if_it_would_become_none() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Optional {
        #[serde(alias = "former")]
        limit: Option<u64>,
    }

    for zero in [json!(false), json!(0), json!(""), json!([])] {
        Program::<Optional>::loses("max", json!({"max": zero}));
    }
    Program::<Vec<Optional>>::loses("max", json!([{"max": null}, {"max": 0}, {"max": null}]));
    Program::<Flattened<Optional>>::loses("max", json!({"id": 1, "max": 0}));
    Program::<Vec<Tagged<Optional>>>::loses("max", json!([{"kind": "Changed", "max": 0}]));

    Program::<Optional>::keeps(json!({"max": null}));
    Program::<Optional>::keeps(json!({"former": 0}));
    Program::<Optional>::keeps(json!({"limit": null, "max": 0}));
    Program::<Optional>::keeps(json!({"former": null, "max": 0}));
    Program::<Nested<Optional>>::keeps(json!({"kept": {"max": 0}, "accounts": {"ann": {}}}));
}

#[test]
fn at_its_own_version_a_program_accepts_added_fields_but_no_renamed_ones() {
    let of_newer_program = json!({"total": 7, "fee": 1});
    assert_eq!(Program::<Old>::refusal(&of_newer_program, 2), None, "a rollback is refused");
    assert!(Program::<Renamed>::refusal(&json!({"total": 7}), 2).is_some());
}

fn generated(dice: &mut ChaCha8Rng, depth: u32) -> Value {
    let len = [0, 1, 2, 17][dice.next_u32() as usize % 4];
    match dice.next_u32() % if depth == 0 { 6 } else { 8 } {
        0 => Value::Null,
        1 => (len > 1).into(),
        2 => (dice.next_u64() >> (dice.next_u32() % 64)).into(),
        3 => (dice.next_u64().cast_signed() >> (dice.next_u32() % 64)).into(),
        4 => (len as f64).into(),
        5 => "\u{80}".repeat([0, 1, 20, 200, 40_000][dice.next_u32() as usize % 5]).into(),
        6 => (0..len).map(|_| generated(dice, depth - 1)).collect(),
        _ => (0..len).map(|key| (format!("k{key}"), generated(dice, depth - 1))).collect(),
    }
}

fn fields_of(value: &Value, fields: &mut Vec<(Vec<u8>, bool)>) {
    let empty = [json!(null), json!(false), json!(0), json!(0.0), json!(""), json!([]), json!({})];
    for (name, value) in value.as_object().into_iter().flatten() {
        fields.push((name.as_bytes().into(), empty.contains(value)));
        fields_of(value, fields);
    }
    value.as_array().into_iter().flatten().for_each(|value| fields_of(value, fields));
}

#[test]
fn the_scanner_finds_the_fields_of_generated_values_in_pieces_of_any_size() {
    for seed in 0..scaled(100, 1000) {
        let mut dice = ChaCha8Rng::seed_from_u64(seed);
        let value = json!({"a": generated(&mut dice, 3), "z": 1});
        let (mut found, mut expected) = (Vec::new(), Vec::new());
        fields_of(&value, &mut expected);

        let mut scanner = Scanner::new(|field| found.push((field.name.to_vec(), field.is_empty)));
        let bytes = rmp_serde::to_vec_named(&value).unwrap();
        for piece in bytes.chunks(1 + dice.next_u32() as usize % 300) {
            std::io::Write::write_all(&mut scanner, piece).unwrap();
        }
        assert_eq!(found, expected, "seed {seed}");
    }
}

#[test]
fn a_request_is_refused_exactly_if_a_some_would_arrive_as_none() {
    fn is_refused<T: Serialize + DeserializeOwned>(value: T) -> bool {
        let refusal = encoding::encode_checked("command", &value).err();
        refusal.inspect(|why| assert!(why.contains("use an enum"), "{why}")).is_some()
    }
    #[derive(Serialize, Deserialize)]
    struct Unit;
    #[derive(Serialize, Deserialize)]
    struct Wrapper(Option<u8>);
    #[derive(Serialize, Deserialize)]
    struct Patch {
        #[serde(default, deserialize_with = "some", skip_serializing_if = "Option::is_none")]
        name: Option<Option<u8>>,
    }
    fn some<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<Option<u8>>, D::Error> {
        Option::deserialize(input).map(Some)
    }

    assert!(is_refused(Some(None::<u8>)), "Some(None) arrives as None");
    assert!(is_refused(vec![(1, None), (2, Some(()))]));
    assert!(is_refused(Some(Wrapper(None))) && is_refused(Some(Value::Null)));
    assert!(!is_refused((None::<Option<u8>>, Some(Some(0xc0_u8)), Some(vec![None::<u8>]))));
    assert!(!is_refused((Some(Unit), ())) && !is_refused(Patch { name: Some(None) }));
}

#[test]
fn a_command_that_would_lose_a_part_is_not_executed() {
    let cluster = Cluster::start(1, Machine::<Last<Option<Option<Renamed>>, 1>>::default);
    let client = cluster.client();
    assert_eq!(client.apply(&Some(None)).unwrap_err().kind(), Kind::No);
    client.apply(&Some(Some(Renamed { balance: 1 }))).unwrap();

    let clerk = Clerk::over(cluster.transport(), client.clerk().servers(), Options::default());
    let error = Client::<Last<Old, 1>>::from(clerk.unwrap()).apply(&Old { total: 7 }).unwrap_err();
    assert_eq!(error.kind(), Kind::No, "{error}");
    assert_eq!(client.query(&()).unwrap().flatten().unwrap().balance, 1);
}
