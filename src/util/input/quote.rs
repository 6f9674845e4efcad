//! Keeps misplaced secrets out of errors, as in `kvcli put KEY "$(cat key.pem)"`.
//!
//! A parser names a rejected word by its position or its option, and does not quote it. Errors
//! about keys, paths and addresses quote at most the [`start`] of the first line. Some come from
//! layers that do not know what was an argument, such as clap, storage and TLS. They are
//! [shortened](shorten) just before they are shown.

use std::env;
use std::sync::LazyLock;

use clap::error::{ContextKind, ErrorKind};

/// How many bytes of an option's invalid value an error of clap quotes.
const WORD: usize = 40;

/// The same for any other argument. It may be a path, whose end the user needs to see.
const NAME: usize = 200;

const ELLIPSIS: &str = "...";

/// The arguments of the process, and the variables that stand for its options.
static OF_PROCESS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let variables =
        env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"RAFTKV_"));
    let all = env::args_os().skip(1).chain(variables.map(|(_, value)| value));
    all.map(|text| text.to_string_lossy().into_owned()).collect()
});

/// What an error may quote of a key or a name. It ends with `...` if the word was cut.
pub(crate) fn start(word: &[u8]) -> Vec<u8> {
    match cut_at(word, NAME) {
        Some(end) => [&word[..end], ELLIPSIS.as_bytes()].concat(),
        None => word.to_vec(),
    }
}

/// Whether [`shorten`] needs to know this argument.
pub(crate) fn is_long(argument: &[u8]) -> bool {
    cut_at(argument, NAME).is_some()
}

/// Cuts each of `arguments` that `message` quotes.
pub(crate) fn shorten(message: &str, arguments: &[impl AsRef<[u8]>]) -> String {
    shorten_to(NAME, message, arguments)
}

/// As [`shorten`], for the arguments of this process.
pub(crate) fn for_process(message: &str) -> String {
    shorten(message, &OF_PROCESS)
}

/// As [`for_process`], for an error of clap. The help, which clap treats as one, stays as it is.
pub(crate) fn for_clap(error: clap::Error) -> clap::Error {
    if let Some(message) = stray_argument(&error) {
        return clap::Error::raw(error.kind(), format!("{message}\n\nFor more, try '--help'.\n"));
    }

    let whole = error.to_string();
    let short = shorten_to(WORD, &whole, &OF_PROCESS);
    if !error.use_stderr() || short == whole {
        return error;
    }
    clap::Error::raw(error.kind(), short.strip_prefix("error: ").unwrap_or(&short))
}

/// Names the position of an argument that belongs to no option, and so may be anything.
fn stray_argument(error: &clap::Error) -> Option<String> {
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    if error.kind() == ErrorKind::TooManyValues {
        return Some(format!("unexpected value for {argument}"));
    }

    let is_in_name = |byte: u8| byte.is_ascii_lowercase() || byte == b'-';
    let is_option = argument.starts_with("--") && argument.bytes().all(is_in_name)
        || error.get(ContextKind::SuggestedArg).is_some() && argument.len() <= WORD;
    if error.kind() != ErrorKind::UnknownArgument || is_option {
        return None;
    }

    // clap names only the first letter of what it takes for short options.
    let arguments = Vec::from_iter(env::args_os().map(|text| text.to_string_lossy().into_owned()));
    let position = arguments.iter().rposition(|text| *text == argument);
    let position =
        position.or_else(|| arguments.iter().rposition(|text| text.starts_with(&argument)));
    Some(match position {
        Some(position) => format!("unexpected argument at position {position}"),
        None => "unexpected argument".into(),
    })
}

/// The length of the part that may be quoted. `None` if only white space follows that part: a stray
/// line end is a common mistake, and must stay visible.
fn cut_at(argument: &[u8], limit: usize) -> Option<usize> {
    let line = argument.iter().take(limit).take_while(|byte| !b"\r\n".contains(byte));
    let mut end = line.count();

    let continues_character = |byte: &u8| byte & 0xc0 == 0x80;
    while end > 0 && argument.get(end).is_some_and(continues_character) {
        end -= 1;
    }
    (end < argument.trim_ascii_end().len()).then_some(end)
}

fn shorten_to(limit: usize, message: &str, arguments: &[impl AsRef<[u8]>]) -> String {
    let mut message = message.to_string();
    for argument in arguments {
        let argument = String::from_utf8_lossy(argument.as_ref());

        // An error may quote only the end of `--option=ID=SCHEME://VALUE`.
        let marks =
            argument.match_indices('=').take(2).chain(argument.match_indices("://").take(1));
        let values = marks.map(|(at, mark)| &argument[at + mark.len()..]);
        for part in values.chain([&*argument]) {
            // Parsers trim names, so blank lines at the start do not count.
            let part = part.trim_start();
            if let Some(end) = cut_at(part.as_bytes(), limit) {
                message = without_tail(&message, &part[..end], &part[end..]);
            }
        }
    }
    message
}

/// Replaces `tail`, or as much of it as `message` has, wherever it follows `head`.
fn without_tail(message: &str, head: &str, tail: &str) -> String {
    let mut short = String::new();
    let mut rest = message;
    while let Some(first) = rest.chars().next() {
        if let Some(after_head) = head.chars().try_fold(rest, skip)
            && let after_tail = skip_all(after_head, tail)
            && after_tail.len() < after_head.len()
        {
            short += &rest[..rest.len() - after_head.len()];
            short += ELLIPSIS;
            rest = after_tail;
        } else {
            short.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    short
}

/// What follows `c` at the start of `message`, which may have escaped it.
fn skip(message: &str, c: char) -> Option<&str> {
    message.strip_prefix(&c.escape_debug().to_string()).or_else(|| message.strip_prefix(c))
}

/// What follows the longest start of `text` with which `message` begins.
fn skip_all<'a>(message: &'a str, text: &str) -> &'a str {
    let rests = text.chars().scan(message, |rest, c| {
        *rest = skip(rest, c)?;
        Some(*rest)
    });
    rests.last().unwrap_or(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_cut_at_its_first_line_end_or_between_characters() {
        let text = |word: &str| String::from_utf8(start(word.as_bytes())).unwrap();
        for whole in ["", "short", "5\r", "line\n", &"x".repeat(NAME)] {
            assert_eq!(text(whole), whole);
        }
        assert_eq!(text("one\ntwo"), "one...");
        assert_eq!(text("\r\ntwo"), "...");
        assert_eq!(text(&"€".repeat(NAME)), "€".repeat(NAME / 3) + "...");
    }

    #[test]
    fn a_message_keeps_its_reason_however_it_quotes_an_argument() {
        let secret = "it's \"one\"\r\ntwo\\\nthree";
        let quotations = [
            secret.to_string(),
            format!("{secret:?}"),
            secret.escape_debug().to_string(),
            secret.replace("three", "th"),
        ];

        for argument in ["", "\n", "--file=", "--reach=1=", "redis://"]
            .map(|before| format!("{before}{secret}"))
        {
            for quoted in &quotations {
                let short = shorten(&format!("{quoted} or {quoted}: missing"), &[&argument]);
                assert!(short.contains("one") && short.ends_with(": missing"), "{short}");
                assert!(!short.contains("two"), "{short}");
            }
        }
    }

    #[test]
    fn a_path_of_ordinary_length_is_quoted_whole() {
        let path = "/directory".repeat(15);
        assert_eq!(shorten(&path, &[&path]), path);
    }
}
