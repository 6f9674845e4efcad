//! Loads and runs scripts and functions at the leader, and records what they write.

use std::sync::Arc;
use std::time::Duration;

use super::commands::{database, read_only_form};
use super::context::{Caller, Context, NEEDS_V6, NEEDS_V7, OVER_MAXMEMORY, Outcome, Stop};
use super::execute::Executor;
use super::long_scripts::{Overtime, reports_no_change, without_missing_keys};
use super::request::{CallRef, Effects, MAX_WORDS};
use super::room::Room;
use super::state::libraries::{Libraries, Library};
use super::table::{self, GROW, INTERNAL, SCRIPT, SINCE_V6, SINCE_V7, Spec, WRITE};
use super::trace::Trace;
use crate::kv::data::digest::mix;
use crate::kv::lua::{self, CHECK_ACCESS, Flags, Input, Program, Script, TimeBudget};
use crate::kv::policy::cluster_version::V11_BOUNDS;
use crate::resp::number::integer_arg;
use crate::resp::{Value, sha1_hex, shown, wrong_arity};
use crate::users::{Range, Right};

pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
pub const SCRIPTS_OFF: &str = "ERR scripting is turned off (--script-time-limit)";
const NO_GRANTS: &str = "NOPERM this user has no grants, and so may not run scripts";
const MAY_WRITE: &str = "ERR Can not execute a script with write flag using *_ro command.";
/// Once the effects of a request's scripts have this many bytes, the rest are left for another.
const FULL_EFFECTS: usize = 1 << 20;
/// The initial capacity for the writes of a script, in bytes.
const USUAL_EFFECTS: usize = 1024;
/// The room for a read's reply to a script. No message holds it, and the budget bounds its memory.
const READ_ROOM: Room = Room::new(128 << 20);

/// The limits that the scripts of one request share.
pub(super) struct Engine {
    /// `None` if scripts are off.
    time: Option<TimeBudget>,
    overtime: Overtime,
    /// The log entry's capacity for effects and replies in bytes, and how much of it is used.
    room: usize,
    logged: usize,
    /// The wall clock of the client's node.
    sent_us: u64,
}

impl Engine {
    pub fn new(time_limit: Option<Duration>, room: usize, sent_us: u64) -> Self {
        Self {
            time: time_limit.map(TimeBudget::new),
            overtime: Overtime::new(time_limit),
            room,
            logged: 0,
            sent_us,
        }
    }

    pub fn time(&self) -> Option<&TimeBudget> {
        self.time.as_ref()
    }

    pub fn is_spent(&self) -> bool {
        self.time.as_ref().is_some_and(TimeBudget::is_spent) || self.logged > FULL_EFFECTS
    }
}

/// Splits `numkeys key... arg...` into `KEYS` and `ARGV`.
pub fn keys_and_arguments<B: AsRef<[u8]>>(words: &[B]) -> Result<(&[B], &[B]), Value> {
    let count = usize::try_from(integer_arg(words[0].as_ref())?);
    let count = count.map_err(|_| Value::error("ERR Number of keys can't be negative"))?;
    let error = "ERR Number of keys can't be greater than number of args";
    words[1..].split_at_checked(count).ok_or_else(|| Value::error(error))
}

/// The database in which a script's calls run.
#[derive(Clone, Copy)]
struct Selection<'a> {
    current: u8,
    /// That of the connection.
    own: u8,
    /// The script's `KEYS`.
    keys: &'a [&'a [u8]],
}

impl Selection<'_> {
    /// Refuses a database in which the script cannot work. Lock libraries try database 0, and stay
    /// in the connection's if that fails. Their user may have a grant for other keys there.
    fn select(&mut self, cx: &Context, number: u8) -> Value {
        let may_read =
            |key: &&[u8]| cx.allow_in([Some(number)], Right::Read, Range::one(key)).is_ok();
        let has_keys = || self.keys.is_empty() || self.keys.iter().any(may_read);
        let has_grant = || cx.users.allow_database(cx.principal, number).is_ok();
        if number != self.own && !(has_grant() && has_keys()) {
            let why =
                format!("NOPERM this user has no grant in database {number}, or none for KEYS");
            return Value::error(why);
        }
        self.current = number;
        Value::OK
    }
}

