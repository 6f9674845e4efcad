//! A thread's Lua state, and the limits on a script.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::OnceLock;
use std::time::Duration;

use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Error, Function, IntoLuaMulti, Lua, LuaOptions, LuaString, MultiValue};
use mlua::{StdLib, Table, VmState};
use rustix::time::{ClockId, clock_gettime};

use super::convert::{self, Replier};
use super::formats::{self, JsonSettings};
use super::headroom::Headroom;
use super::{CHECK_ACCESS, Flags, Host, Input, MAX_SCRIPT, Program, Registered, Script};
use super::{compiler, messages, patterns, structs};
use crate::memory::Plan;
use crate::resp::{Value, Version};

/// An engine that uses more than this fraction of its reserved memory after a script is replaced.
/// That also bounds its cache of compiled scripts.
const IDLE_SHARE: usize = 4;
/// The most bytes of an error's text that reach the client.
const MAX_ERROR: usize = 4096;
const TOO_SLOW: &str = "ERR the script exceeds its time limit (--script-time-limit)";

thread_local! {
    static ENGINE: RefCell<Option<Box<Engine>>> = const { RefCell::new(None) };
}

static PROCESS_MEMORY: OnceLock<u64> = OnceLock::new();

/// Fits the memory limit of scripts to that of the process. Only the first call counts.
#[cfg(feature = "cli")]
pub fn fit_scripts_into(process_memory: u64) {
    PROCESS_MEMORY.get_or_init(|| process_memory);
}

pub(super) fn plan() -> Plan {
    Plan::new(PROCESS_MEMORY.get().copied())
}

/// The time in nanoseconds. Scripts read the clock every few instructions, so its cost matters more
/// than its resolution.
#[inline]
fn now() -> u64 {
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::MonotonicCoarse);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The state of the running script that callbacks share.
#[derive(Default)]
pub(super) struct Run {
    deadline: Cell<Option<u64>>,
    /// The limit that the script has exceeded. From then on every call and loop raises an error.
    exceeded: RefCell<Option<String>>,
    /// Set by `redis.setresp`.
    pub version: Cell<Version>,
    pub json: Cell<JsonSettings>,
}

impl Run {
    fn stop(&self, why: String) -> Error {
        Error::runtime(self.exceeded.borrow_mut().get_or_insert(why).clone())
    }

    /// Fails once a limit is exceeded. Luau calls this in loops, calls and checkpoints. Native
    /// functions must call it for each value that they convert.
    #[inline(always)]
    pub fn check(&self) -> mlua::Result<VmState> {
        let is_in_time = self.deadline.get().is_none_or(|end| now() < end);
        if is_in_time && self.exceeded.borrow().is_none() {
            return Ok(VmState::Continue);
        }
        self.check_extended()
    }

    /// As [`check`](Self::check), with the extra time that the script has earned or waited.
    #[cold]
    fn check_extended(&self) -> mlua::Result<VmState> {
        let overdue = self.deadline.get().and_then(|end| now().checked_sub(end));
        let is_late = overdue.map(Duration::from_nanos).is_some_and(super::budget::is_late);
        if is_late || self.exceeded.borrow().is_some() {
            return Err(self.stop(TOO_SLOW.into()));
        }
        Ok(VmState::Continue)
    }

    /// The text of an error. If it reports a lack of memory or stack, the script is stopped.
    fn caught(&self, error: &Error) -> String {
        let text = match error {
            Error::CallbackError { cause, .. } => return self.caught(cause),
            Error::RuntimeError(text) | Error::MemoryError(text) => text.clone(),
            other => other.to_string(),
        };

        if matches!(error, Error::MemoryError(_)) || text.starts_with("not enough memory") {
            self.stop(format!(
                "ERR the script exceeds its memory limit of {} bytes",
                plan().script()
            ));
        } else if text.ends_with("stack overflow") || text == "error in error handling" {
            self.stop("ERR the script nests its calls too deeply".into());
        }
        text
    }

