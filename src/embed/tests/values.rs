//! Checks that a value arrives unchanged or is an error, as a request, a result and a state.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::io::Cursor;
use std::net::IpAddr;

use serde_json::{Value, json};

use super::fields::{Old, Stored};
use super::*;

/// Each of its types is `T`. Results are the state before the request.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Swap<T>(T);

impl<T: Stored> State for Swap<T> {
    const NAME: &str = "swap";
    type Command = T;
    type Reply = T;
    type Query = T;
    type Answer = T;

    fn apply(&mut self, _: At, command: T) -> T {
        std::mem::replace(&mut self.0, command)
    }

    fn query(&self, _: T) -> T {
        self.0.clone()
    }
}

fn holding<T: Stored>(value: &T) -> Machine<Swap<T>> {
    Machine { state: Swap(value.clone()).into(), ..Machine::default() }
}

fn execute<T: Stored>(machine: &mut Machine<Swap<T>>, value: &T) -> Result<Reply, String> {
    let value = encoding::encode_checked("command", value)?;
    let command = encoding::command::<Swap<T>>(ticket(machine.open()), &value);
    machine.gate()(&command)?;
    Machine::<Swap<T>>::check_command(&command, u32::MAX)?;
    Ok(machine.next(&command))
}

fn query<T: Stored>(value: &impl Stored) -> Result<Bytes, String> {
    Ok(encoding::query::<Swap<T>>(&encoding::encode_checked("query", value)?))
}

fn result<T: Stored>(reply: Reply) -> Result<T, String> {
    match reply {
        Reply::Value(bytes) => {
            encoding::decode_reply(bytes.as_deref()).map_err(|error| error.to_string())
        }
        Reply::Refused(why) => Err(why),
        other => panic!("{other:?}"),
    }
}

/// Writes a snapshot with a node's trial, receives it, and starts from it.
fn restart<T: Stored>(machine: &Machine<Swap<T>>) -> std::io::Result<T> {
    let bytes = machine.stored();
    Machine::<Swap<T>>::snapshot_trial().unwrap()(&mut &bytes[..])?;
    if let Some(compare) = Machine::snapshot_comparison(machine) {
        compare(&mut &bytes[..])?;
    }
    Machine::<Swap<T>>::check_snapshot(|| Ok(Cursor::new(&bytes)))?;
    Ok(machine.restore_stored(&mut Cursor::new(&bytes), 1)?.state().0.clone())
}

