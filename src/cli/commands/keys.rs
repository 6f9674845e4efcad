//! The rows of the commands that read and change keys.

use bytes::Bytes;

use super::catalog::{Operand, Opt, Spec, negative, number, prefix_end, text};
use super::ttl::life;
use crate::cli::parse::parser::{Arguments, Command, Extent, Input, Range};

const FILE: Opt = Opt::taking(
    "--file",
    "PATH",
    "take the value from a file, byte for byte; - is standard input",
);

pub const GET: Spec = Spec {
    name: "get",
    aliases: &[],
    usage: "get KEY",
    summary: "read a value",
    details: "The read is linearizable: it sees every write that was acknowledged before the read \
              began. For a missing key the answer is (missing). As a single command, kvcli then \
              prints nothing on standard output and exits with 1. With -o raw, the default if \
              standard output is not a terminal, a single command prints exactly the bytes of the \
              value. With --meta, the answer also says how often the key was changed since it was \
              made (version), at which revisions of the store it was made and last changed \
              (created, modified), and how long it stays (expires).",
    examples: &[
        "get colour",
        "get \"two words\"",
        r#"get "\x00\xff""#,
        "get colour --meta",
    ],
    options: &[Opt::flag(
        "--meta",
        "also tell the version, the revisions, and how long the key stays",
    )],
    operands: &[Operand::Key],
    required: 1,
    repeats: false,
    build: |arguments| {
        let meta = arguments.flag("--meta");
        let key = arguments.required("KEY")?;
        Ok(Command::Get { key, meta })
    },
};

pub const PUT: Spec = Spec {
    name: "put",
    aliases: &["set"],
    usage: "put KEY VALUE | put KEY --file PATH",
    summary: "set a value",
    details: "The put is executed once, however often kvcli has to send it. With --if-version N, \
              the key must have this version, as get --meta shows it; 0: it must be missing. The \
              answer is the new version. If the key has another one, nothing changes, the answer \
              names that one, and as a single command kvcli exits with 1. A key stays until it is \
              deleted, or for the time or the lease that the last put gave it.",
    examples: &[
        "put colour green",
        "put colour 'light green'",
        r#"put blob "\x00\xff""#,
        "put -- -key -value",
        "put licence --file /usr/share/common-licenses/GPL-3",
        "put config new --if-version 3",
        "put token x7f --ttl 10m",
        "put services/web/1 10.0.0.5:80 --lease 812",
    ],
    options: &[
        FILE,
        Opt::taking(
            "--if-version",
            "N",
            "only if the key has this version; 0: if it is missing",
        ),
        Opt::taking(
            "--ttl",
            "TIME",
            "remove the key after this time: 10s, 5m, 2h",
        ),
        Opt::taking("--lease", "ID", "remove the key when this lease ends"),
    ],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    repeats: false,
    build: |arguments| {
        let version = arguments.take("--if-version");
        let version = version.map(|version| number(&version, "--if-version"));
        let (life, (key, value)) = (life(arguments)?, key_and_input(arguments)?);
        Ok(Command::Put {
            key,
            value,
            version: version.transpose()?,
            life: life.unwrap_or_default(),
        })
    },
};