/// Looks up a script's call for the store. The error is the reply to a call that needs no keys, or
/// that scripts may not make.
fn admit(
    words: &[&[u8]],
    select: impl FnOnce(u8) -> Value,
    unix_us: u64,
    is_read_only: bool,
) -> Result<&'static Spec, Value> {
    let Some(spec) = table::spec(words[0]).filter(|spec| !spec.is(INTERNAL)) else {
        return Err(without_store(words, select, unix_us));
    };
    Err(Value::error(if !spec.accepts(words.len()) {
        "ERR Wrong number of args calling Redis command from script"
    } else if spec.group == "scripting" {
        "ERR This Redis command is not allowed from script"
    } else if is_read_only && spec.is(WRITE) {
        "ERR Write commands are not allowed from read-only scripts."
    } else {
        return Ok(spec);
    }))
}

fn without_store(words: &[&[u8]], select: impl FnOnce(u8) -> Value, unix_us: u64) -> Value {
    let name = shown(words[0]).to_ascii_lowercase();
    match (&name[..], &words[1..]) {
        (b"ping", []) => Value::Simple("PONG".into()),
        (b"ping" | b"echo", [message]) => Value::copied(message),
        (b"time", []) => {
            let parts = [unix_us / 1_000_000, unix_us % 1_000_000];
            Value::Array(parts.map(|part| Value::text(part.to_string())).into())
        }
        (b"select", [number]) => database(number).map_or_else(|error| error, select),
        // A script's writes are replicated only after it has ended.
        (b"wait", [_, _]) => Value::Int(0),
        (b"waitaof", [_, _, _]) => Value::Array(vec![Value::Int(0); 2]),
        (b"ping" | b"echo" | b"time" | b"select" | b"wait" | b"waitaof", _) => {
            wrong_arity(&String::from_utf8_lossy(&name))
        }
        (
            b"acl" | b"auth" | b"client" | b"cluster" | b"config" | b"exec" | b"hello" | b"info"
            | b"multi" | b"psubscribe" | b"subscribe" | b"watch" | b"function" | b"script",
            _,
        ) => Value::error("ERR This Redis command is not allowed from script"),
        _ => Value::error("ERR Unknown Redis command called from script"),
    }
}

/// Executes a script's calls and records its writes.
struct Recorder<'a, 'b> {
    executor: &'a mut Executor<'b>,
    seed: u64,
    calls: u64,
    writes: Vec<u8>,
    words: usize,
    room: usize,
    overtime: Overtime,
    trace: Option<Trace>,
}

impl Recorder<'_, '_> {
    /// The error says which limit the script has exceeded.
    fn call(&mut self, call: CallRef) -> Result<Value, String> {
        self.calls += 1;
        let flags = call.flags();
        if flags & SINCE_V7 == SINCE_V7 && !self.executor.cx.is_v7_or_newer() {
            return Ok(Value::error(NEEDS_V7));
        }
        if flags & SINCE_V6 != 0 && self.executor.cx.is_v5_or_older() {
            return Ok(Value::error(NEEDS_V6));
        }

        let is_write = flags & WRITE == WRITE;
        let room = self.executor.cx.room;
        let shortened = without_missing_keys(&self.executor.cx, call);
        let changes = self.executor.changes();
        if !is_write && !self.executor.cx.is_v5_or_older() {
            self.executor.cx.room = READ_ROOM;
        }

        self.executor.cx.caller = Caller::Script;
        let seed = self.seed.wrapping_add(mix(self.calls));
        let result = self.executor.call(call, seed);
        self.executor.cx.room = room;
        self.overtime.count_call(&self.executor.cx, call, is_write, &result);

        // A write that replies 0 may have changed a score, or deleted expired data.
        let is_silent = changes == self.executor.changes();
        if is_write && !(is_silent && reports_no_change(&self.executor.cx, call, &result)) {
            let shortened = shortened.filter(|_| result.is_ok());
            self.record(call.database, shortened.as_deref().unwrap_or(call.words))?;
        }

        if let Err(Stop::Refused(text)) = self.executor.check_margin() {
            return Err(text);
        }
        match result {
            Ok(reply) => Ok(reply),
            Err(Stop::Error(text)) => Ok(Value::Error(text)),
            Err(Stop::Refused(text)) => Ok(Value::error(text)),
            Err(Stop::Limit(text)) => Err(text),
            Err(Stop::Blocked(_) | Stop::NeedsLog) => Err("ERR a script cannot wait".into()),
        }
    }

