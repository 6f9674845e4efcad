//! Replies on their way from the store to a client.
//!
//! They stay in the [binary](super::binary) encoding of the store's response until they are
//! translated into the client's buffer.

use std::borrow::Cow;
use std::mem;

use bytes::{Bytes, BytesMut};

use super::binary::{Reader, Shape, put_number, put_value};
use super::value::VALID;
use super::{Value, Version};

/// Consecutive values, each of them well-formed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Values {
    bytes: Bytes,
    len: usize,
    /// False only if none is an error, which saves looking at each.
    may_have_errors: bool,
}

impl Values {
    pub fn of(values: &[Value]) -> Self {
        let mut bytes = Vec::with_capacity(values.iter().map(Value::size).sum());
        values.iter().for_each(|value| put_value(&mut bytes, value));
        Self { bytes: bytes.into(), len: values.len(), may_have_errors: true }
    }

    /// Reads values up to a zero byte. `input` is a part of `source`.
    #[inline]
    pub fn read(input: &mut Reader, source: &Bytes) -> Option<Self> {
        let start = input.0;
        let mut len = 0;
        let mut may_have_errors = false;
        while let tag @ 1.. = *input.0.first()? {
            may_have_errors |= tag == b'-';
            len += 1;
            input.skip()?;
        }
        let bytes = source.slice_ref(&start[..start.len() - input.0.len()]);
        Some(Self { bytes, len, may_have_errors })
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// A reader at the first value.
    pub fn reader(&self) -> Reader<'_> {
        Reader(&self.bytes)
    }

