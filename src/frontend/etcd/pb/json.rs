//! Protobuf's mapping to JSON, with the options that etcd's gateway uses.

use std::fmt::Write;
use std::marker::PhantomData;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::Value;

/// A message, or the value of a field, in JSON.
pub(crate) trait Json: Sized {
    /// Ignores unknown fields, and takes `null` for a field's default.
    fn from_json(value: &Value) -> Result<Self, String>;

    /// Appends the value to `out`, without the fields that have their default.
    fn write_json(&self, out: &mut String);
}

impl Json for bool {
    fn from_json(value: &Value) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| expected("true or false"))
    }

    fn write_json(&self, out: &mut String) {
        out.push_str(if *self { "true" } else { "false" });
    }
}

impl Json for i64 {
    fn from_json(value: &Value) -> Result<Self, String> {
        integer(value).ok_or_else(|| expected("a signed 64-bit integer"))
    }

    fn write_json(&self, out: &mut String) {
        let _ = write!(out, "\"{self}\"");
    }
}

impl Json for u64 {
    fn from_json(value: &Value) -> Result<Self, String> {
        integer(value).ok_or_else(|| expected("an unsigned 64-bit integer"))
    }

    fn write_json(&self, out: &mut String) {
        let _ = write!(out, "\"{self}\"");
    }
}

impl Json for String {
    fn from_json(value: &Value) -> Result<Self, String> {
        let text = value.as_str().ok_or_else(|| expected("a string"))?;
        Ok(text.to_owned())
    }

    fn write_json(&self, out: &mut String) {
        let _ = write!(out, "{}", Value::from(self.as_str()));
    }
}

impl Json for Bytes {
    /// Accepts both alphabets, with or without padding.
    fn from_json(value: &Value) -> Result<Self, String> {
        let text = value.as_str().ok_or_else(|| expected("base64"))?;

        // Go's decoder skips line breaks, which the `base64` program inserts.
        let joined;
        let text = if text.contains('\n') {
            joined = text.replace(['\r', '\n'], "");
            &joined
        } else {
            text
        };
        let text = text.trim_end_matches('=');

        STANDARD_NO_PAD
            .decode(text)
            .or_else(|_| URL_SAFE_NO_PAD.decode(text))
            .map(Bytes::from)
            .map_err(|_| expected("base64"))
    }

    fn write_json(&self, out: &mut String) {
        out.push('"');
        STANDARD.encode_string(self, out);
        out.push('"');
    }
}

fn expected(what: &str) -> String {
    format!("expected {what}")
}

/// A number or a string that is an integer in the range of `T`.
fn integer<T: TryFrom<i128>>(value: &Value) -> Option<T> {
    // Lua writes large integers with an exponent. Beyond 2^53, a float may have been rounded.
    let exact = |float: f64| {
        (float.fract() == 0.0 && float.abs() <= (1u64 << 53) as f64).then_some(float as i128)
    };
    let wide = match value {
        Value::Number(number) => number.as_i128().or_else(|| exact(number.as_f64()?)),
        Value::String(text) => text.parse().ok().or_else(|| exact(text.parse().ok()?)),
        _ => None,
    };
    wide?.try_into().ok()
}

pub(super) type Object = serde_json::Map<String, Value>;

pub(super) fn object(value: &Value) -> Result<&Object, String> {
    value.as_object().ok_or_else(|| expected("an object"))
}

/// Reads the member `name`, which may also be spelled in camel case.
pub(super) fn member<T>(
    object: &Object,
    name: &str,
    read: fn(&Value) -> Result<T, String>,
) -> Result<Option<T>, String> {
    let read = find(object, name).map(read).transpose();
    read.map_err(|error| format!("{name}: {error}"))
}

fn find<'a>(object: &'a Object, name: &str) -> Option<&'a Value> {
    let camel_case = || {
        let before = std::iter::once(0).chain(name.bytes());
        let letters = name.bytes().zip(before).filter(|(byte, _)| *byte != b'_');
        letters.map(|(byte, before)| match before {
            b'_' => byte.to_ascii_uppercase(),
            _ => byte,
        })
    };

    let mut members = object.iter().filter(|(_, value)| !value.is_null());
    let found = members.find(|(key, _)| *key == name || key.bytes().eq(camel_case()));
    found.map(|(_, value)| value)
}

