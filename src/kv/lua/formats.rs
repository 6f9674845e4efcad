//! The libraries `cjson` and `cmsgpack`.
//!
//! Both decode straight into Lua values, so the script's memory limit applies. JSON does not go
//! through serde, because `cjson` passes bytes that are not UTF-8, and numbers that JSON lacks.

use std::fmt;
use std::rc::Rc;

use mlua::{Error, IntoLua, Lua, LuaString, MultiValue, Table, Value};
use rmp_serde::decode::Error as Invalid;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::convert::{MAX_OUTPUT, Text, bad_argument, capped, number};
use super::engine::Run;
use super::headroom::Headroom;
use super::json_decoder;
use crate::resp::number::format_float;

/// The deepest nesting of JSON, and of MessagePack that is decoded.
pub const MAX_DEPTH: usize = 120;
/// Deeper tables are packed as nil, as in Redis.
const PACKED_DEPTH: usize = 16;
/// The most bytes that are decoded. The decoders copy strings outside the script's memory limit.
const MAX_INPUT: usize = 2 * MAX_OUTPUT;

/// The `cjson` options. Each script starts with the defaults.
#[derive(Clone, Copy)]
pub struct JsonSettings {
    encode_depth: usize,
    pub decode_depth: usize,
    digits: usize,
    /// NaN and infinity are refused (0), written as in C (1), or written as null (2).
    encodes_invalid_numbers: usize,
    /// This and the following switches are 0 or 1.
    pub decodes_invalid_numbers: usize,
    /// Has no effect on results.
    keeps_buffer: usize,
    /// Whether a very sparse array becomes an object instead of an error.
    converts_sparse: usize,
    /// An array is very sparse if its length exceeds `sparse_length`, and the number of its
    /// elements times `sparse_ratio`. A ratio of 0 allows any array.
    sparse_ratio: usize,
    sparse_length: usize,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            encode_depth: 1000,
            decode_depth: 1000,
            digits: 14,
            encodes_invalid_numbers: 0,
            decodes_invalid_numbers: 1,
            keeps_buffer: 1,
            converts_sparse: 0,
            sparse_ratio: 2,
            sparse_length: 10,
        }
    }
}

/// Builds a Lua value from MessagePack.
#[derive(Clone, Copy)]
struct Builder<'a> {
    lua: &'a Lua,
    run: &'a Run,
    depth: usize,
}

impl Builder<'_> {
    fn table<E: de::Error>(self) -> Result<(Table, Self), E> {
        let depth = self.depth.checked_sub(1);
        let depth = depth.ok_or_else(|| E::custom("Found too many nested data structures"))?;
        Ok((self.lua.create_table().map_err(failed)?, Self { depth, ..self }))
    }
}