    /// A reader of each value alone.
    pub fn iter(&self) -> impl Iterator<Item = Reader<'_>> {
        let mut rest = self.reader();
        (0..self.len).map(move |_| rest.split_valid())
    }

    /// The position and the text of each error.
    pub fn errors(&self) -> impl Iterator<Item = (usize, Cow<'_, str>)> {
        let values = self.iter().take(if self.may_have_errors { self.len } else { 0 });
        values.enumerate().filter_map(|(place, mut value)| {
            let text = (value.byte() == Some(b'-')).then(|| value.string().expect(VALID))?;
            Some((place, String::from_utf8_lossy(text)))
        })
    }

    /// The items of one of these values, if that is an array.
    pub fn items_of(&self, value: Reader) -> Option<Self> {
        let mut items = value;
        let (_, len) = items.head().filter(|(shape, _)| *shape == Shape::Array)?;
        Some(Self { bytes: self.bytes.slice_ref(items.0), len, may_have_errors: true })
    }

    pub fn decode(&self) -> Vec<Value> {
        let mut input = self.reader();
        (0..self.len).map(|_| input.value(&self.bytes).expect(VALID)).collect()
    }

    /// Appends the values to `out`.
    pub fn write(&self, version: Version, out: &mut Vec<u8>) {
        self.reserve_in(out);
        let mut input = self.reader();
        (0..self.len).for_each(|_| input.translate(version, out));
    }

    /// Makes room in `out` for most translations.
    pub fn reserve_in(&self, out: &mut Vec<u8>) {
        out.reserve(self.bytes.len() + (self.bytes.len() / 2).min(1 << 20));
    }

    pub fn append(&mut self, more: Self) {
        if self.is_empty() {
            *self = more;
            return;
        }
        // This copies the earlier values only the first time.
        let mut bytes = BytesMut::from(mem::take(&mut self.bytes));
        bytes.extend_from_slice(&more.bytes);
        self.bytes = bytes.freeze();
        self.len += more.len;
        self.may_have_errors |= more.may_have_errors;
    }

    /// Keeps the first `len` values.
    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(self.iter().take(len).map(|value| value.0.len()).sum());
        self.len = self.len.min(len);
    }

    /// One array of these values and the `others`. Each of those comes with the number of these
    /// before it.
    pub fn into_array(self, others: &[(usize, Value)]) -> Self {
        let mut bytes = Vec::with_capacity(self.bytes.len() + 16);
        bytes.push(Shape::Array as u8);
        put_number(&mut bytes, (self.len + others.len()) as u64);

        let mut rest = self.reader();
        let mut taken = 0;
        for (before, other) in others {
            for _ in mem::replace(&mut taken, *before)..self.len.min(*before) {
                bytes.extend_from_slice(rest.split_valid().0);
            }
            put_value(&mut bytes, other);
        }
        bytes.extend_from_slice(rest.0);
        Self { bytes: bytes.into(), len: 1, may_have_errors: false }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::resp::binary::MAX_DEPTH;
    use crate::resp::packer::tests::value;

    /// As the store sends them.
    fn received(values: &[Value]) -> Values {
        let response = Bytes::from([&Values::of(values).bytes[..], &[0]].concat());
        Values::read(&mut Reader(&response), &response).unwrap()
    }

    fn assert_alike(found: &Values, expected: &[Value]) {
        for version in [Version::Two, Version::Three] {
            let (mut translated, mut written) = (Vec::new(), Vec::new());
            found.write(version, &mut translated);
            expected.iter().for_each(|value| value.write(version, &mut written));
            assert_eq!(translated, written);
        }
        let errors = expected.iter().enumerate();
        let errors = errors.filter_map(|(place, value)| Some((place, value.error_text()?.into())));
        assert_eq!(Vec::from_iter(found.errors()), Vec::from_iter(errors));
    }

    proptest! {
        #[test]
        fn encoded_replies_behave_as_decoded_ones(
            parts in vec(vec(value(), 0..4), 0..4),
            other in value(),
            place in 0..12_usize,
        ) {
            let mut all = parts.concat();
            let mut values = Values::default();
            parts.iter().for_each(|part| values.append(received(part)));
            assert_alike(&values, &all);
            prop_assert_eq!(&values.decode(), &all);

            let place = place.min(all.len());
            let mut first = values.clone();
            first.truncate(place);
            assert_alike(&first, &all[..place]);

            let array = values.into_array(&[(place, other.clone()), (place, Value::OK)]);
            all.splice(place..place, [other, Value::OK]);
            assert_alike(&array.items_of(array.reader()).unwrap(), &all);
            assert_alike(&array, &[Value::Array(all)]);
        }
    }

    #[test]
    fn the_deepest_reply_fits_into_that_of_exec() {
        let deepest = (0..=MAX_DEPTH).fold(Value::Null, |inner, _| Value::Array(vec![inner]));
        let array = received(std::slice::from_ref(&deepest)).into_array(&[]);
        assert_eq!(array.iter().count(), 1);
        assert_alike(&array, &[Value::Array(vec![deepest])]);
    }

    #[test]
    fn an_error_is_found_in_any_part_but_not_within_an_array() {
        let error = || Value::error("ERR no");
        for place in 0..3 {
            let mut all = vec![Value::Array(vec![error()]); 3];
            all[place] = error();
            let mut values = Values::default();
            all.chunks(1).for_each(|part| values.append(received(part)));
            assert_eq!(Vec::from_iter(values.errors()), [(place, "ERR no".into())]);
        }
    }

    #[test]
    fn a_position_beyond_the_last_value_counts_as_the_end() {
        let all = [Value::Int(1), Value::Int(2)];
        for (place, kept) in [(0, 0), (1, 1), (2, 2), (3, 2)] {
            let mut first = received(&all);
            first.truncate(place);
            assert_eq!((first.len(), &first.decode()[..]), (kept, &all[..kept]));

            let array = received(&all).into_array(&[(place, Value::OK), (place + 1, Value::Null)]);
            let mut expected = all.to_vec();
            expected.insert((place + 1).min(2), Value::Null);
            expected.insert(kept, Value::OK);
            assert_eq!(array.decode(), [Value::Array(expected)]);
        }
    }

    #[test]
    fn only_an_array_has_items() {
        let values = received(&[
            Value::Array(Vec::new()),
            Value::Array(vec![Value::OK]),
            Value::Set(vec![Value::OK]),
            Value::NullArray,
            Value::error("ERR no"),
        ]);
        let items = values.iter().map(|value| values.items_of(value).map(|items| items.len()));
        assert_eq!(Vec::from_iter(items), [Some(0), Some(1), None, None, None]);
    }
}