/// What arrives of `value` in each role.
fn arrivals<T: Stored>(value: &T) -> [(&'static str, Result<T, String>); 5] {
    let (other, mut empty) = (T::default(), Machine::default());
    [
        ("command", execute(&mut empty, value).map(|_| empty.state().0.clone())),
        ("query", query::<T>(value).and_then(|bytes| encoding::decode_query::<Swap<T>>(&bytes))),
        ("reply", result(execute(&mut holding(value), &other).unwrap())),
        ("answer", result(holding(value).query(0, &query::<T>(&other).unwrap()))),
        ("state", restart(&holding(value)).map_err(|error| error.to_string())),
    ]
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Awkward {
    #[default]
    Empty,
    Options(Option<Option<u8>>),
    Units((), Option<()>, Option<Marker>),
    Float(Float),
    Wide(i128),
    /// serde cannot decode this within a tagged, untagged or flattened type.
    Address(IpAddr),
    Sets(HashSet<u8>, BTreeSet<Option<Option<bool>>>),
    Queue(VecDeque<Awkward>),
    Map(HashMap<String, Option<Awkward>>),
    Tagged(Box<Tagged>),
    Adjacent(Box<Adjacent>),
    Untagged(Box<Untagged>),
    Flat {
        #[serde(flatten)]
        rest: Box<Sparse>,
    },
    Sparse(Box<Sparse>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Marker;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Float(f64);

impl PartialEq for Float {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Bare,
    Full { inner: Awkward },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "content")]
enum Adjacent {
    Maybe(Option<Awkward>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Nothing,
    Number(u8),
    Record { inner: Awkward },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Sparse {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    items: Vec<Awkward>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    choice: Option<Untagged>,
    /// Keeps its `Some(None)`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    patch: Option<Option<u8>>,
}

fn present<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(input).map(Some)
}

struct Generator(ChaCha8Rng);

impl Generator {
    fn below(&mut self, end: u8) -> u8 {
        (self.0.next_u32() % u32::from(end)) as u8
    }

    fn maybe<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        (self.below(3) > 0).then(|| make(self))
    }

    fn options(&mut self) -> Option<Option<u8>> {
        self.maybe(|this| this.maybe(|this| 0xc0 * this.below(2)))
    }

    fn several<T, C: FromIterator<T>>(&mut self, mut make: impl FnMut(&mut Self) -> T) -> C {
        (0..self.below(4)).map(|_| make(self)).collect()
    }

    fn untagged(&mut self, depth: u8) -> Untagged {
        match self.below(4) {
            0 => Untagged::Nothing,
            1 => Untagged::Number(self.below(2)),
            _ => Untagged::Record { inner: self.value(depth) },
        }
    }

    fn sparse(&mut self, depth: u8) -> Box<Sparse> {
        Box::new(Sparse {
            items: self.several(|this| this.value(depth)),
            choice: self.maybe(|this| this.untagged(depth)),
            patch: self.options(),
        })
    }

    fn value(&mut self, depth: u8) -> Awkward {
        const FLOATS: [f64; 5] = [0.0, -0.0, 0.1, f64::NAN, f64::INFINITY];
        let inner = depth.saturating_sub(1);
        match if depth == 0 { self.below(7) } else { 7 + self.below(7) } {
            0 => Awkward::Empty,
            1 => Awkward::Options(self.options()),
            2 => Awkward::Units((), self.maybe(|_| ()), self.maybe(|_| Marker)),
            3 => Awkward::Float(Float(FLOATS[usize::from(self.below(5))])),
            4 => Awkward::Wide(-1 << self.below(128)),
            5 => Awkward::Address([127, 0, 0, 1].into()),
            6 => Awkward::Sets(
                self.several(|this| this.below(200)),
                self.several(|this| this.maybe(|this| this.maybe(|this| this.below(2) > 0))),
            ),
            7 => Awkward::Queue(self.several(|this| this.value(inner))),
            8 => {
                Awkward::Map(self.several(|this| {
                    (this.below(9).to_string(), this.maybe(|this| this.value(inner)))
                }))
            }
            9 => {
                let full = self.maybe(|this| Tagged::Full { inner: this.value(inner) });
                Awkward::Tagged(full.unwrap_or(Tagged::Bare).into())
            }
            10 => Awkward::Adjacent(Adjacent::Maybe(self.maybe(|this| this.value(inner))).into()),
            11 => Awkward::Untagged(self.untagged(inner).into()),
            12 => Awkward::Flat { rest: self.sparse(inner) },
            _ => Awkward::Sparse(self.sparse(inner)),
        }
    }
}

#[test]
fn a_generated_value_arrives_in_every_role_exactly_if_its_encoding_keeps_it() {
    let (mut kept, mut changed) = (0, 0);
    for seed in 0..scaled(160, 4000) {
        let value = Generator(ChaCha8Rng::seed_from_u64(seed)).value((seed % 4) as u8);
        let decoded = rmp_serde::from_slice::<Awkward>(&rmp_serde::to_vec_named(&value).unwrap());
        let is_kept = decoded.as_ref().is_ok_and(|decoded| *decoded == value);
        kept += u32::from(is_kept);
        changed += u32::from(decoded.is_ok() && !is_kept);

        for (role, arrived) in arrivals(&value) {
            match arrived {
                Ok(arrived) => assert_eq!(arrived, value, "the {role} has changed, seed {seed}"),
                Err(why) => assert!(!is_kept, "the {role} is refused, seed {seed}: {why}"),
            }
        }
    }
    assert!(kept > 40 && changed > 8, "{kept} kept, {changed} changed");
}

#[test]
fn a_withheld_reply_is_an_error_for_every_client_and_keeps_its_size() {
    let value = ("text".to_string(), Some(()));
    let mut machine = holding(&value);
    let Ok(Reply::Value(Some(bytes))) = execute(&mut machine, &Default::default()) else {
        panic!("the reply has no bytes");
    };
    let len = encoding::encode("", &value).unwrap().len();
    assert_eq!(bytes.len(), len, "the size of the reply has changed");
    assert_eq!(machine.state().0, Default::default());

    let error = encoding::decode_reply::<Value>(Some(&bytes)).unwrap_err().to_string();
    assert!(error.contains("was executed") && error.contains("use an enum"), "{error}");
    // Release 0.10.0 decodes every reply.
    assert!(encoding::decode::<Value>("reply", &bytes).is_err());
}

#[test]
fn a_query_is_refused_if_the_program_skips_a_value_other_than_nil() {
    fn refusal<T: Stored>(value: Value) -> Option<String> {
        result::<T>(holding(&T::default()).query(0, &query::<T>(&value).unwrap())).err()
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum List {
        #[default]
        All,
        Page {
            #[serde(alias = "max")]
            limit: u8,
        },
    }

    for owner in [json!("ann"), json!(""), json!(0), json!(false), json!([])] {
        for refusal in [
            refusal::<Old>(json!({"total": 1, "owner": owner})),
            refusal::<Vec<List>>(json!([{"kind": "All", "owner": owner}])),
        ] {
            assert!(refusal.expect("the filter is ignored").contains("\"owner\""));
        }
    }
    assert_eq!(refusal::<Old>(json!({"total": 1, "owner": null})), None);
    assert_eq!(refusal::<Old>(json!({})), None);
    assert_eq!(refusal::<List>(json!({"kind": "Page", "max": 0})), None);
}

#[test]
fn the_refusal_of_a_lost_some_names_its_field() {
    #[derive(Serialize, Deserialize)]
    struct Documents {
        first: Option<serde_json::Value>,
        last: Vec<Option<serde_json::Value>>,
    }
    let documents = Documents { first: Some(1.into()), last: vec![Some(serde_json::Value::Null)] };
    let refusal = encoding::encode_checked("command", &documents).unwrap_err();
    assert!(refusal.contains("as None, in \"last\": use an enum"), "{refusal}");
}
