//! A secret at every position of every command.

use super::*;
use crate::cli::commands::catalog;
use crate::cli::parse::invocation::Invocation;
use crate::cli::parse::lexer::Word;
use crate::cli::parse::reader::statements;
use crate::cli::parse::spec::COMMON;

/// What no error may show.
const HIDDEN: &str = "hidden";

fn secrets() -> Vec<String> {
    let body = format!("{HIDDEN}+/").repeat(8);
    let firsts = ["-----BEGIN KEY-----", "-x", "key", "\nkey", "1=key", "redis://key"];
    let lines = firsts.map(|first| format!("{first}\n{body}\r\n{body}==\n{body}"));
    let line = ["--", ""].map(|dashes| format!("{dashes}{}{body}", "x".repeat(200)));
    let short = ["", "-", "--", "ann:", "1="].map(|start| format!("{start}{HIDDEN}-Zx81"));
    lines.into_iter().chain(line).chain(short).collect()
}

/// Each example with `secret` before or instead of each word, and as the value of each option.
fn commands_with(secret: &str) -> Vec<Vec<Word>> {
    let mut commands = Vec::new();
    for spec in catalog::commands() {
        for example in spec.examples {
            let words = lexer::split(example.as_bytes()).unwrap();
            for at in 0..=words.len() {
                for after in [&words[at..], words.get(at + 1..).unwrap_or_default()] {
                    commands.push([&words[..at], &[Word::bare(secret)], after].concat());
                }
            }

            for option in spec.options.iter().chain(COMMON) {
                let joined = Word::bare(format!("{}={secret}", option.name));
                commands.push([&words[..], &[joined]].concat());
                commands.push([&words[..], &[option.name, secret].map(Word::bare)].concat());
            }
        }
    }
    commands
}

/// The line that a user types into the shell for these words.
fn typed(words: &[Word]) -> String {
    let typed = words.iter().map(|word| {
        let text = String::from_utf8_lossy(&word.bytes);
        let needs_quotes = word.quoted || text.contains('\n');
        if needs_quotes { lexer::word(&word.bytes) } else { text }
    });
    Vec::from_iter(typed).join(" ")
}

#[test]
fn no_usage_error_quotes_a_secret() {
    let mut errors = 0;
    for words in secrets().iter().flat_map(|secret| commands_with(secret)) {
        let in_shell = statements(&typed(&words))[0].parse();
        for error in [Invocation::parse(&words), in_shell].into_iter().filter_map(Result::err) {
            assert!(!error.0.contains(HIDDEN), "{}: {error}", typed(&words));
            errors += 1;
        }
    }
    assert!(errors > 1000, "{errors}");
}

#[test]
fn no_failed_command_quotes_more_than_the_start_of_an_argument() {
    let cluster = Arc::default();
    for secret in secrets().into_iter().filter(|secret| secret.len() > 40) {
        for command in ["put k --file", "append k --file", "restore --", "export --"] {
            let path = format!("/nonexistent/{secret}");
            let line = format!("{command} {}", lexer::word(path.as_bytes()));
            let (out, errors, _) = pipe(&cluster, line.as_bytes(), Format::Json, false);

            assert!(out.contains("\"error\""), "{line}: {out}");
            assert!(!out.contains(HIDDEN) && !errors.contains(HIDDEN), "{line}: {errors}");
        }
    }
}
