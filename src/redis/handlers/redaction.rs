//! Which arguments are secret, and so hidden from monitors and the slow log.

use bytes::Bytes;

use crate::redis::args::Word;
use crate::redis::command::Command;

/// How many arguments the slow log keeps, as in Redis.
const MAX_ARGS: usize = 32;
/// How many bytes of each argument it keeps.
const MAX_ARG_BYTES: usize = 128;
/// Outside key commands, any argument after one of these may be a password.
const BEFORE_SECRETS: [&[u8]; 5] = [b"auth", b"auth2", b"masterauth", b"requirepass", b"setuser"];

/// The index of the first argument that may be secret. All later ones may be secret too.
pub fn first_secret(command: Command, args: &[impl Word]) -> Option<usize> {
    if command.is_of_store() {
        return None;
    }

    let is_before_secret =
        |arg: &[u8]| BEFORE_SECRETS.iter().any(|marker| arg.eq_ignore_ascii_case(marker));
    args.iter().position(|arg| is_before_secret(arg)).map(|place| place + 1)
}

/// The arguments for a slow log entry: redacted, and copied so as not to pin the input buffer.
/// `None` for an invalid command, which Redis does not log either.
pub fn redact(args: &[&[u8]]) -> Option<Vec<Bytes>> {
    let secret = first_secret(Command::find(args).ok()?, &args[..args.len().min(MAX_ARGS)]);
    let copy = |(index, arg): (usize, &&[u8])| match arg.len() {
        _ if secret.is_some_and(|first| index >= first) => Bytes::from_static(b"(redacted)"),
        len if len > MAX_ARG_BYTES => {
            let rest = format!("... ({} more bytes)", len - MAX_ARG_BYTES);
            [&arg[..MAX_ARG_BYTES], rest.as_bytes()].concat().into()
        }
        _ => Bytes::copy_from_slice(arg),
    };

    let copied = if args.len() > MAX_ARGS { MAX_ARGS - 1 } else { MAX_ARGS };
    let mut shown: Vec<Bytes> = args.iter().enumerate().take(copied).map(copy).collect();
    if args.len() > MAX_ARGS {
        shown.push(format!("... ({} more arguments)", args.len() - copied).into());
    }
    Some(shown)
}
