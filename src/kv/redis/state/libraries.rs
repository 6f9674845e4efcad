//! The function libraries, from cluster version 6.
//!
//! A library is stored with the names, descriptions and flags of its functions. The leader finds
//! those when it loads the library, so no replica has to run Lua.

use std::sync::Arc;

use bytes::Bytes;

use crate::kv::data::key::Key;
use crate::kv::data::tree::Tree;
use crate::kv::lua::{Flags, MAX_SCRIPT, Registered, Script, is_name};
use crate::resp::binary::{Reader, put_number, put_string};
use crate::resp::sha1_hex;

/// The limit on all libraries together. It lets their dump fit into one reply and one command.
pub const MAX_BYTES: usize = 15 << 20;
/// The bytes charged for each library and each function, in addition to their texts.
const OVERHEAD: usize = 64;
/// Begins a dump. The digit is the version of its format.
const MAGIC: &[u8] = b"raftkv-functions-1";

pub struct Library {
    pub name: String,
    pub code: Bytes,
    /// The hex SHA-1 of `code`.
    digest: String,
    /// Sorted by name.
    pub functions: Vec<Registered>,
}

impl Library {
    pub fn new(name: &[u8], code: &[u8], functions: Vec<Registered>) -> Self {
        Self {
            name: String::from_utf8_lossy(name).into(),
            code: Bytes::copy_from_slice(code),
            digest: sha1_hex(code),
            functions,
        }
    }

    /// The name in the first line of a library's code.
    #[cfg(feature = "cli")]
    pub fn name_in(body: &[u8]) -> Option<&[u8]> {
        Script { name: "", body }.library_name().ok()
    }

    pub fn script(&self) -> Script<'_> {
        Script { name: &self.digest, body: &self.code }
    }

    /// What the library counts against [`MAX_BYTES`] and the quota. Its encoding is smaller.
    fn size(&self) -> usize {
        let size = |function: &Registered| {
            function.name.len() + function.description.as_ref().map_or(0, Vec::len)
        };
        let functions = self.functions.iter().map(|function| OVERHEAD + size(function));
        OVERHEAD + self.name.len() + self.code.len() + functions.sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_string(out, self.name.as_bytes());
        put_string(out, &self.code);
        put_number(out, self.functions.len() as u64);
        for function in &self.functions {
            put_string(out, function.name.as_bytes());
            out.extend([function.flags.0, function.description.is_some().into()]);
            if let Some(description) = &function.description {
                put_string(out, description);
            }
        }
    }

    fn decode(input: &mut Reader) -> Option<Self> {
        let name = input.string().filter(|name| is_name(name))?;
        let code = input.string().filter(|code| code.len() <= MAX_SCRIPT)?;
        let count = input.count().filter(|count| *count <= MAX_BYTES / OVERHEAD)?;

        let function = |_| {
            Some(Registered {
                name: String::from_utf8_lossy(input.string().filter(|name| is_name(name))?).into(),
                flags: Flags(input.byte()?),
                description: match input.byte()? {
                    0 => None,
                    _ => Some(input.string()?.to_vec()),
                },
            })
        };
        let functions = (0..count).map(function).collect::<Option<_>>()?;
        Some(Self::new(name, code, functions))
    }
}

/// A clone takes O(1).
#[derive(Clone, Default)]
pub struct Libraries {
    by_name: Tree<Key, Arc<Library>>,
    /// By the function's name in lowercase: its library, and its index there.
    functions: Tree<Key, (Arc<Library>, usize)>,
    bytes: usize,
}

fn function_key(name: &[u8]) -> Key {
    Key::new(&name.to_ascii_lowercase())
}

impl Libraries {
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn function_count(&self) -> usize {
        self.functions.len()
    }

    pub fn size(&self) -> usize {
        self.bytes
    }

    /// In the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.by_name.iter().map(|(_, library)| library)
    }

    pub fn get(&self, name: &[u8]) -> Option<&Arc<Library>> {
        self.by_name.get(name)
    }

    /// Looks up a function, ignoring case.
    pub fn function(&self, name: &[u8]) -> Option<(&Library, &Registered)> {
        let name = is_name(name).then(|| function_key(name))?;
        let (library, index) = self.functions.get(&name)?;
        Some((library, &library.functions[*index]))
    }

    /// After an error, a part of the library may have been added, so call this on a clone.
    pub fn add(&mut self, library: Arc<Library>) -> Result<(), String> {
        if self.get(library.name.as_bytes()).is_some() {
            return Err(format!("ERR Library {} already exists", library.name));
        }

        self.bytes += library.size();
        if self.bytes > MAX_BYTES {
            return Err(format!(
                "ERR function libraries are limited to {MAX_BYTES} bytes together; delete some"
            ));
        }

        for (index, function) in library.functions.iter().enumerate() {
            let key = function_key(function.name.as_bytes());
            let place = (library.clone(), index);
            if self.functions.insert(key, place).is_some() {
                return Err(format!("ERR Function {} already exists", function.name));
            }
        }
        self.by_name.insert(Key::new(library.name.as_bytes()), library);
        Ok(())
    }

    /// Returns whether the library existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some((_, library)) = self.by_name.remove(name) else {
            return false;
        };
        for function in &library.functions {
            self.functions.remove(&function_key(function.name.as_bytes()));
        }
        self.bytes -= library.size();
        true
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.len() as u64);
        for library in self.iter() {
            library.encode(out);
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Option<Self> {
        let mut all = Self::default();
        for _ in 0..input.count()? {
            all.add(Arc::new(Library::decode(input)?)).ok()?;
        }
        Some(all)
    }

    /// The payload of `FUNCTION DUMP`: [`MAGIC`], the libraries, and the CRC-32C of both.
    pub fn dump(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        self.encode(&mut out);
        out.extend(crc32c::crc32c(&out).to_le_bytes());
        out
    }

    pub fn from_dump(payload: &[u8]) -> Option<Self> {
        let (content, checksum) = payload.split_last_chunk()?;
        let mut input = Reader(content.strip_prefix(MAGIC)?);
        let is_intact = crc32c::crc32c(content).to_le_bytes() == *checksum;
        let all = is_intact.then(|| Self::decode(&mut input))?;
        all.filter(|_| input.0.is_empty())
    }
}