fn failed<E: de::Error>(error: Error) -> E {
    match error {
        Error::MemoryError(text) => E::custom(text),
        other => E::custom(other),
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        self.run.check().map_err(failed)?;
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that Lua has")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Nil)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
        Ok(Value::Boolean(flag))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Value, E> {
        Text(bytes).into_lua(self.lua).map_err(failed)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let (table, inner) = self.table()?;
        let mut index = 0_i64;
        while let Some(item) = items.next_element_seed(inner)? {
            index += 1;
            table.raw_set(index, item).map_err(failed)?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Value, A::Error> {
        let (table, inner) = self.table()?;
        while let Some((key, value)) = pairs.next_entry_seed(inner, inner)? {
            table.raw_set(key, value).map_err(failed)?;
        }
        Ok(Value::Table(table))
    }
}

/// The number of a table's keys, and the highest of them if all are positive integers.
fn shape(run: &Run, table: &Table) -> mlua::Result<(usize, Option<usize>)> {
    let mut count = 0;
    let mut highest = Some(0);
    table.for_each(|key: Value, _: Value| {
        run.check()?;
        let index = number(&key).filter(|index| *index >= 1.0 && index.fract() == 0.0);
        highest = highest.zip(index).map(|(highest, index)| (index as usize).max(highest));
        count += 1;
        Ok(())
    })?;
    Ok((count, highest))
}

pub fn check_size(out: &[u8]) -> mlua::Result<()> {
    match out.len() {
        ..=MAX_OUTPUT => Ok(()),
        _ => Err(Error::runtime(format!("Cannot serialise more than {MAX_OUTPUT} bytes"))),
    }
}

fn check_input(bytes: &[u8]) -> mlua::Result<()> {
    match bytes.len() {
        ..=MAX_INPUT => Ok(()),
        _ => Err(Error::runtime(format!("Cannot decode more than {MAX_INPUT} bytes"))),
    }
}

fn json_string(run: &Run, bytes: &[u8], out: &mut Vec<u8>) -> mlua::Result<()> {
    out.push(b'"');
    for part in bytes.chunks(64 << 10) {
        run.check()?;
        escape(part, out);
        check_size(out)?;
    }
    out.push(b'"');
    Ok(())
}

fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        match b"\"\\/\x08\x0c\n\r\t".iter().position(|special| special == byte) {
            Some(place) => out.extend([b'\\', b"\"\\/bfnrt"[place]]),
            None if byte.is_ascii_control() => out.extend(format!("\\u{byte:04x}").bytes()),
            None => out.push(*byte),
        }
    }
}

fn json_number(number: f64, settings: JsonSettings) -> mlua::Result<String> {
    match settings.encodes_invalid_numbers {
        0 if !number.is_finite() => {
            Err(Error::runtime("Cannot serialise number: must not be NaN or Inf"))
        }
        2 if !number.is_finite() => Ok("null".into()),
        _ => Ok(format_float(number, settings.digits)),
    }
}

/// `depth` is the number of tables around the value.
fn json(run: &Run, value: &Value, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    let settings = run.json.get();
    run.check()?;
    match (value, number(value)) {
        (_, Some(number)) => out.extend(json_number(number, settings)?.bytes()),
        (Value::String(text), _) => json_string(run, &text.as_bytes(), out)?,
        (Value::Boolean(flag), _) => out.extend(flag.to_string().bytes()),
        (Value::Nil | Value::LightUserData(_), _) => out.extend(b"null"),
        (Value::Table(table), _) => json_table(run, table, depth + 1, out)?,
        (other, _) => {
            return Err(Error::runtime(format!(
                "Cannot serialise {}: type not supported",
                other.type_name()
            )));
        }
    }
    check_size(out)
}

fn json_table(run: &Run, table: &Table, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    let settings = run.json.get();
    if depth > settings.encode_depth.min(MAX_DEPTH) {
        return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
    }

    let (count, highest) = shape(run, table)?;
    let max_index = settings.sparse_ratio.saturating_mul(count).max(settings.sparse_length);
    let is_sparse = settings.sparse_ratio > 0 && highest.is_some_and(|highest| highest > max_index);
    if is_sparse && settings.converts_sparse == 0 {
        return Err(Error::runtime("Cannot serialise table: excessively sparse array"));
    }

    if let Some(len @ 1..) = highest.filter(|_| !is_sparse) {
        for index in 1..=len {
            out.push(if index == 1 { b'[' } else { b',' });
            json(run, &table.raw_get(index)?, depth, out)?;
        }
        out.push(b']');
        return Ok(());
    }

    out.push(b'{');
    table.for_each(|key: Value, value: Value| {
        match (&key, number(&key)) {
            (Value::String(text), _) => json_string(run, &text.as_bytes(), out)?,
            (_, Some(number)) => json_string(run, json_number(number, settings)?.as_bytes(), out)?,
            _ => {
                return Err(Error::runtime(
                    "Cannot serialise table: table key must be a number or string",
                ));
            }
        }
        out.push(b':');
        json(run, &value, depth, out).map(|()| out.push(b','))
    })?;
    out.pop_if(|byte| *byte == b',');
    out.push(b'}');
    Ok(())
}

/// The single argument of a function.
fn only(mut values: MultiValue, name: &str) -> mlua::Result<Value> {
    let value = values.pop_front().filter(|_| values.is_empty());
    value.ok_or_else(|| bad_argument(1, name, "expected 1 argument"))
}

pub fn cjson(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let shared = run.clone();
    library.set("null", Value::NULL)?;

    let encode = move |lua: &Lua, values: MultiValue| {
        let value = only(values, "encode")?;
        let mut out = Vec::with_capacity(128);
        json(&shared, &value, 0, &mut out)?;
        lua.create_string(out)
    };
    library.set("encode", lua.create_function(encode)?)?;

    let shared = run.clone();
    let decode = move |lua: &Lua, values: MultiValue| {
        let text: LuaString = lua.unpack(only(values, "decode")?)?;
        let text = text.as_bytes();
        check_input(&text)?;
        let _headroom = Headroom::to_decode(lua, &text)?;
        json_decoder::decode(lua, &shared, &text)
    };
    library.set("decode", lua.create_function(decode)?)?;

    add_json_settings(lua, run, &library)?;
    Ok(library)
}

/// An option of `cjson`, and the values that it takes.
#[derive(Clone, Copy)]
enum Setting {
    /// A boolean, or one of these words.
    Switch(Field, &'static [&'static str]),
    /// A number with its minimum and maximum.
    Number(Field, usize, usize),
}

