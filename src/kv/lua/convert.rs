//! Converts between Lua values and Redis commands and replies, by the rules of Redis.

use mlua::{IntoLua, Lua, MultiValue, Table};

use super::Host;
use super::engine::Run;
use crate::resp::binary::MAX_DEPTH;
use crate::resp::number::format_shortest;
use crate::resp::{Value, Version};

/// The maximum size of a reply or an encoded value. A few tables that contain each other many times
/// would otherwise expand without bound.
pub const MAX_OUTPUT: usize = 16 << 20;
/// The memory of a reply's element. The elements may take as much as the script itself. A table
/// counts as four, which is the smallest capacity of a vector.
const ELEMENT_BYTES: usize = 64;

/// Bytes that become a Lua string.
pub struct Text<'a>(pub &'a [u8]);

impl IntoLua for Text<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<mlua::Value> {
        lua.create_string(self.0).map(mlua::Value::String)
    }
}

pub fn number(value: &mlua::Value) -> Option<f64> {
    match value {
        mlua::Value::Integer(number) => Some(*number as f64),
        mlua::Value::Number(number) => Some(*number),
        _ => None,
    }
}

pub fn bad_argument(place: usize, function: &str, why: &str) -> mlua::Error {
    mlua::Error::runtime(format!("bad argument #{place} to '{function}' ({why})"))
}

/// Cuts a string off just beyond [`MAX_OUTPUT`]. It still fails the check of the size, without a
/// full copy outside the script's memory limit.
pub fn capped(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(MAX_OUTPUT + 1)]
}

