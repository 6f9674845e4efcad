//! Builds [packed](Value::Packed) replies, which need no allocation for each element.

use bytes::Bytes;

use super::Value;
use super::binary::{MAX_NUMBER_BYTES, Shape, Size, put_number, put_string, put_value};

/// Something that a reply can list.
pub trait Element: Sized {
    /// Appends the [binary](super::binary) encoding of one value, and returns the value's size.
    fn encode(self, out: &mut Vec<u8>) -> Size;

    fn into_value(self) -> Value {
        let mut out = Vec::new();
        self.encode(&mut out);
        Value::Packed(out.into())
    }
}

impl Element for Value {
    #[inline]
    fn encode(self, out: &mut Vec<u8>) -> Size {
        put_value(out, &self);
        self.measure()
    }

    fn into_value(self) -> Value {
        self
    }
}

/// A bulk string.
impl Element for &[u8] {
    #[inline]
    fn encode(self, out: &mut Vec<u8>) -> Size {
        out.push(b'$');
        put_string(out, self);
        Size::of_one(self.len())
    }
}

/// `None` is [`Value::Null`].
impl<E: Element> Element for Option<E> {
    #[inline]
    fn encode(self, out: &mut Vec<u8>) -> Size {
        match self {
            Some(element) => element.encode(out),
            None => Value::Null.encode(out),
        }
    }
}

/// An array of two values.
impl<A: Element, B: Element> Element for (A, B) {
    #[inline]
    fn encode(self, out: &mut Vec<u8>) -> Size {
        out.extend([Shape::Array as u8, 2]);
        Size::of_one(0) + self.0.encode(out) + self.1.encode(out)
    }
}

/// An array of an iterator's elements.
pub struct Array<I>(pub I);

impl<I: Iterator<Item: Element>> Element for Array<I> {
    #[inline]
    fn encode(self, out: &mut Vec<u8>) -> Size {
        encode_items(Shape::Array, self.0, out, Element::encode)
    }
}

/// A map of an iterator's names and values.
pub struct Map<I>(pub I);

impl<'a, I: Iterator<Item = (&'a str, Value)>> Element for Map<I> {
    fn encode(self, out: &mut Vec<u8>) -> Size {
        encode_items(Shape::Map, self.0, out, |(name, value), out| {
            name.as_bytes().encode(out) + value.encode(out)
        })
    }
}

#[inline]
fn encode_items<T>(
    shape: Shape,
    items: impl Iterator<Item = T>,
    out: &mut Vec<u8>,
    encode: impl Fn(T, &mut Vec<u8>) -> Size,
) -> Size {
    out.extend([shape as u8, 0]);
    let place = out.len() - 1;
    let (mut size, mut count) = (Size::of_one(0), 0);
    for item in items {
        size = size + encode(item, out);
        count += 1;
    }

    if count < 0x80 {
        out[place] = count as u8;
    } else {
        let mut number = Vec::new();
        put_number(&mut number, count);
        out.splice(place..=place, number);
    }
    size
}

/// The values of a collection so far.
#[derive(Default)]
pub struct Packer {
    out: Vec<u8>,
    len: usize,
}

impl Packer {
    /// The room for the tag and the length, which is known last.
    const HEAD: usize = 1 + MAX_NUMBER_BYTES;
    /// Enough for most replies, so that the buffer does not grow in steps.
    const FIRST_CAPACITY: usize = 512;

    pub fn len(&self) -> usize {
        self.len
    }

    /// Adds a value, and returns its size.
    #[inline]
    pub fn push(&mut self, element: impl Element) -> Size {
        if self.len == 0 {
            self.out.reserve(Self::FIRST_CAPACITY);
            self.out.resize(Self::HEAD, 0);
        }
        self.len += 1;
        element.encode(&mut self.out)
    }

    pub fn reserve(&mut self, bytes: usize) {
        self.out.reserve(bytes);
    }