    fn record(&mut self, database: u8, words: &[&[u8]]) -> Result<(), String> {
        Effects::add(&mut self.writes, self.calls, database, words);
        self.words += words.len();
        if self.words > MAX_WORDS && self.executor.cx.is_v5_or_older() {
            return Err(format!("ERR the script's writes exceed {MAX_WORDS} arguments"));
        }
        if self.writes.len() > self.room {
            return Err(self.too_large());
        }
        Ok(())
    }

    fn too_large(&self) -> String {
        format!("ERR the script's writes and reply exceed {} bytes", self.room)
    }

    /// Executes and records an internal command.
    fn write(&mut self, words: &[&[u8]]) -> Outcome<()> {
        let spec = table::spec(words[0]).expect("the table has the internal commands");
        match self.call(CallRef { database: 0, spec, words }) {
            Ok(error @ Value::Error(_)) => Err(error.into()),
            result => result.map(drop).map_err(Stop::Limit),
        }
    }

    /// Compiles a script, and adds it to the replicated cache unless it is there.
    fn load(&mut self, body: &[u8], time: &mut TimeBudget) -> Outcome<String> {
        let name = sha1_hex(body);
        if self.executor.cx.state.scripts.get(name.as_bytes()).is_none() {
            time.compile(Script { name: &name, body })?;
            self.write(&[b"cachescript", body])?;
        }
        Ok(name)
    }

    /// Keeps a script in the cache. Most calls log nothing.
    fn renew(&mut self, name: &[u8], is_load: bool) -> Outcome<()> {
        let scripts = &self.executor.cx.state.scripts;
        let is_due = scripts.is_old(name) || is_load && !scripts.is_loaded(name);
        if !is_due || self.executor.cx.is_v5_or_older() {
            return Ok(());
        }
        let reason = if is_load { "LOAD" } else { "USE" };
        self.write(&[b"renewscript", name, reason.as_bytes()])
    }

    /// `FUNCTION LOAD`. The policy is that of `FUNCTION RESTORE`.
    fn load_library(&mut self, code: &[u8], policy: &[u8], time: &mut TimeBudget) -> Outcome {
        let cx = &self.executor.cx;
        let script = Script { name: &sha1_hex(code), body: code };
        let name = script.library_name();
        let old = name.as_ref().ok().and_then(|name| cx.keyspace.libraries.get(name));
        let same = old.filter(|old| policy == b"replace" && old.code == code);
        // Workers load their library at each start. Any user may, if the code is there already.
        // Registering the code again would reset the variables of other users.
        if let Err(denied) = cx.allow_admin() {
            return same.map(|same| Value::text(&same.name)).ok_or(denied);
        }

        let name = name?;
        if policy != b"replace" && old.is_some() {
            return Err(format!("ERR Library '{}' already exists", name.escape_ascii()).into());
        }

        let functions = time.register(script)?;
        if functions.is_empty() {
            return Err("ERR No functions registered".into());
        }

        let mut new = Libraries::default();
        new.add(Arc::new(Library::new(name, code, functions)))?;
        self.write(&[b"putlibraries", &new.dump(), policy])?;
        Ok(Value::copied(name))
    }

