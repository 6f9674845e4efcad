//! Compiles in a child process, which runs the program's own executable.
//!
//! A thread starts its child when it first compiles, and keeps it, so a script costs one round
//! trip. The child's standard input is a socket. It sends one byte when it is ready. Then it
//! answers each text with a byte that is 1 for success, and the bytecode or the error. Each of
//! these three is preceded by its length, in four bytes.

use std::cell::Cell;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, fs};

use mlua::chunk::ChunkMode;
use mlua::{Lua, LuaOptions, StdLib};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{Compiled, TOO_SLOW, translate};

/// The only argument of the child.
const ARGUMENT: &str = "--raftkv-script-compiler";
/// The child is replaced after a text of more bytes, which returns its memory to the system.
const LARGE: usize = 64 << 10;
/// Larger bytecode would not stay in the engine's cache.
const MAX_BYTECODE: usize = 24 << 20;
/// The memory that the child may take to compile a script.
const MAX_MEMORY: usize = 128 << 20;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static COMPILER: Cell<Option<Compiler>> = const { Cell::new(None) };
}

/// Makes this program compile Redis scripts in a child process, whose stack, time and memory are
/// limited. Otherwise they are compiled on a thread, and a malicious text can take several hundred
/// MiB and keep a CPU busy.
///
/// The child runs this program's executable. Call this first in `main`, and if it returns an exit
/// code, return that: this process was the child, and has done its work.
///
/// ```
/// fn main() -> std::process::ExitCode {
///     if let Some(code) = raftkv::kv::isolate_script_compiler() {
///         return code;
///     }
///     // Start the node.
///     std::process::ExitCode::SUCCESS
/// }
/// ```
#[must_use]
pub fn isolate_script_compiler() -> Option<ExitCode> {
    if !env::args_os().skip(1).eq([ARGUMENT]) {
        IS_ENABLED.store(true, Ordering::Relaxed);
        return None;
    }
    Some(match serve() {
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    })
}

/// Compiles a script in the child process. `None` if this program has no child process for
/// compiling, or cannot start one.
pub fn compile(text: &[u8], time_limit: Duration) -> Option<Compiled> {
    if !IS_ENABLED.load(Ordering::Relaxed) {
        return None;
    }

    let mut running = COMPILER.take();
    running.take_if(|compiler| !matches!(compiler.child.try_wait(), Ok(None)));
    let mut compiler = match running.map_or_else(|| Compiler::start(time_limit), Ok) {
        Ok(compiler) => compiler,
        Err(error) if is_timeout(&error) => {
            return Some(Err("the compiler did not start in time; try again".into()));
        }
        Err(error) => {
            log::warn!("cannot start the script compiler as a process, using a thread: {error}");
            return None;
        }
    };

    let answer = compiler.ask(text, time_limit);
    if answer.is_ok() && text.len() <= LARGE {
        COMPILER.set(Some(compiler));
    }
    Some(answer.unwrap_or_else(|error| {
        Err(if is_timeout(&error) {
            TOO_SLOW.into()
        } else {
            "the script needs too much stack or memory to compile; simplify or split it".into()
        })
    }))
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// The parent's end. Dropping it kills the child.
struct Compiler {
    child: Child,
    socket: UnixStream,
}

impl Compiler {
    fn start(time_limit: Duration) -> io::Result<Self> {
        // Unlike the executable's path, this link still leads to the running release after an
        // upgrade has replaced the file.
        let program =
            if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { env::current_exe()? };
        let (socket, other) = UnixStream::pair()?;
        let child = Command::new(program)
            .arg0("raftkv")
            .arg(ARGUMENT)
            // An arena of `kvnode`'s allocator is mapped before the limit on memory is set.
            .env("MIMALLOC_ARENA_RESERVE", "32MiB")
            .stdin(OwnedFd::from(other))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;

        let mut compiler = Self { child, socket };
        compiler.socket.set_read_timeout(Some(time_limit))?;
        compiler.socket.read_exact(&mut [0])?;
        Ok(compiler)
    }

    fn ask(&mut self, text: &[u8], time_limit: Duration) -> io::Result<Compiled> {
        self.socket.set_write_timeout(Some(time_limit))?;
        self.socket.set_read_timeout(Some(time_limit))?;
        self.socket.write_all(&framed(&[], text))?;

        let mut is_ok = [0];
        self.socket.read_exact(&mut is_ok)?;
        let answer = read_frame(&mut self.socket)?;
        Ok(match is_ok {
            [1] => Ok(answer),
            _ => Err(String::from_utf8_lossy(&answer).into()),
        })
    }
}

impl Drop for Compiler {
    fn drop(&mut self) {
        // These fail only if the child is gone already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn framed(prefix: &[u8], bytes: &[u8]) -> Vec<u8> {
    [prefix, &(bytes.len() as u32).to_le_bytes(), bytes].concat()
}

fn read_frame(socket: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut len = [0; 4];
    socket.read_exact(&mut len)?;
    let len = u32::from_le_bytes(len) as usize;
    if len > MAX_BYTECODE {
        return Err(ErrorKind::OutOfMemory.into());
    }
    let mut bytes = vec![0; len];
    socket.read_exact(&mut bytes).map(|()| bytes)
}

/// The child's work. It ends when the parent closes the socket.
fn serve() -> io::Result<()> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    confine()?;
    socket.write_all(&[1])?;

    loop {
        let text = read_frame(&mut socket)?;
        let compiled = translate(&text).and_then(|bytecode| match text.len() {
            ..=LARGE => Ok(bytecode),
            _ => try_loading(&bytecode).map(|()| bytecode),
        });
        socket.write_all(&match compiled {
            Ok(bytecode) => framed(&[1], &bytecode),
            Err(why) => framed(&[0], why.as_bytes()),
        })?;
    }
}

/// Loading cannot be interrupted either, and takes quadratic time if the hashes of many constants
/// collide. Doing it here first subjects it to the time limit.
fn try_loading(bytecode: &[u8]) -> Result<(), String> {
    let loaded = Lua::new_with(StdLib::NONE, LuaOptions::new()).and_then(|lua| {
        lua.set_memory_limit(MAX_MEMORY / 2)?;
        let chunk = lua.load(bytecode).set_mode(ChunkMode::Binary);
        chunk.into_function().map(drop)
    });
    loaded.map_err(|error| error.to_string())
}

/// Limits the memory of this process, and makes its crash harmless.
fn confine() -> io::Result<()> {
    let lower = |resource, bytes: u64| {
        let limit = getrlimit(resource).current.map_or(bytes, |current| current.min(bytes));
        setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })
    };

    lower(Resource::Core, 0)?;

    // On top of what the executable and the allocator have mapped so far.
    let sizes = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    if let Some(Ok(pages)) = sizes.split(' ').next().map(str::parse::<usize>) {
        let bytes = pages * rustix::param::page_size() + MAX_MEMORY;
        lower(Resource::As, bytes as u64)?;
    }

    #[cfg(target_os = "linux")]
    {
        use rustix::process::{self, DumpableBehavior, Signal};
        // If the machine runs out of memory, the kernel is to kill this process and not the node.
        let _ = fs::write("/proc/self/oom_score_adj", "1000");
        // A handler of core dumps, such as systemd's, ignores the limit above.
        process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        // Only the parent enforces the time limit.
        process::set_parent_process_death_signal(Some(Signal::KILL))?;
    }
    Ok(())
}