type Field = fn(&mut JsonSettings) -> &mut usize;

impl Setting {
    /// Changes the option unless the argument is nil. Returns its value; `None` if the argument is
    /// invalid.
    fn apply(self, lua: &Lua, all: &mut JsonSettings, given: Value) -> mlua::Result<Option<Value>> {
        let (Self::Switch(field, _) | Self::Number(field, ..)) = self;
        let new = match (self, given) {
            (_, Value::Nil) => Some(*field(all)),
            (Self::Switch(..), Value::Boolean(flag)) => Some(usize::from(flag)),
            (Self::Switch(_, words), Value::String(text)) => {
                words.iter().position(|word| text == *word)
            }
            (Self::Switch(..), _) => None,
            (Self::Number(_, least, most), given) => lua
                .coerce_number(given)?
                .filter(|number| (least as f64..most as f64 + 1.0).contains(number))
                .map(|number| number as usize),
        };

        let Some(new) = new else {
            return Ok(None);
        };
        *field(all) = new;

        Ok(Some(match self {
            Self::Switch(_, words) if new > 1 => words[new].into_lua(lua)?,
            Self::Switch(..) => Value::Boolean(new == 1),
            Self::Number(..) => Value::Number(new as f64),
        }))
    }
}

/// The functions that set and return options, and the option of each of their arguments.
#[rustfmt::skip]
const SETTINGS: &[(&str, &[Setting])] = {
    use Setting::{Number, Switch};
    const MOST: usize = i32::MAX as usize;
    const ON: &[&str] = &["off", "on"];
    &[
        ("decode_invalid_numbers", &[Switch(|json| &mut json.decodes_invalid_numbers, ON)]),
        ("decode_max_depth", &[Number(|json| &mut json.decode_depth, 1, MOST)]),
        ("encode_invalid_numbers",
            &[Switch(|json| &mut json.encodes_invalid_numbers, &["off", "on", "null"])]),
        ("encode_keep_buffer", &[Switch(|json| &mut json.keeps_buffer, ON)]),
        ("encode_max_depth", &[Number(|json| &mut json.encode_depth, 1, MOST)]),
        ("encode_number_precision", &[Number(|json| &mut json.digits, 1, 17)]),
        ("encode_sparse_array", &[
            Switch(|json| &mut json.converts_sparse, ON),
            Number(|json| &mut json.sparse_ratio, 0, MOST),
            Number(|json| &mut json.sparse_length, 0, MOST),
        ]),
    ]
};

fn add_json_settings(lua: &Lua, run: &Rc<Run>, library: &Table) -> mlua::Result<()> {
    for &(name, settings) in SETTINGS {
        let shared = run.clone();
        let setter = move |lua: &Lua, mut given: MultiValue| {
            let mut all = shared.json.get();
            let mut values = MultiValue::new();
            for (place, setting) in (1..).zip(settings) {
                let value =
                    setting.apply(lua, &mut all, given.pop_front().unwrap_or(Value::Nil))?;
                values.push_back(value.ok_or_else(|| bad_argument(place, name, "invalid option"))?);
            }
            shared.json.set(all);
            Ok(values)
        };
        library.set(name, lua.create_function(setter)?)?;
    }
    Ok(())
}

