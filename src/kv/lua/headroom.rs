//! Skips the checks of the memory limit for a conversion that cannot reach it.
//!
//! While a limit is set, `mlua` wraps each new string and each table assignment in a protected
//! call, which costs several times as much as the operation and leaves two closures as garbage.

use mlua::{Lua, Result};

use crate::resp::Value;

/// Luau may begin a new page for each size of object.
const NEW_PAGES: usize = 2 << 20;
/// The most memory for a byte of JSON or MessagePack, which can be a table within a growing table.
const PER_ENCODED_BYTE: usize = 256;

/// Lifts the memory limit until it is dropped, if there is room. The memory is still counted. No
/// Lua code may run meanwhile.
#[must_use]
pub struct Headroom<'a> {
    lua: &'a Lua,
    limit: usize,
}

impl<'a> Headroom<'a> {
    /// For creating values that take at most `bytes`.
    pub fn new(lua: &'a Lua, bytes: usize) -> Result<Self> {
        // Any new string may double Luau's table of all strings.
        let needed = (2 * lua.used_memory() + NEW_PAGES).saturating_add(bytes);
        let limit = lua.set_memory_limit(0)?;
        if needed > limit {
            lua.set_memory_limit(limit)?;
        }
        Ok(Self { lua, limit })
    }

    /// For a list of strings. Luau rounds the size of each up, and adds a header.
    pub fn for_strings(
        lua: &'a Lua,
        strings: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Self> {
        Self::new(lua, strings.map(|string| 2 * string.as_ref().len() + 128).sum())
    }

    /// For the result of a command. An element may become a table within a growing table.
    pub fn for_reply(lua: &'a Lua, reply: &Value) -> Result<Self> {
        Self::new(lua, reply.weight().saturating_mul(4))
    }

    /// For decoding JSON or MessagePack.
    pub fn to_decode(lua: &'a Lua, text: &[u8]) -> Result<Self> {
        Self::new(lua, text.len().saturating_mul(PER_ENCODED_BYTE))
    }
}

impl Drop for Headroom<'_> {
    fn drop(&mut self) {
        let restored = self.lua.set_memory_limit(self.limit);
        restored.expect("the limit was set before");
    }
}