pub const APPEND: Spec = Spec {
    name: "append",
    aliases: &[],
    usage: "append KEY VALUE | append KEY --file PATH",
    summary: "add to the end of a value",
    details: "A missing key counts as empty. The answer is the length of the value after the \
              append, in bytes.",
    examples: &["append word s", r#"append log "one line\n""#],
    options: &[FILE],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    repeats: false,
    build: |arguments| {
        let (key, value) = key_and_input(arguments)?;
        Ok(Command::Append { key, value })
    },
};

pub const INCR: Spec = Spec {
    name: "incr",
    aliases: &[],
    usage: "incr KEY [BY]",
    summary: "add to a number",
    details: "The value must be a whole number of 64 bits, written in decimal; a missing key \
              counts as 0. The answer is the sum. If the sum has no place in 64 bits, nothing \
              changes. The key stays as long as before.",
    examples: &["incr visits", "incr visits 10"],
    options: &[],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    repeats: false,
    build: |arguments| {
        let (key, amount) = key_and_amount(arguments)?;
        Ok(Command::Add { key, amount })
    },
};

pub const DECR: Spec = Spec {
    name: "decr",
    aliases: &[],
    usage: "decr KEY [BY]",
    summary: "take away from a number",
    details: "As incr, but BY is taken away.",
    examples: &["decr stock", "decr stock 10"],
    options: &[],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    repeats: false,
    build: |arguments| {
        let (key, amount) = key_and_amount(arguments)?;
        let amount = negative(amount)?;
        Ok(Command::Add { key, amount })
    },
};

pub const DELETE: Spec = Spec {
    name: "delete",
    aliases: &["del"],
    usage: "delete KEY... | delete --prefix PREFIX | delete [--from A] [--to B]",
    summary: "remove keys",
    details: "The answer is how many of the keys existed. Keys that are named one by one are \
              removed one after the other: if the connection is lost in between, some of them may \
              be gone and others not; txn removes them at one moment. With --prefix, --from and \
              --to, up to 10,000 keys are removed at one moment, and more in several steps. \
              If the range covers all keys and standard input is a terminal, kvcli asks first; \
              add </dev/null to skip the question.",
    examples: &[
        "delete colour",
        "delete colour shape 'two words'",
        "delete --prefix user/7/",
        "delete --from a --to b",
    ],
    options: &[
        Opt::taking("--prefix", "PREFIX", "all keys that start with this"),
        Opt::taking("--from", "KEY", "the first key of a range, inclusive"),
        Opt::taking("--to", "KEY", "the end of the range, exclusive"),
    ],
    operands: &[Operand::Key],
    required: 0,
    repeats: true,
    build: build_delete,
};

pub const CAS: Spec = Spec {
    name: "cas",
    aliases: &[],
    usage: "cas KEY EXPECTED NEW | cas KEY --missing NEW",
    summary: "set a value if the present one is as expected",
    details: "If the present value is not EXPECTED, nothing changes, and the answer is the present \
              value; as a single command, kvcli then exits with 1. With --missing, the key must \
              not exist.",
    examples: &["cas colour green blue", "cas lock --missing me"],
    options: &[Opt::flag("--missing", "the key must not exist yet")],
    operands: &[Operand::Key, Operand::Value, Operand::Value],
    required: 2,
    repeats: false,
    build: build_cas,
};

pub const SCAN: Spec = Spec {
    name: "scan",
    aliases: &[],
    usage: "scan [PREFIX] | scan [--from A] [--to B]",
    summary: "read keys and values in order",
    details: "Reads the keys that start with PREFIX, or those from A up to but without B, in the \
              order of their bytes. Without --limit and --all, scan reads one page, which is as \
              much as the server answers at once, and says where the next page starts. Each page \
              is linearizable; writes may happen between two pages. With -o raw, each line is the \
              two words KEY VALUE, in quotes if needed. With put in front, such a line is a \
              command that restores the key.",
    examples: &[
        "scan",
        "scan user/ --limit 10",
        "scan --from a --to b --keys",
        "scan --all -o raw",
    ],
    options: &[
        Opt::taking("--from", "KEY", "the first key, inclusive"),
        Opt::taking("--to", "KEY", "the end of the range, exclusive"),
        Opt::taking("--limit", "N", "read this many keys at the most"),
        Opt::flag("--all", "read all pages"),
        Opt::flag("--keys", "leave the values out"),
    ],
    operands: &[Operand::Key],
    required: 0,
    repeats: false,
    build: build_scan,
};

fn key_and_input(arguments: &mut Arguments) -> Result<(Bytes, Input), String> {
    let key = arguments.required("KEY")?;
    let value = match (arguments.operand(), arguments.take("--file")) {
        (Some(value), None) => Input::Here(value),
        (None, Some(path)) => Input::File(text(&path, "the path")?.into()),
        (Some(_), Some(_)) => return Err("a value and --file: one is too many".into()),
        (None, None) => return Err("VALUE is missing".into()),
    };
    Ok((key, value))
}

fn build_cas(arguments: &mut Arguments) -> Result<Command, String> {
    let missing = arguments.flag("--missing");
    let key = arguments.required("KEY")?;
    let expected = match missing {
        true => None,
        false => Some(arguments.required("EXPECTED")?),
    };
    let value = arguments.required("NEW")?;
    match arguments.operand() {
        None => Ok(Command::Cas {
            key,
            expected,
            value,
        }),
        Some(_) => Err("with --missing there is nothing to expect".into()),
    }
}

fn build_scan(arguments: &mut Arguments) -> Result<Command, String> {
    let (from, to) = (arguments.take("--from"), arguments.take("--to"));
    let (start, end) = match arguments.operand() {
        Some(_) if from.is_some() || to.is_some() => {
            return Err("a prefix and --from or --to: one is too many".into());
        }
        Some(prefix) => {
            let end = prefix_end(&prefix);
            (prefix, end)
        }
        None => (from.unwrap_or_default(), to),
    };
    let limit = arguments.take("--limit");
    let extent = match (limit, arguments.flag("--all")) {
        (Some(_), true) => return Err("--limit and --all: one is too many".into()),
        (Some(limit), false) => match number(&limit, "--limit")? {
            0 => return Err("--limit starts at 1".into()),
            limit => Extent::Limit(limit),
        },
        (None, true) => Extent::All,
        (None, false) => Extent::Page,
    };
    let keys_only = arguments.flag("--keys");
    Ok(Command::Scan(Range {
        start,
        end,
        extent,
        keys_only,
    }))
}

fn build_delete(arguments: &mut Arguments) -> Result<Command, String> {
    let prefix = arguments.take("--prefix");
    let (from, to) = (arguments.take("--from"), arguments.take("--to"));
    let is_range = from.is_some() || to.is_some();
    let keys = arguments.operands();
    match (prefix, is_range, keys.is_empty()) {
        (None, false, true) => Err("delete needs more than its name".into()),
        (None, false, false) => Ok(Command::Delete { keys }),
        (Some(prefix), false, true) => Ok(Command::DeleteRange {
            end: prefix_end(&prefix),
            start: prefix,
        }),
        (None, true, true) => Ok(Command::DeleteRange {
            start: from.unwrap_or_default(),
            end: to,
        }),
        _ => Err("keys, --prefix, or --from and --to: only one of these at a time".into()),
    }
}

fn key_and_amount(arguments: &mut Arguments) -> Result<(Bytes, i64), String> {
    let key = arguments.required("KEY")?;
    let amount = arguments
        .operand()
        .map(|by| number(&by, "BY"))
        .transpose()?;
    Ok((key, amount.unwrap_or(1)))
}