/// Begins a member of the object that `out` ends in.
pub(super) fn key<'a>(name: &str, out: &'a mut String) -> &'a mut String {
    out.push_str(if out.ends_with('{') { "\"" } else { ",\"" });
    out.push_str(name);
    out.push_str("\":");
    out
}

/// How a field of type `T` appears in its message's object.
pub(super) trait Field<T> {
    fn read(object: &Object, name: &str) -> Result<T, String>;
    fn write(value: &T, name: &str, out: &mut String);
}

/// How a value of type `T` is encoded. The type alone does not say: every enumeration is an `i32`.
pub(super) trait Codec<T> {
    fn decode(value: &Value) -> Result<T, String>;
    fn encode(value: &T, out: &mut String);
}

impl<T: Default + PartialEq, C: Codec<T>> Field<T> for C {
    fn read(object: &Object, name: &str) -> Result<T, String> {
        member(object, name, C::decode).map(Option::unwrap_or_default)
    }

    fn write(value: &T, name: &str, out: &mut String) {
        if *value != T::default() {
            C::encode(value, key(name, out));
        }
    }
}

/// A value that implements [`Json`].
pub(super) struct Plain;

impl<T: Json> Codec<T> for Plain {
    fn decode(value: &Value) -> Result<T, String> {
        T::from_json(value)
    }

    fn encode(value: &T, out: &mut String) {
        value.write_json(out);
    }
}

/// A message in a message, which is written even if it is empty.
pub(super) struct Optional;

impl<T: Json> Field<Option<T>> for Optional {
    fn read(object: &Object, name: &str) -> Result<Option<T>, String> {
        member(object, name, T::from_json)
    }

    fn write(value: &Option<T>, name: &str, out: &mut String) {
        if let Some(value) = value {
            value.write_json(key(name, out));
        }
    }
}

/// An array.
pub(super) struct Repeated<C>(PhantomData<C>);

impl<T, C: Codec<T>> Codec<Vec<T>> for Repeated<C> {
    fn decode(value: &Value) -> Result<Vec<T>, String> {
        let items = value.as_array().ok_or_else(|| expected("an array"))?;
        items.iter().map(C::decode).collect()
    }

    fn encode(items: &Vec<T>, out: &mut String) {
        out.push('[');
        for (index, item) in items.iter().enumerate() {
            if index > 0 {
                out.push(',');
            }
            C::encode(item, out);
        }
        out.push(']');
    }
}

pub(super) trait Enumeration {
    const NAMES: &[(i32, &str)];
}

/// A value of the enumeration `E`: its name, or its number if it has none.
pub(super) struct Named<E>(PhantomData<E>);

impl<E: Enumeration> Codec<i32> for Named<E> {
    fn decode(value: &Value) -> Result<i32, String> {
        let named = E::NAMES.iter().find(|(_, name)| value == name);
        let number = named.map(|(number, _)| *number).or_else(|| integer(value));
        number.ok_or_else(|| {
            let names: Vec<_> = E::NAMES.iter().map(|(_, name)| *name).collect();
            expected(&format!("one of {}", names.join(", ")))
        })
    }

    fn encode(value: &i32, out: &mut String) {
        let _ = match E::NAMES.iter().find(|(number, _)| number == value) {
            Some((_, name)) => write!(out, "\"{name}\""),
            None => write!(out, "{value}"),
        };
    }
}

/// Alternatives, which are members of the enclosing message's object.
pub(super) trait Oneof: Sized {
    fn read(object: &Object) -> Result<Option<Self>, String>;
    fn write(&self, out: &mut String);
}

pub(super) fn choose<T>(chosen: &mut Option<T>, value: T, name: &str) -> Result<(), String> {
    match chosen.replace(value) {
        None => Ok(()),
        Some(_) => Err(format!("{name}: another alternative is already set")),
    }
}

/// A field that holds a [`Oneof`]. Its own name does not appear.
pub(super) struct Choice;

impl<T: Oneof> Field<Option<T>> for Choice {
    fn read(object: &Object, _: &str) -> Result<Option<T>, String> {
        T::read(object)
    }

    fn write(value: &Option<T>, _: &str, out: &mut String) {
        if let Some(value) = value {
            value.write(out);
        }
    }
}