    /// `redis.acl_check_cmd`. Some commands compute the names of their keys, so the command is
    /// executed and then undone.
    fn check_access(&mut self, mut selection: Selection, words: &[&[u8]]) -> Result<Value, String> {
        let spec = words.first().and_then(|name| table::spec(name));
        let Some(spec) = spec.filter(|spec| !spec.is(INTERNAL)) else {
            let select = |number| selection.select(&self.executor.cx, number);
            let reply = words.first().map(|_| without_store(words, select, 0));
            return Ok(match reply {
                Some(Value::Error(why)) if !why.starts_with("ERR Unknown") => Value::flag(false),
                Some(Value::Error(_)) | None => {
                    Value::error("ERR Invalid command passed to redis.acl_check_cmd()")
                }
                Some(_) => Value::flag(true),
            });
        };

        if !spec.accepts(words.len()) {
            let error = "ERR Wrong number of args for redis.acl_check_cmd()";
            return Ok(Value::error(error));
        }

        let cx = &mut self.executor.cx;
        if cx.has_full_access {
            return Ok(Value::flag(true));
        }

        cx.caller = Caller::Script;
        match self.executor.call_and_undo(CallRef { database: selection.current, spec, words }) {
            Err(Stop::Limit(why)) => Err(why),
            Err(Stop::Refused(why)) => Ok(Value::flag(!why.starts_with("NOPERM"))),
            _ => Ok(Value::flag(true)),
        }
    }

    fn evaluate(&mut self, call: CallRef, engine: &mut Engine) -> Outcome {
        // A script holds up all writes even if it touches no key, so its user needs a grant. The
        // refusal is an ordinary error, because an abort would cost the speculative state.
        let cx = &self.executor.cx;
        if !cx.has_full_access && cx.version >= V11_BOUNDS && cx.users.lacks_grants(cx.principal) {
            return Err(NO_GRANTS.into());
        }

        let time = engine.time.as_mut().ok_or(SCRIPTS_OFF)?;
        let subject = call.words[1];
        let name = match call.spec.name {
            "loadlibrary" => return self.load_library(subject, call.words[2], time),
            "fcall" | "fcall_ro" => return self.call_function(call, engine),
            "tracescript" => return Err("ERR this is not a script command".into()),
            "loadscript" => {
                let name = self.load(subject, time)?;
                self.renew(name.as_bytes(), true)?;
                return Ok(Value::text(name));
            }
            "evalsha" | "evalsha_ro" => {
                Some(String::from_utf8_lossy(shown(subject)).to_ascii_lowercase())
            }
            _ => None,
        };

        let input = keys_and_arguments(&call.words[2..])?;
        let name = name.map_or_else(|| self.load(subject, time), Ok)?;
        let body = self.executor.cx.state.scripts.get(name.as_bytes());
        let script = Script { name: &name, body: &body.ok_or(NO_SCRIPT)?.clone() };
        self.renew(name.as_bytes(), false)?;
        self.execute(call, script.into(), script.flags()?, input, engine)
    }

    fn call_function(&mut self, call: CallRef, engine: &mut Engine) -> Outcome {
        let libraries = self.executor.cx.keyspace.libraries.clone();
        let found = libraries.function(call.words[1]);
        let (library, function) = found.ok_or("ERR Function not found")?;
        integer_arg(call.words[2]).map_err(|_| "ERR Bad number of keys provided")?;

        let program = Program::Function {
            library: library.script(),
            name: &function.name,
            user: self.executor.cx.principal.user(),
        };
        let input = keys_and_arguments(&call.words[2..])?;
        self.execute(call, program, Some(function.flags), input, engine)
    }