    pub fn finish(mut self, shape: Shape) -> Value {
        if self.len == 0 {
            return Value::empty(shape);
        }

        // The head is encoded at the end of the buffer, which saves an allocation.
        let end = self.out.len();
        self.out.push(shape as u8);
        put_number(&mut self.out, (self.len / shape.width()) as u64);
        let start = Self::HEAD - (self.out.len() - end);
        self.out.copy_within(end.., start);
        Value::Packed(Bytes::from(self.out).slice(start..end))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::resp::Version;

    pub fn value() -> impl Strategy<Value = Value> {
        let len = prop_oneof![9 => 0..12_usize, 1 => 90..1100_usize];
        let scalar = prop_oneof![
            len.prop_map(|len| Value::text("x".repeat(len))),
            any::<i64>().prop_map(Value::Int),
            (-1e9..1e9).prop_map(Value::Double),
            any::<bool>().prop_map(Value::Bool),
            prop::sample::select(vec![
                Value::OK,
                Value::Null,
                Value::NullArray,
                Value::Simple("QUEUED".into()),
                Value::error("ERR a\r\nb"),
                Value::Text("text".into()),
                Value::BigNumber("12".into()),
                Value::Encoded(":1\r\n".into()),
            ]),
        ];
        scalar.prop_recursive(3, 40, 5, |inner| {
            let items = || vec(inner.clone(), 0..5);
            let pairs = || vec((inner.clone(), inner.clone()), 0..3);
            prop_oneof![
                items().prop_map(Value::Array),
                items().prop_map(Value::Set),
                items().prop_map(Value::Push),
                pairs().prop_map(Value::Map),
                pairs().prop_map(Value::Pairs),
                pairs().prop_map(Value::Groups),
            ]
        })
    }

    /// All that a client, a session or the budget can learn about a value.
    fn forms(value: &Value) -> impl PartialEq + std::fmt::Debug + use<> {
        let mut all = [Vec::new(), Vec::new(), Vec::new()];
        put_value(&mut all[0], value);
        value.write(Version::Two, &mut all[1]);
        value.write(Version::Three, &mut all[2]);
        (all, value.size(), value.weight(), value.head(), value.clone().unpacked())
    }

    proptest! {
        #[test]
        fn a_packed_value_equals_an_ordinary_one(
            pairs in vec((value(), value()), 0..3),
            copies in prop_oneof![Just(1), 60..70_usize],
        ) {
            let pairs: Vec<_> = pairs.iter().cycle().take(copies * pairs.len()).cloned().collect();
            let items: Vec<_> = pairs.iter().cloned().flat_map(<[Value; 2]>::from).collect();
            for (shape, ordinary) in [
                (Shape::Array, Value::Array(items.clone())),
                (Shape::Set, Value::Set(items.clone())),
                (Shape::Map, Value::Map(pairs.clone())),
                (Shape::Pairs, Value::Pairs(pairs.clone())),
            ] {
                let mut packer = Packer::default();
                for item in &items {
                    prop_assert_eq!(packer.push(item.clone()).weight(), item.weight());
                }
                prop_assert_eq!(forms(&packer.finish(shape)), forms(&ordinary));
            }

            let named = || items.iter().map(|item| ("name", item.clone()));
            let size = Map(named()).encode(&mut Vec::new());
            prop_assert_eq!(size.weight(), Value::map(named()).weight());
            prop_assert_eq!(forms(&Map(named()).into_value()), forms(&Value::map(named())));

            let nested = (None::<&[u8]>, Array(items.iter().cloned())).into_value();
            let ordinary = Value::Array(vec![Value::Null, Value::Array(items)]);
            prop_assert_eq!(forms(&nested), forms(&ordinary));
        }
    }

    #[test]
    fn a_packed_collection_is_right_on_both_sides_of_each_longer_count() {
        let item = || Value::Null;
        for len in [0, 1, 127, 128, 129, 16_383, 16_384] {
            let array = Value::Array(vec![item(); len]);
            let nested = (Array((0..len).map(|_| item())), Value::OK).into_value();
            assert!(nested.unpacked() == Value::Array(vec![array.clone(), Value::OK]), "{len}");

            let map = Value::Map(vec![(item(), item()); len]);
            for (shape, values, ordinary) in
                [(Shape::Array, len, array), (Shape::Map, 2 * len, map)]
            {
                let mut packer = Packer::default();
                (0..values).for_each(|_| _ = packer.push(item()));
                assert!(packer.finish(shape).unpacked() == ordinary, "{shape:?} of {len}");
            }
        }
    }
}