/// The words of a command. A script reuses them for all its calls, because a new buffer is rarely
/// in the CPU's cache.
#[derive(Default)]
pub struct Words {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

/// Executes the arguments of `redis.call`.
pub fn with_words(
    arguments: &MultiValue,
    Words { bytes, ends }: &mut Words,
    host: &mut Host<'_>,
) -> Result<Value, String> {
    bytes.clear();
    bytes.reserve(512);
    ends.clear();
    ends.reserve(arguments.len());

    for argument in arguments {
        match (argument, number(argument)) {
            (mlua::Value::String(text), _) => bytes.extend_from_slice(capped(&text.as_bytes())),
            // Adding 0 turns -0 into 0, which commands accept as an integer.
            (_, Some(number)) => bytes.extend_from_slice(format_shortest(number + 0.0).as_ref()),
            _ => {
                return Ok(Value::error(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        }
        if bytes.len() > MAX_OUTPUT {
            return Err(format!("ERR a command of the script exceeds {MAX_OUTPUT} bytes"));
        }
        ends.push(bytes.len());
    }

    if ends.is_empty() {
        return Ok(Value::error(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }

    let mut start = 0;
    let words = ends.iter().map(|&end| &bytes[std::mem::replace(&mut start, end)..end]);
    host(&words.collect::<Vec<_>>())
}

/// The result of `redis.call`.
pub fn to_lua(lua: &Lua, reply: Value, run: &Run) -> mlua::Result<mlua::Value> {
    run.check()?;
    let is_new = run.version.get() == Version::Three;

    let convert = |value| to_lua(lua, value, run);
    let tagged = |tag: &str, value: mlua::Value| {
        lua.create_table_from([(tag, value)]).map(mlua::Value::Table)
    };
    let list = |items: Vec<Value>| {
        let table = lua.create_table_with_capacity(items.len(), 0)?;
        items.into_iter().try_for_each(|item| table.raw_push(convert(item)?))?;
        Ok(mlua::Value::Table(table))
    };
    let nested = |pairs: Vec<(Value, Value)>| {
        list(pairs.into_iter().map(|(a, b)| Value::Array(vec![a, b])).collect())
    };
    let keyed = |tag, pairs: &mut dyn Iterator<Item = (Value, Value)>| {
        let table = lua.create_table()?;
        for (key, value) in pairs {
            table.raw_set(convert(key)?, convert(value)?)?;
        }
        tagged(tag, mlua::Value::Table(table))
    };

    match reply {
        Value::Simple(text) => tagged("ok", text.into_lua(lua)?),
        Value::Error(text) | Value::Failed(_, text) => tagged("err", text.into_lua(lua)?),
        Value::Int(number) => Ok(mlua::Value::Number(number as f64)),
        Value::Bool(flag) => Ok(mlua::Value::Boolean(flag)),
        Value::Double(number) if is_new => tagged("double", mlua::Value::Number(number)),
        Value::Double(number) => Text(format_shortest(number).as_ref()).into_lua(lua),
        Value::Bulk(bytes) | Value::Encoded(bytes) => Text(&bytes).into_lua(lua),
        Value::Packed(_) => convert(reply.unpacked()),
        Value::Text(text) | Value::BigNumber(text) => text.into_lua(lua),
        Value::Null | Value::NullArray if is_new => Ok(mlua::Value::Nil),
        Value::Null | Value::NullArray => Ok(mlua::Value::Boolean(false)),
        Value::Set(items) if is_new => {
            keyed("set", &mut items.into_iter().map(|member| (member, Value::Bool(true))))
        }
        Value::Array(items) | Value::Set(items) | Value::Push(items) => list(items),
        Value::Map(pairs) | Value::Groups(pairs) if is_new => keyed("map", &mut pairs.into_iter()),
        Value::Pairs(pairs) if is_new => nested(pairs),
        Value::Groups(pairs) => nested(pairs),
        Value::Map(pairs) | Value::Pairs(pairs) => {
            list(pairs.into_iter().flat_map(<[Value; 2]>::from).collect())
        }
    }
}

/// Converts what a script returns. It ignores metatables, so no Lua code runs.
pub struct Replier<'a> {
    run: &'a Run,
    room: usize,
    elements: usize,
    depth: usize,
}

impl<'a> Replier<'a> {
    pub fn new(run: &'a Run) -> Self {
        Self { run, room: MAX_OUTPUT, elements: 0, depth: 0 }
    }

    pub fn reply(&mut self, value: &mlua::Value) -> Result<Value, String> {
        self.run.check().map_err(|error| error.to_string())?;
        self.elements += if value.is_table() { 4 } else { 1 };
        let max_elements = super::engine::plan().reserved_for_script() / ELEMENT_BYTES;
        if self.elements > max_elements {
            return Err(format!("ERR the script's reply exceeds {max_elements} elements"));
        }

        let reply = match value {
            mlua::Value::String(text) => Value::copied(capped(&text.as_bytes())),
            mlua::Value::Boolean(flag) if self.run.version.get() == Version::Three => {
                Value::Bool(*flag)
            }
            mlua::Value::Boolean(true) => Value::Int(1),
            mlua::Value::Table(_) if self.depth == MAX_DEPTH - 2 => Value::error(super::TOO_DEEP),
            mlua::Value::Table(table) => match Self::scalar(table) {
                Some(reply) => reply,
                None => {
                    self.pay(8)?;
                    self.depth += 1;
                    let reply = self.aggregate(table);
                    self.depth -= 1;
                    return reply;
                }
            },
            other => number(other).map_or(Value::Null, |number| Value::Int(number as i64)),
        };
        self.pay(reply.size()).map(|()| reply)
    }

    fn pay(&mut self, bytes: usize) -> Result<(), String> {
        let error = || format!("ERR the script's reply exceeds {MAX_OUTPUT} bytes");
        self.room = self.room.checked_sub(bytes).ok_or_else(error)?;
        Ok(())
    }

    /// A table such as `{ok = "OK"}`.
    fn scalar(table: &Table) -> Option<Value> {
        let text = |table: &Table, tag| {
            let bytes = field(table, tag).as_string()?.as_bytes();
            Some(String::from_utf8_lossy(capped(&bytes)).into_owned())
        };
        let verbatim = || text(field(table, "verbatim_string").as_table()?, "string");

        text(table, "err")
            .map(Value::error)
            .or_else(|| text(table, "ok").map(|text| Value::Simple(text.into())))
            .or_else(|| number(&field(table, "double")).map(Value::Double))
            .or_else(|| {
                text(table, "big_number")
                    .map(|digits| Value::BigNumber(digits.replace(['\r', '\n'], " ")))
            })
            .or_else(|| verbatim().map(Value::Text))
    }

    fn aggregate(&mut self, table: &Table) -> Result<Value, String> {
        if let Some(map) = field(table, "map").as_table() {
            let pairs = map
                .pairs()
                .flatten()
                .map(|(key, value)| Ok((self.reply(&key)?, self.reply(&value)?)));
            return pairs.collect::<Result<_, _>>().map(Value::Map);
        }

        if let Some(set) = field(table, "set").as_table() {
            let members = set.pairs::<_, mlua::Value>().flatten().map(|(key, _)| self.reply(&key));
            return members.collect::<Result<_, _>>().map(Value::Set);
        }

        let items = (1..).map_while(|index: i64| {
            table.raw_get(index).ok().filter(|element: &mlua::Value| !element.is_nil())
        });
        items.map(|item| self.reply(&item)).collect::<Result<_, _>>().map(Value::Array)
    }
}

fn field(table: &Table, name: &str) -> mlua::Value {
    table.raw_get(name).unwrap_or(mlua::Value::Nil)
}