    /// `flags` is `None` for a script without a shebang.
    fn execute(
        &mut self,
        call: CallRef,
        program: Program,
        flags: Option<Flags>,
        input: Input,
        engine: &mut Engine,
    ) -> Outcome {
        let time = engine.time.as_mut().ok_or(SCRIPTS_OFF)?;
        let must_read = call.spec.name.ends_with("_ro");
        let is_read_only = flags.map_or(must_read, Flags::is_read_only);
        if must_read && !is_read_only {
            return Err(MAY_WRITE.into());
        }
        if self.trace.as_mut().is_some_and(|trace| trace.skips(is_read_only)) {
            return Ok(Value::Null);
        }

        // As in Redis, a script without a shebang may still begin by deleting something.
        let mut refuses_growth =
            self.executor.cx.is_beyond_maxmemory() && !flags.is_some_and(Flags::allows_oom);
        if refuses_growth && flags.is_some() && !is_read_only {
            return Err(OVER_MAXMEMORY.into());
        }

        let mut selection = Selection { current: call.database, own: call.database, keys: input.0 };
        let unix_us = self.executor.cx.unix_us_or(engine.sent_us);
        let unwritten = self.writes.len();
        let mut host = |words: &[&[u8]]| {
            if words[0] == CHECK_ACCESS.as_bytes() {
                return self.check_access(selection, &words[1..]);
            }
            let database = selection.current;
            let select = |number| selection.select(&self.executor.cx, number);
            let mut call = match admit(words, select, unix_us, is_read_only) {
                Ok(spec) => CallRef { database, spec, words },
                Err(reply) => return Ok(reply),
            };
            if let Some(trace) = &mut self.trace {
                trace.add(call);
            }

            let read = read_only_form(call.spec, || words.into());
            if let Some((spec, words)) = &read {
                call = CallRef { database, spec, words };
            }
            if refuses_growth {
                match call.flags() {
                    flags if flags & GROW == GROW => return Ok(Value::error(OVER_MAXMEMORY)),
                    flags => refuses_growth = flags & WRITE != WRITE,
                }
            }
            self.call(call)
        };

        let reply = time.run(program, input, &mut host);
        let reply = reply.and_then(|reply| {
            if self.writes.len() > unwritten && lua::is_too_deep(&reply) {
                Err("ERR the script's reply is nested too deeply".into())
            } else {
                Ok(reply)
            }
        });
        reply.map_err(|why| Stop::Limit(format!("{why}; the script has changed nothing")))
    }
}

/// Runs a call that has the flag [`SCRIPT`]. Returns its reply and its encoded writes. After an
/// error, some writes may have been made, and the caller must not keep them.
pub(super) fn run(executor: &mut Executor, call: CallRef, seed: u64) -> Outcome<(Value, Vec<u8>)> {
    debug_assert!(call.spec.is(SCRIPT));
    let mut engine = executor.evaluation.engine.take().ok_or(SCRIPTS_OFF)?;
    let room = engine.room.saturating_sub(engine.logged);
    let (trace, traced) = Trace::of(call).unzip();
    let call = traced.unwrap_or(call);

    let mut recorder = Recorder {
        overtime: engine.overtime.begin(&executor.cx, call.words.len()),
        executor,
        seed,
        calls: 0,
        writes: Vec::with_capacity(USUAL_EFFECTS),
        words: 0,
        room,
        trace,
    };

    let result = match recorder.evaluate(call, &mut engine) {
        Err(Stop::Error(text)) => Ok(Value::Error(text)),
        result => result,
    };
    let result = match recorder.trace.take() {
        Some(trace) => result.map(|reply| trace.finish(reply)),
        None => result,
    };

    let bytes = recorder.writes.len() + result.as_ref().map_or(0, Value::size) + 16;
    let result = result.and_then(|reply| {
        if bytes <= room { Ok(reply) } else { Err(Stop::Limit(recorder.too_large())) }
    });

    engine.logged += bytes;
    engine.overtime = recorder.overtime;
    recorder.executor.evaluation.engine = Some(engine);
    Ok((result?, recorder.writes))
}