    /// The text that a script sees for an error; `None` if it sees the error itself. `place` is
    /// the script's current line, as in `user_script:1:`.
    fn explain(
        &self,
        error: mlua::Value,
        is_raised: bool,
        place: String,
        missing: Option<LuaString>,
    ) -> Option<String> {
        match error {
            mlua::Value::Error(error) => Some(format!("{place} {}", self.caught(&error))),
            // The script may raise any text, so that text says nothing about a limit.
            mlua::Value::String(text) if is_raised => messages::moved(&error_text(&text), &place),
            mlua::Value::String(text) => {
                let text = self.caught(&Error::RuntimeError(error_text(&text)));
                let text = messages::moved(&text, &place).unwrap_or(text);
                let missing = missing.as_ref().map(error_text);
                Some(messages::reworded(&text, missing.as_deref()))
            }
            _ => None,
        }
    }
}

/// A compiled function library.
struct Library {
    code: Function,
    /// For each user, what a run of `code` has registered.
    instances: HashMap<Option<u64>, Table>,
}

/// An error that Lua code has not caught.
struct Raised {
    text: String,
    line: i64,
}

struct Engine {
    lua: Lua,
    run: Rc<Run>,
    /// The Rust functions that `sandbox.luau` calls.
    native: Table,
    /// The globals of scripts.
    environment: Table,
    /// The globals of function libraries.
    library_environment: Table,
    /// Calls a script, and returns its result, or its error and the line number.
    protected: Function,
    compiled: HashMap<String, Function>,
    libraries: HashMap<String, Library>,
}

fn sha1_hex(run: &Run, text: &[u8]) -> mlua::Result<String> {
    let mut digest = ring::digest::Context::new(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY);
    for part in text.chunks(64 << 10) {
        run.check()?;
        digest.update(part);
    }
    Ok(crate::resp::hex(digest.finish()))
}

/// The beginning of an error that a script has raised, which may be a very large string.
fn error_text(text: &LuaString) -> String {
    let bytes = text.as_bytes();
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_ERROR)]).into()
}

fn natives(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    let longest_set = |_: &Lua, pattern: LuaString| Ok(patterns::longest_set(&pattern.as_bytes()));
    native.set("longest_set", lua.create_function(longest_set)?)?;

    let shared = run.clone();
    let sha1 = move |_: &Lua, text: LuaString| sha1_hex(&shared, &text.as_bytes());
    native.set("sha1hex", lua.create_function(sha1)?)?;

    let shared = run.clone();
    let set_version = move |_: &Lua, is_new: bool| {
        shared.version.set(if is_new { Version::Three } else { Version::Two });
        Ok(())
    };
    native.set("setresp", lua.create_function(set_version)?)?;

    let shared = run.clone();
    let caught = move |_: &Lua, (error, is_raised, place, missing)| {
        Ok(shared.explain(error, is_raised, place, missing))
    };
    native.set("caught", lua.create_function(caught)?)?;

    let log = |_: &Lua, text: LuaString| {
        log::debug!("a script logs: {}", crate::resp::shown(&text.as_bytes()).escape_ascii());
        Ok(())
    };
    native.set("log", lua.create_function(log)?)?;

    native.set("check_access", CHECK_ACCESS)?;
    native.set("operands", compiler::OPERANDS)?;
    native.set("struct", structs::library(lua, run)?)?;
    native.set("cjson", formats::cjson(lua, run)?)?;
    native.set("cmsgpack", formats::cmsgpack(lua, run)?)?;
    Ok(native)
}

impl Engine {
    fn new() -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::BIT;
        let libraries = libraries | StdLib::DEBUG | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let run = Rc::new(Run::default());
        let native = natives(&lua, &run)?;
        // Speeds up the sandbox's own calls of built-in functions. Scripts have other globals.
        lua.globals().set_safeenv(true);

