//! `kvcli help`, generated from the command catalog.

use super::catalog::{self, GROUPS, Group};
use crate::cli::output::Answer;
use crate::cli::parse::spec::{COMMON, Opt, Spec};

/// The width of the lines of help texts, in characters.
const WIDTH: usize = 80;

const GRAMMAR: &str = r#"Quote arguments that contain spaces, quotes or binary data:
'single' quotes are literal, "double" quotes support \xNN \n \r \t \0 \\ \" \'.
A word after -- is never an option. # starts a comment line."#;

/// Help for the named command, or the list of all commands.
pub fn answer(name: Option<&str>) -> Answer {
    match catalog::commands().find(|spec| Some(spec.name) == name) {
        None => Answer::Help {
            long: format!("{}\n\n{GRAMMAR}\n\nRun help COMMAND for details.", list()),
            short: catalog::commands().map(|spec| spec.name).collect::<Vec<_>>().join(" "),
        },
        Some(spec) => {
            Answer::Help { long: explain(spec), short: format!("{}: {}", spec.usage, spec.summary) }
        }
    }
}

/// Lists all commands under the headings of their groups, each with its summary.
pub fn list() -> String {
    let line = |spec: &Spec| format!("  {:<10}{}", spec.name, spec.summary);
    let group = |group: &Group| {
        let lines: Vec<_> = group.commands.iter().map(line).collect();
        format!(" {}:\n{}", group.title, lines.join("\n"))
    };
    GROUPS.iter().map(group).collect::<Vec<_>>().join("\n\n")
}

fn explain(spec: &Spec) -> String {
    let mut text = format!("{}: {}\n", spec.usage, spec.summary);
    if !spec.aliases.is_empty() {
        text += &format!("Also called {}.\n", spec.aliases.join(", "));
    }
    if !spec.details.is_empty() {
        text += &format!("\n{}\n", wrap(spec.details));
    }

    text += "\nOptions:\n";
    for option in spec.options.iter().chain(COMMON) {
        text += &format!("  {:<31}{}\n", written(option), option.summary);
    }

    text += "\nExamples:";
    text.extend(spec.examples.iter().map(|example| format!("\n  {example}")));
    text
}

/// Writes an option as a user types it, with its short name first and the name of its value last.
fn written(option: &Opt) -> String {
    let short = option.short.map_or(String::new(), |short| format!("{short}, "));
    let value = option.value.map_or(String::new(), |value| format!(" {value}"));
    format!("{short}{}{value}", option.name)
}

fn wrap(text: &str) -> String {
    let mut lines = Vec::<String>::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= WIDTH => *line += &format!(" {word}"),
            _ => lines.push(word.into()),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn long(name: Option<&str>) -> String {
        match answer(name) {
            Answer::Help { long, .. } => long,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn help_lists_every_command() {
        let text = long(None);
        for spec in catalog::commands() {
            assert!(text.contains(spec.summary), "{}", spec.name);
        }
    }

    #[test]
    fn help_begins_with_the_basic_commands() {
        let text = long(None);
        let (basics, _) = text.split_once("\n\n").unwrap();
        let names = basics.lines().filter_map(|line| line.split_whitespace().next());
        assert_eq!(Vec::from_iter(names), ["Basics:", "get", "put", "append", "delete", "scan"]);
    }

    #[test]
    fn command_help_shows_usage_options_and_examples_on_short_lines() {
        for spec in catalog::commands() {
            let text = long(Some(spec.name));
            let parts = spec.options.iter().map(|option| option.name);
            for part in parts.chain([spec.usage]).chain(spec.examples.iter().copied()) {
                assert!(text.contains(part), "{}: {part}\n{text}", spec.name);
            }
            for line in text.lines() {
                assert!(line.len() <= 100, "{line}");
            }
        }
    }
}
