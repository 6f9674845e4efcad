//! Runs the terminal examples of the documentation, and the embedding example.

#[path = "../../examples/embedded.rs"]
#[expect(dead_code, reason = "the test picks its own ports instead of `main`")]
mod embedded;

use std::path::Path;
use std::process::{Command, Stdio};

use crate::common::processes::text;

/// What separates the answers of two commands.
const SEPARATOR: char = '\u{1}';

/// A command of the page, and what it shows there.
pub struct Example {
    pub command: String,
    pub shown: String,
}

/// The examples of each block. A `bash` block is one command that prints nothing. In a `console`
/// block, `$` begins a command, which continues after a backslash.
pub fn blocks(page: &str) -> Vec<Vec<Example>> {
    let blocks = page.split("```").skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| match block.split_once('\n')? {
        ("bash", script) => Some(vec![Example { command: script.into(), shown: String::new() }]),
        ("console", lines) => Some(examples(lines)),
        _ => None,
    });
    blocks.collect()
}

fn examples(block: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    for line in block.split_inclusive('\n') {
        if let Some(command) = line.strip_prefix("$ ") {
            examples.push(Example { command: command.into(), shown: String::new() });
            continue;
        }
        let last = examples.last_mut().expect("a block begins with a command");
        if last.command.ends_with("\\\n") {
            last.command += line;
        } else {
            last.shown += line;
        }
    }
    examples
}

/// Whether an answer is what the page shows. There, a line `...` stands for any lines.
fn fits(shown: &str, answer: &str) -> bool {
    fn lines_fit(shown: &[&str], answer: &[&str]) -> bool {
        match (shown, answer) {
            (["...\n", rest @ ..], _) => (0..=answer.len()).any(|n| lines_fit(rest, &answer[n..])),
            ([line, rest @ ..], [got, more @ ..]) => line_fits(line, got) && lines_fit(rest, more),
            _ => shown.is_empty() && answer.is_empty(),
        }
    }
    let [shown, answer] = [shown, answer].map(|it| Vec::from_iter(it.split_inclusive('\n')));
    lines_fit(&shown, &answer)
}

/// In the page, a number from 100 on stands for any number.
fn line_fits(shown: &str, answer: &str) -> bool {
    let parts = |text: &str| -> Vec<String> {
        let is_digit = |c: char| c.is_ascii_digit();
        let mut parts: Vec<String> = Vec::new();
        for c in text.chars() {
            match parts.last_mut() {
                Some(last) if last.ends_with(is_digit) == is_digit(c) => last.push(c),
                _ => parts.push(c.into()),
            }
        }
        parts
    };
    let (shown, answer) = (parts(shown), parts(answer));
    let number = |part: &str| part.parse::<u64>().ok();
    let fits = |(shown, answer): (&String, &String)| {
        let is_any = number(shown).is_some_and(|number| number >= 100);
        shown == answer || (is_any && number(answer).is_some())
    };
    shown.len() == answer.len() && shown.iter().zip(&answer).all(fits)
}

/// Executes the commands in one shell, after `prelude`, and compares each answer with the page. In
/// the page, more than one space may stand where there is one.
pub fn check(shell: &str, prelude: &str, examples: &[Example], prepare: impl FnOnce(&mut Command)) {
    let commands = examples.iter();
    let commands = commands.map(|it| format!("{}printf '{SEPARATOR}'\n", it.command));
    let script = format!("{prelude}\n{}", commands.collect::<String>());
    let programs = Path::new(env!("CARGO_BIN_EXE_kvcli")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new(shell);
    command.args(["-c", &script]).env("PATH", &path);
    prepare(&mut command);
    let output = command.stdin(Stdio::null()).output().unwrap();
    let answers: Vec<_> = text(&output.stdout).split(SEPARATOR).collect();
    assert_eq!(answers.len(), examples.len() + 1, "{output:?}");
    for (example, answer) in examples.iter().zip(answers) {
        let Example { command, shown } = example;
        assert!(
            fits(&squeezed(shown), &squeezed(answer)),
            "{command}answers\n{answer}and the page shows\n{shown}{}",
            text(&output.stderr)
        );
    }
}

fn squeezed(text: &str) -> String {
    let mut squeezed = text.to_string();
    while squeezed.contains("  ") {
        squeezed = squeezed.replace("  ", " ");
    }
    squeezed
}

#[test]
fn large_numbers_in_documented_output_are_wildcards_and_small_ones_are_literal() {
    assert!(fits("812 put k v1\n", "17 put k v1\n"));
    assert!(!fits("812 put k v1\n", "17 put k v2\n"));
    assert!(!fits("812 put\n", "put\n"));
    assert!(!fits("job 000000001", "job 000000002"));
    assert!(!fits("", "error"));
    assert!(fits("a\n...\nd\n...\n", "a\nb\nc\nd\n"));
    assert!(!fits("a\n...\nd\n", "a\nb\n"));
}

#[test]
fn console_and_bash_blocks_are_run_and_others_are_not() {
    let page = "```console\n$ one \\\ntwo\n1\n2\n$ three\n```\n```sh\nno\n```\n```bash\na\nb\n```";
    let all = blocks(page).into_iter().flatten().map(|it| [it.command, it.shown]);
    assert_eq!(Vec::from_iter(all), [["one \\\ntwo\n", "1\n2\n"], ["three\n", ""], ["a\nb\n", ""]]);
}

#[test]
fn the_embedded_example_survives_the_loss_of_its_leader() {
    let addresses = raftkv::testkit::free_addresses(3).unwrap();
    let balances = embedded::run([0, 1, 2].map(|node| addresses[node].to_string()));
    assert_eq!(balances.unwrap(), r#"{"ann": 70, "bob": 30}"#);
}
