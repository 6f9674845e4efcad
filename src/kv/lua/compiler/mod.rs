//! Turns a script's text into bytecode.
//!
//! Luau's compiler limits neither its stack, nor its time, nor its memory, and cannot be
//! interrupted. So it runs in a [child process](process) under resource limits. A program that has
//! not enabled that gets a [thread], which bounds the stack and the wait, but not the memory.

mod chains;
mod checkpoints;
mod escapes;
mod process;
mod thread;

use std::time::Duration;

use mlua::Error;
use mlua::chunk::Compiler;

pub use checkpoints::OPERANDS;
pub use process::isolate_script_compiler;

/// Bytecode, or the error message for the client.
type Compiled = Result<Vec<u8>, String>;

const TOO_SLOW: &str = "the script takes too long to compile; simplify or split it";

/// Compiles a text, and waits no longer than `time_limit`.
pub fn compile(text: &[u8], time_limit: Duration) -> Compiled {
    if time_limit.is_zero() {
        return Err(TOO_SLOW.into());
    }
    process::compile(text, time_limit).unwrap_or_else(|| thread::compile(text, time_limit))
}

/// Runs the compiler on this thread, without any limit.
///
/// The optimizer is off, because its constant folding needs memory out of all proportion to the
/// text. A text could turn it on again with `--!optimize` or `@native`.
fn translate(text: &[u8]) -> Compiled {
    let text = &escapes::as_in_lua_5_1(text)?;
    translate_as_is(text).or_else(|why| {
        let is_too_long = why.contains("Out of registers") || why.contains("recursion depth");
        let lengths = chains::LENGTHS.into_iter().filter(|_| is_too_long);
        let mut texts = lengths.filter_map(|length| chains::split(text, length));
        texts.find_map(|rewritten| translate_as_is(&rewritten).ok()).ok_or(why)
    })
}

fn translate_as_is(text: &[u8]) -> Compiled {
    let compiler = Compiler::new().set_optimization_level(0);
    let compile = |text: &[u8]| {
        // `--!` is an ordinary comment after the first statement.
        let bytecode = compiler.compile([b"do end;", text].concat());
        bytecode.map_err(|error| match error {
            Error::SyntaxError { message, .. } => format!("user_script:{message}"),
            other => other.to_string(),
        })
    };

    if text.contains(&b'@') && text.windows(6).any(|word| word == b"native") {
        // `$` is valid only in strings and comments, where `@` is no attribute.
        let masked = text.iter().map(|byte| if *byte == b'@' { b'$' } else { *byte });
        compile(&masked.collect::<Vec<_>>()).map_err(|why| why.replace("'$'", "'@'"))?;
    }

    checkpoints::insert(&compile(text)?)
        .ok_or_else(|| "the compiler's output is not supported".into())
}