        // Luau resolves global names when it loads a chunk. Loading all three chunks first binds
        // them to the built-in functions, before any chunk can replace one.
        let chunk = |text: &'static str| lua.load(text).set_name("=sandbox");
        let load = |text| chunk(text).into_function();
        // Inlines the helpers of the wrappers, because each call checks the time.
        let inlining = Compiler::new().set_optimization_level(2);
        let standard = chunk(include_str!("standard.luau")).set_compiler(inlining);
        let standard = standard.into_function()?;
        let functions = load(include_str!("functions.luau"))?;
        let (environment, library_environment, protected) =
            load(include_str!("sandbox.luau"))?.call((&native, standard, functions))?;

        lua.set_memory_limit(plan().script())?;
        let shared = run.clone();
        lua.set_interrupt(move |_| shared.check());

        Ok(Self {
            lua,
            run,
            native,
            environment,
            library_environment,
            protected,
            compiled: HashMap::new(),
            libraries: HashMap::new(),
        })
    }

    /// The code of a script, or of a function's library.
    fn code(&mut self, program: Program<'_>, time_limit: Duration) -> Result<Function, Value> {
        match program {
            Program::Script(script) => {
                if let Some(code) = self.compiled.get(script.name) {
                    return Ok(code.clone());
                }
                script.flags()?;
                let code = self.compile(script, false, time_limit)?;
                self.compiled.insert(script.name.into(), code.clone());
                Ok(code)
            }
            Program::Function { library, .. } => {
                if let Some(library) = self.libraries.get(library.name) {
                    return Ok(library.code.clone());
                }
                let code = self.compile(library, true, time_limit)?;
                let compiled = Library { code: code.clone(), instances: HashMap::new() };
                self.libraries.insert(library.name.into(), compiled);
                Ok(code)
            }
        }
    }

    fn compile(
        &self,
        script: Script<'_>,
        is_library: bool,
        time_limit: Duration,
    ) -> Result<Function, Value> {
        if script.body.len() > MAX_SCRIPT {
            return Err(Value::error(format!("ERR a script is limited to {MAX_SCRIPT} bytes")));
        }

        let failed = |why: String| {
            let why = &why[..why.floor_char_boundary(MAX_ERROR)];
            Value::error(if is_library {
                let why = why.replacen("user_script", "user_function", 1);
                format!("ERR Error compiling function: {why}")
            } else {
                format!("ERR Error compiling script (new function): {why}")
            })
        };
        let (name, environment) = if is_library {
            ("@user_function", &self.library_environment)
        } else {
            ("@user_script", &self.environment)
        };

        // Only the compiler's output is loaded: forged bytecode could corrupt memory.
        let bytecode = compiler::compile(script.code(), time_limit).map_err(failed)?;
        let chunk = self.lua.load(bytecode).set_mode(ChunkMode::Binary);
        chunk
            .set_name(name)
            .set_environment(environment.clone())
            .into_function()
            .map_err(|error| failed(error.to_string()))
    }

    fn list(&self, words: &[&[u8]]) -> mlua::Result<Table> {
        let table = self.lua.create_table_with_capacity(words.len(), 0)?;
        for (index, word) in (1..).zip(words) {
            // Creating a string is slow if many others have the same hash.
            self.run.check()?;
            table.raw_seti(index, convert::Text(word))?;
        }
        Ok(table)
    }

    fn set_input(&self, keys: Option<&Table>, arguments: Option<&Table>) -> mlua::Result<()> {
        self.environment.set_readonly(false);
        let set = self.environment.raw_set("KEYS", keys);
        let set = set.and_then(|()| self.environment.raw_set("ARGV", arguments));
        self.environment.set_readonly(true);
        set
    }

    /// Calls `protected` of `sandbox.luau`.
    fn protect(&self, arguments: impl IntoLuaMulti) -> mlua::Result<Result<mlua::Value, Raised>> {
        let (result, line): (mlua::Value, Option<i64>) = self.protected.call(arguments)?;
        let Some(line) = line else {
            return Ok(Ok(result));
        };
        let text = result.as_string().map(error_text).unwrap_or_default();
        Ok(Err(Raised { text, line }))
    }

    /// Runs a library's code. Returns its functions by their names in lowercase, or a reply.
    fn instantiate(&self, code: Function) -> mlua::Result<Result<Table, Value>> {
        Ok(match self.protect((true, code))? {
            Ok(registered) => Ok(self.lua.unpack(registered)?),
            Err(Raised { text, .. }) => {
                Err(Value::error(format!("ERR Error registering functions: {text}")))
            }
        })
    }

    fn register(&self, code: Function) -> mlua::Result<Result<Vec<Registered>, Value>> {
        let entries = match self.instantiate(code)? {
            Ok(entries) => entries,
            Err(reply) => return Ok(Err(reply)),
        };

        let mut functions = Vec::new();
        let mut bytes = 0;
        for entry in entries.pairs::<LuaString, Table>() {
            self.run.check()?;
            let (_, entry) = entry?;
            let name: String = entry.raw_get("function_name")?;
            let description: Option<LuaString> = entry.raw_get("description")?;

            // Many functions may share one long description, which is copied for each.
            bytes += name.len() + description.as_ref().map_or(0, |text| text.as_bytes().len());
            if bytes > MAX_SCRIPT {
                return Ok(Err(Value::error(format!(
                    "ERR the names and descriptions in a library are limited to {MAX_SCRIPT} bytes"
                ))));
            }

            functions.push(Registered {
                name,
                description: description.map(|text| text.as_bytes().to_vec()),
                flags: Flags(entry.raw_get("flags")?),
            });
        }

        functions.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Ok(functions))
    }

    /// The Lua function to call for a program whose compiled code is `code`, or a reply.
    fn callback(
        &mut self,
        program: Program<'_>,
        code: Function,
    ) -> mlua::Result<Result<Function, Value>> {
        let Program::Function { library, name, user } = program else {
            return Ok(Ok(code));
        };

        let cached = self.instances(library).get(&user).cloned();
        let entries =
            match cached.map_or_else(|| self.instantiate(code), |entries| Ok(Ok(entries)))? {
                Ok(entries) => entries,
                Err(reply) => return Ok(Err(reply)),
            };

        let entry: Option<Table> = entries.raw_get(name.to_ascii_lowercase())?;
        self.instances(library).insert(user, entries);
        let callback = entry.map(|entry| entry.raw_get("callback")).transpose()?;
        Ok(callback.ok_or(Value::error("ERR Function not found")))
    }

    fn instances(&mut self, library: Script<'_>) -> &mut HashMap<Option<u64>, Table> {
        let library = self.libraries.get_mut(library.name);
        &mut library.expect("the library was prepared").instances
    }

    fn call(
        &mut self,
        program: Program<'_>,
        code: Function,
        (keys, arguments): Input<'_>,
        host: &mut Host<'_>,
    ) -> mlua::Result<Value> {
        let function = match self.callback(program, code)? {
            Ok(function) => function,
            Err(reply) => return Ok(reply),
        };

        let headroom = Headroom::for_strings(&self.lua, keys.iter().chain(arguments))?;
        let keys = self.list(keys)?;
        let arguments = self.list(arguments)?;

        let mut words = convert::Words::default();
        let result = self.lua.scope(|scope| {
            let call = scope.create_function_mut(|lua, arguments: MultiValue| {
                self.run.check()?;
                let reply = convert::with_words(&arguments, &mut words, &mut *host)
                    .map_err(|why| self.run.stop(why))?;
                let is_error = matches!(reply, Value::Error(_));
                let _headroom = Headroom::for_reply(lua, &reply)?;
                Ok((convert::to_lua(lua, reply, &self.run)?, is_error))
            })?;
            self.native.raw_set(1, call)?;
            if matches!(program, Program::Script(_)) {
                self.set_input(Some(&keys), Some(&arguments))?;
                drop(headroom);
                self.protect((false, function))
            } else {
                // The last script may have been that of another user.
                self.set_input(None, None)?;
                drop(headroom);
                self.protect((false, function, &keys, &arguments))
            }
        })?;

        let (name, source) = match program {
            Program::Script(script) => (script.name, "user_script"),
            Program::Function { name, .. } => (name, "user_function"),
        };
        match result {
            Ok(result) => {
                // Looking up a field such as `err` creates its name.
                let _headroom = Headroom::new(&self.lua, 0)?;
                let reply = Replier::new(&self.run).reply(&result);
                reply.map_err(|why| self.run.stop(why))
            }
            Err(Raised { text, line }) => {
                Ok(Value::error(format!("{text} script: {name}, on @{source}:{line}.")))
            }
        }
    }

    /// Runs Lua code within the limits. The outer error says which limit it has exceeded.
    fn limited<T>(
        &mut self,
        time_limit: Duration,
        act: impl FnOnce(&mut Self) -> mlua::Result<T>,
    ) -> Result<Result<T, Value>, String> {
        let run = self.run.clone();
        run.deadline
            .set(time_limit.as_nanos().try_into().ok().and_then(|ns| now().checked_add(ns)));
        run.version.take();
        run.json.take();

        let result = act(self).map_err(|error| Value::error(format!("ERR {}", run.caught(&error))));
        run.deadline.take();
        run.exceeded.take().map_or(Ok(result), Err)
    }
}