fn pack(run: &Run, value: &Value, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    use rmp::encode;
    run.check()?;
    match (value, number(value)) {
        (_, Some(number))
            if number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number) =>
        {
            drop(encode::write_sint(out, number as i64))
        }
        (_, Some(number)) if f64::from(number as f32) == number => {
            drop(encode::write_f32(out, number as f32))
        }
        (_, Some(number)) => drop(encode::write_f64(out, number)),
        (Value::Boolean(flag), _) => drop(encode::write_bool(out, *flag)),
        (Value::String(text), _) => {
            let bytes = text.as_bytes();
            drop(encode::write_str_len(out, bytes.len() as u32));
            out.extend_from_slice(capped(&bytes));
        }
        (Value::Table(table), _) if depth < PACKED_DEPTH => match shape(run, table)? {
            (len, Some(highest)) if len == highest => {
                drop(encode::write_array_len(out, len as u32));
                (1..=len)
                    .try_for_each(|index| pack(run, &table.raw_get(index)?, depth + 1, out))?;
            }
            (len, _) => {
                drop(encode::write_map_len(out, len as u32));
                table.for_each(|key, value| {
                    [key, value].iter().try_for_each(|part| pack(run, part, depth + 1, out))
                })?;
            }
        },
        _ => drop(encode::write_nil(out)),
    }
    // Writing into memory does not fail, so the results above are dropped.
    check_size(out)
}

/// Decodes up to `limit` values from an offset. Also returns the next offset; -1 at the end.
fn unpack(
    lua: &Lua,
    run: &Run,
    text: &LuaString,
    limit: usize,
    offset: usize,
) -> mlua::Result<(i64, MultiValue)> {
    const MOST: usize = 8000;
    let bytes = text.as_bytes();
    let mut values = MultiValue::new();
    check_input(&bytes)?;
    let mut rest =
        bytes.get(offset..).ok_or(Error::runtime("Start offset greater than input length."))?;
    let _headroom = Headroom::to_decode(lua, rest)?;

    while !rest.is_empty() && values.len() < limit {
        if values.len() == MOST {
            return Err(Error::runtime(
                "too many return values at once; use unpack_one or unpack_limit instead.",
            ));
        }
        let builder = Builder { lua, run, depth: MAX_DEPTH };
        let value = builder.deserialize(&mut rmp_serde::Deserializer::new(&mut rest));
        values.push_back(value.map_err(|error| match error {
            Invalid::InvalidMarkerRead(_) | Invalid::InvalidDataRead(_) => {
                Error::runtime("Missing bytes in input.")
            }
            Invalid::Syntax(why) if !why.starts_with("invalid type") => Error::runtime(why),
            _ => Error::runtime("Bad data format in input."),
        })?);
    }

    Ok((if rest.is_empty() { -1 } else { (bytes.len() - rest.len()) as i64 }, values))
}

pub fn cmsgpack(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let shared = run.clone();
    let pack_all = move |lua: &Lua, values: MultiValue| {
        if values.is_empty() {
            return Err(Error::runtime("MessagePack pack needs input."));
        }
        let mut out = Vec::with_capacity(128);
        values.iter().try_for_each(|value| pack(&shared, value, 0, &mut out))?;
        lua.create_string(out)
    };
    library.set("pack", lua.create_function(pack_all)?)?;

    let shared = run.clone();
    let all = move |lua: &Lua, text: LuaString| Ok(unpack(lua, &shared, &text, usize::MAX, 0)?.1);
    library.set("unpack", lua.create_function(all)?)?;

    let shared = run.clone();
    let one = move |lua: &Lua, (text, offset): (LuaString, Option<usize>)| {
        unpack(lua, &shared, &text, 1, offset.unwrap_or(0))
    };
    library.set("unpack_one", lua.create_function(one)?)?;

    let shared = run.clone();
    let some = move |lua: &Lua, (text, limit, offset): (LuaString, usize, Option<usize>)| {
        unpack(lua, &shared, &text, limit, offset.unwrap_or(0))
    };
    library.set("unpack_limit", lua.create_function(some)?)?;
    Ok(library)
}
