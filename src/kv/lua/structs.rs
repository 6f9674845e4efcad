//! The library `struct`, with the sizes and the byte order that it has in Redis on x86-64.

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::convert::{bad_argument, capped, number};
use super::engine::Run;
use super::formats::check_size;
use crate::resp::number::format_float;

/// The most bytes of an integer.
const MAX_INTEGER: usize = 32;
/// The most results of one call, as in Lua 5.1.
const MAX_RESULTS: usize = 8000;

/// An option that stands for data.
struct Field {
    letter: u8,
    /// 0 for a string of any length.
    size: usize,
    /// The bytes that align it.
    padding: usize,
}

/// The options that are not read yet, and the settings that the earlier ones have made.
struct Format<'a> {
    run: &'a Run,
    function: &'static str,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(run: &'a Run, function: &'static str, rest: &'a [u8]) -> Self {
        Self { run, function, rest, is_big_endian: false, alignment: 1 }
    }

    fn bad(&self, place: usize, why: &str) -> Error {
        bad_argument(place, self.function, why)
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(len);
        self.rest = rest;

        let add = |sum: i32, digit: &u8| sum.checked_mul(10)?.checked_add((digit - b'0').into());
        let number = digits.iter().try_fold(0, add);
        let number = number.ok_or_else(|| Error::runtime("integral size overflow"))?;
        Ok(if len == 0 { default } else { number as usize })
    }

    /// The next field, which follows `offset` bytes of data.
    fn field(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&letter) = self.rest.split_off_first() {
            self.run.check()?;
            let size = match letter {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'i' | b'I' => self.number(4)?,
                b'c' => self.number(1)?,
                b's' => 0,
                _ => {
                    self.set(letter)?;
                    continue;
                }
            };
            if letter != b'c' && size > MAX_INTEGER {
                return Err(Error::runtime(format!(
                    "integral size {size} is larger than limit of {MAX_INTEGER}"
                )));
            }

            let unit = size.min(self.alignment).max(1);
            let padding = (unit - (offset & (unit - 1))) & (unit - 1);
            return Ok(Some(Field {
                letter,
                size,
                padding: if letter == b'c' { 0 } else { padding },
            }));
        }
        Ok(None)
    }

    fn set(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'>' | b'<' | b'=' => self.is_big_endian = letter == b'>',
            b'!' => self.alignment = self.number(8)?,
            // As in Redis, only `size` skips a letter that it does not know.
            _ if self.function == "size" && letter.is_ascii_alphanumeric() => {}
            _ => {
                let why = format!("invalid format option '{}'", letter.escape_ascii());
                return Err(self.bad(1, &why));
            }
        }

        if !self.alignment.is_power_of_two() {
            let why = format!("alignment {} is not a power of 2", self.alignment);
            return Err(Error::runtime(why));
        }
        Ok(())
    }

    /// Appends the low `size` bytes of a number, with zeros beyond its 8.
    fn put(&self, bits: u64, size: usize, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend(bits.to_le_bytes());
        out.resize(start + size, 0);
        if self.is_big_endian {
            out[start..].reverse();
        }
    }

    fn get(&self, letter: u8, bytes: &[u8]) -> f64 {
        let add = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.is_big_endian {
            bytes.iter().fold(0, add)
        } else {
            bytes.iter().rev().fold(0, add)
        };
        let unused = 64 - 8 * bytes.len().clamp(1, 8);
        match letter {
            b'f' => f32::from_bits(bits as u32).into(),
            b'd' => f64::from_bits(bits),
            b'a'..=b'z' => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

fn pack(lua: &Lua, mut format: Format, mut values: MultiValue) -> Result<LuaString> {
    let mut out = Vec::new();
    let mut place = 1;
    while let Some(field) = format.field(out.len())? {
        check_size(&out)?;
        let Field { letter, size, .. } = field;
        out.resize(out.len() + field.padding + usize::from(letter == b'x'), 0);
        if letter == b'x' {
            continue;
        }

        place += 1;
        let value = values.pop_front().unwrap_or(Value::Nil);
        if matches!(letter, b'c' | b's') {
            let text = match number(&value) {
                Some(number) => Some(lua.create_string(format_float(number, 14))?),
                None => lua.coerce_string(value)?,
            };
            let text = text.ok_or_else(|| format.bad(place, "string expected"))?;
            let bytes = text.as_bytes();
            let part = bytes.get(..if size == 0 { bytes.len() } else { size });
            out.extend(capped(part.ok_or_else(|| format.bad(place, "string too short"))?));
            out.extend((letter == b's').then_some(0));
            continue;
        }

        let number = lua.coerce_number(value)?;
        let number = number.ok_or_else(|| format.bad(place, "number expected"))?;
        let bits = match letter {
            b'f' => (number as f32).to_bits().into(),
            b'd' => number.to_bits(),
            _ if number < 0.0 => number as i64 as u64,
            _ => number as u64,
        };
        format.put(bits, size, &mut out);
    }

    check_size(&out)?;
    lua.create_string(out)
}

fn unpack(lua: &Lua, mut format: Format, data: &[u8], start: f64) -> Result<MultiValue> {
    let offset = (start as usize).checked_sub(1);
    let mut offset = offset.ok_or_else(|| format.bad(3, "offset must be 1 or greater"))?;
    if offset > data.len() && !format.rest.is_empty() {
        return Err(format.bad(2, "data string too short"));
    }

    let mut values = MultiValue::new();
    while let Some(field) = format.field(offset)? {
        if values.len() == MAX_RESULTS {
            return Err(Error::runtime("too many results"));
        }

        offset = offset.saturating_add(field.padding);
        let too_short = || format.bad(2, "data string too short");
        let rest = data.get(offset..).ok_or_else(too_short)?;
        let size = match (field.letter, field.size) {
            (b's', _) => rest
                .iter()
                .position(|byte| *byte == 0)
                .ok_or_else(|| Error::runtime("unfinished string in data"))?,
            (b'c', 0) => match lua.coerce_number(values.pop_back().unwrap_or(Value::Nil))? {
                Some(size) if size > -1.0 => size as usize,
                Some(_) => return Err(too_short()),
                None => return Err(Error::runtime("format 'c0' needs a previous size")),
            },
            (_, size) => size,
        };

        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset += size + usize::from(field.letter == b's');
        match field.letter {
            b'x' => {}
            b'c' | b's' => values.push_back(Value::String(lua.create_string(bytes)?)),
            letter => values.push_back(Value::Number(format.get(letter, bytes))),
        }
    }

    values.push_back(Value::Number(offset as f64 + 1.0));
    Ok(values)
}

fn size(mut format: Format) -> Result<f64> {
    let mut offset = 0;
    while let Some(field) = format.field(offset)? {
        match (field.letter, field.size) {
            (b's', _) => return Err(format.bad(1, "option 's' has no fixed size")),
            (b'c', 0) => return Err(format.bad(1, "option 'c0' has no fixed size")),
            (_, size) => offset += field.padding + size,
        }
    }
    Ok(offset as f64)
}

pub fn library(lua: &Lua, run: &Rc<Run>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared = run.clone();
    let packer = move |lua: &Lua, (format, values): (LuaString, MultiValue)| {
        pack(lua, Format::new(&shared, "pack", &format.as_bytes()), values)
    };
    library.set("pack", lua.create_function(packer)?)?;

    let shared = run.clone();
    let unpacker = move |lua: &Lua, (format, data, start): (LuaString, LuaString, Option<f64>)| {
        let format = format.as_bytes();
        let data = data.as_bytes();
        let format = Format::new(&shared, "unpack", &format);
        unpack(lua, format, &data, start.unwrap_or(1.0))
    };
    library.set("unpack", lua.create_function(unpacker)?)?;

    let shared = run.clone();
    let sizer =
        move |_: &Lua, format: LuaString| size(Format::new(&shared, "size", &format.as_bytes()));
    library.set("size", lua.create_function(sizer)?)?;
    Ok(library)
}