/// The thread's engine, while it is in use. Dropping this puts it back, unless it has grown large.
struct Borrowed(Option<Box<Engine>>);

impl Drop for Borrowed {
    fn drop(&mut self) {
        let max_idle = plan().reserved_for_script() / IDLE_SHARE;
        ENGINE.set(self.0.take().filter(|engine| engine.lua.used_memory() <= max_idle));
    }
}

/// A compiled script or library.
pub struct Prepared {
    function: Function,
    engine: Borrowed,
}

/// Compiles a script, unless the engine has it. The error is a reply.
pub fn prepare(program: Program<'_>, time_limit: Duration) -> Result<Prepared, Value> {
    let engine = ENGINE.take().map_or_else(|| Engine::new().map(Box::new), Ok);
    let mut engine = engine.map_err(|why| Value::error(format!("ERR cannot start Lua: {why}")))?;
    let function = engine.code(program, time_limit);
    let engine = Borrowed(Some(engine));
    function.map(|function| Prepared { function, engine })
}

impl Prepared {
    /// Implements [`TimeBudget::register`](super::TimeBudget::register).
    pub fn register(
        mut self,
        library: Script<'_>,
        time_limit: Duration,
    ) -> Result<Vec<Registered>, Value> {
        let engine = self.engine.0.as_mut().expect("it is taken only on drop");
        // Loading the same code again resets its variables.
        engine.instances(library).clear();
        match engine.limited(time_limit, |engine| engine.register(self.function)) {
            Ok(result) => result?,
            Err(why) if why == TOO_SLOW => Err(Value::error(
                "ERR Error registering functions: ERR FUNCTION LOAD timeout (--script-time-limit)",
            )),
            Err(why) => Err(Value::error(why)),
        }
    }

    /// Implements [`TimeBudget::run`](super::TimeBudget::run).
    pub fn run(
        mut self,
        program: Program<'_>,
        input: Input<'_>,
        time_limit: Duration,
        host: &mut Host<'_>,
    ) -> Result<Value, String> {
        let engine = self.engine.0.as_mut().expect("it is taken only on drop");
        let call = |engine: &mut Engine| engine.call(program, self.function, input, host);
        let result = engine.limited(time_limit, call);

        // A function that was stopped may have left its library's variables half changed.
        if let (Err(_), Program::Function { library, user, .. }) = (&result, program) {
            engine.instances(library).remove(&user);
        }
        result.map(|reply| reply.unwrap_or_else(|error| error))
    }
}
