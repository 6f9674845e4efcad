//! The rows of the commands for kvcli itself.

use super::catalog::{Operand, Spec, find};
use crate::cli::parse::lexer;
use crate::cli::parse::parser::{Command, Format};

pub const TIMING: Spec = Spec {
    name: "timing",
    aliases: &[],
    usage: "timing on|off",
    summary: "show how long each answer takes",
    details: "The time is counted from the command to its answer, with all retries and \
              redirections.",
    examples: &["timing on", "timing off"],
    options: &[],
    operands: &[Operand::OneOf(&["on", "off"])],
    required: 1,
    repeats: false,
    build: |arguments| match &*arguments.required("on or off")? {
        b"on" => Ok(Command::Timing(true)),
        b"off" => Ok(Command::Timing(false)),
        other => Err(format!("{} is neither on nor off", lexer::word(other))),
    },
};

pub const OUTPUT: Spec = Spec {
    name: "output",
    aliases: &[],
    usage: "output raw|json|table",
    summary: "change the form of the answers",
    details: "raw is for scripts: values and lines of words. json is for programs: one object per \
              answer, on one line; bytes that are not UTF-8 are {\"base64\": \"...\"} where text \
              would be a string. table is for people. To change a single answer, add -o to the \
              command.",
    examples: &["output json", "output table"],
    options: &[],
    operands: &[Operand::OneOf(Format::NAMES)],
    required: 1,
    repeats: false,
    build: |arguments| Format::parse(&arguments.required("the format")?).map(Command::Output),
};

pub const HELP: Spec = Spec {
    name: "help",
    aliases: &["?"],
    usage: "help [COMMAND]",
    summary: "explain a command, or list all",
    details: "",
    examples: &["help", "help scan"],
    options: &[],
    operands: &[Operand::Command],
    required: 0,
    repeats: false,
    build: |arguments| match arguments.operand() {
        None => Ok(Command::Help(None)),
        Some(name) => match find(&name) {
            Some(spec) => Ok(Command::Help(Some(spec.name))),
            None => Err(format!("there is no command {}", lexer::word(&name))),
        },
    },
};

pub const EXIT: Spec = Spec {
    name: "exit",
    aliases: &["quit"],
    usage: "exit",
    summary: "leave kvcli",
    details: "Ctrl-D does the same.",
    examples: &["exit"],
    options: &[],
    operands: &[],
    required: 0,
    repeats: false,
    build: |_| Ok(Command::Exit),
};
