//! The rows of the commands for kvcli itself.

use super::catalog::{Operand, Spec, find};
use crate::cli::parse::lexer;
use crate::cli::parse::parser::{Command, Format};

pub const TIMING: Spec = Spec {
    name: "timing",
    aliases: &[],
    usage: "timing on|off",
    summary: "show the latency of each command",
    details: "The latency includes all retries and redirects.",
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
    summary: "set the output format",
    details: "raw prints plain values and lines for scripts. json prints one object per line; \
              non-UTF-8 bytes appear as {\"base64\": \"...\"}. table is human-readable. Add -o to \
              a command to override the format once.",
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
    summary: "show help for a command, or list all",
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
            None => Err(format!("unknown command {}", lexer::word(&name))),
        },
    },
};

pub const EXIT: Spec = Spec {
    name: "exit",
    aliases: &["quit"],
    usage: "exit",
    summary: "exit kvcli",
    details: "Ctrl-D does the same.",
    examples: &["exit"],
    options: &[],
    operands: &[],
    required: 0,
    repeats: false,
    build: |_| Ok(Command::Exit),
};
