//! Syntax and help of the commands that read and write keys.

use bytes::Bytes;

use super::database::DB;
use super::ttl::life;
use crate::cli::parse::request::{Command, Extent, Input, Range};
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::{deleted_end, deleted_range, negative, number, text};
use crate::users::prefix_end;

const FILE: Opt = Opt::taking("--file", "PATH", "read the value from a file; - is standard input");

pub const GET: Spec = Spec {
    name: "get",
    usage: "get KEY",
    summary: "read a value",
    details: "The read is linearizable. A missing key prints (missing); a single command prints \
              nothing on standard output and exits with 1. With -o raw, a single command prints \
              the value's exact bytes. The version counts the writes since the key's creation.",
    examples: &["get colour"],
    options: &[Opt::flag("--meta", "also show version, revisions and TTL"), DB],
    operands: &[Operand::Key],
    required: 1,
    build: |arguments| {
        Ok(Command::Get { key: arguments.required("KEY")?, meta: arguments.flag("--meta") })
    },
    ..Spec::BASE
};

pub const PUT: Spec = Spec {
    name: "put",
    aliases: &["set"],
    usage: "put KEY VALUE | put KEY --file PATH",
    summary: "set a value",
    details: "The write is applied once, even if kvcli retries it. Without --ttl or --lease, the \
              key no longer expires. --if-version prints the new version; on a mismatch it prints \
              the current one and exits with 1.",
    examples: &["put colour 'light green'", "put -- -key -value", "put token x7f --ttl 10m"],
    options: &[
        FILE,
        Opt::taking("--if-version", "N", "only if the key has this version; 0: if it is missing"),
        Opt::taking("--ttl", "TIME", "time to live: 10s, 5m, 2h"),
        Opt::taking("--lease", "ID", "attach the key to this lease"),
        DB,
    ],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    build: |arguments| {
        let life = life(arguments)?.unwrap_or_default();
        let (key, value) = key_and_input(arguments)?;
        Ok(Command::Put { key, value, version: arguments.number("--if-version")?, life })
    },
    ..Spec::BASE
};

pub const APPEND: Spec = Spec {
    name: "append",
    usage: "append KEY VALUE | append KEY --file PATH",
    summary: "append to a value",
    details: "A missing key counts as empty. Prints the new length in bytes.",
    examples: &["append log \"one line\\n\""],
    options: &[FILE, DB],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    build: |arguments| {
        let (key, value) = key_and_input(arguments)?;
        Ok(Command::Append { key, value })
    },
    ..Spec::BASE
};

pub const INCR: Spec = Spec {
    name: "incr",
    usage: "incr KEY [BY]",
    summary: "increment an integer",
    details: "The value must be a decimal 64-bit integer; a missing key counts as 0. Prints the \
              new value. On overflow nothing changes. The TTL is kept.",
    examples: &["incr visits 10"],
    options: &[DB],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    build: |arguments| {
        let (key, amount) = key_and_amount(arguments)?;
        Ok(Command::Add { key, amount })
    },
    ..Spec::BASE
};

pub const DECR: Spec = Spec {
    name: "decr",
    usage: "decr KEY [BY]",
    summary: "decrement an integer",
    details: "Like incr, but subtracts BY.",
    examples: &["decr stock"],
    options: &[DB],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    build: |arguments| {
        let (key, amount) = key_and_amount(arguments)?;
        Ok(Command::Add { key, amount: negative(amount)? })
    },
    ..Spec::BASE
};

pub const DELETE: Spec = Spec {
    name: "delete",
    aliases: &["del"],
    usage: "delete KEY... | delete --prefix P | delete [--from A] [--to B] | delete --all",
    summary: "delete keys",
    details: "Prints the number of keys deleted. Listed keys are deleted one by one, so a failure \
              may leave some; txn deletes them atomically. A prefix or range is deleted in atomic \
              batches of up to 10,000 keys. An empty prefix or bound is refused. At a terminal, --all asks \
              for confirmation; add </dev/null to skip that.",
    examples: &["delete --prefix user/7/"],
    options: &[
        Opt::taking("--prefix", "P", "all keys with this prefix"),
        Opt::taking("--from", "KEY", "the first key of a range, inclusive"),
        Opt::taking("--to", "KEY", "the end of the range, exclusive"),
        Opt::flag("--all", "every key of the database"),
        DB,
    ],
    operands: &[Operand::Key],
    repeats: true,
    build: build_delete,
    ..Spec::BASE
};

pub const CAS: Spec = Spec {
    name: "cas",
    usage: "cas KEY EXPECTED NEW | cas KEY --missing NEW",
    summary: "compare and swap a value",
    details: "If the current value is not EXPECTED, changes nothing, prints that value and exits \
              with 1.",
    examples: &["cas colour green blue"],
    options: &[Opt::flag("--missing", "the key must not exist yet"), DB],
    operands: &[Operand::Key, Operand::Value, Operand::Value],
    required: 2,
    build: build_cas,
    ..Spec::BASE
};

pub const SCAN: Spec = Spec {
    name: "scan",
    usage: "scan [PREFIX] | scan [--from A] [--to B]",
    summary: "read keys and values in order",
    details: "Keys are in byte order. A table at a terminal has one page, unless --limit or --all \
              is given; any other output has all keys. Each page is linearizable, but writes may \
              occur between pages. With -o raw, each line is KEY VALUE, quoted as put expects.",
    examples: &["scan user/ --limit 10"],
    options: &[
        Opt::taking("--prefix", "PREFIX", "the same as the argument PREFIX"),
        Opt::taking("--from", "KEY", "the first key, inclusive"),
        Opt::taking("--to", "KEY", "the end of the range, exclusive"),
        Opt::taking("--limit", "N", "maximum number of keys"),
        Opt::flag("--all", "read all pages, at a terminal too"),
        Opt::flag("--keys", "print keys only"),
        DB,
    ],
    operands: &[Operand::Key],
    build: build_scan,
    ..Spec::BASE
};

fn key_and_input(arguments: &mut Arguments) -> Result<(Bytes, Input), String> {
    let key = arguments.required("KEY")?;
    let value = match (arguments.operand(), arguments.take("--file")) {
        (Some(value), None) => Input::Here(value),
        (None, Some(path)) => Input::File(text(&path, "the path")?.into()),
        (Some(_), Some(_)) => return Err("VALUE and --file cannot be used together".into()),
        (None, None) => return Err("VALUE is missing".into()),
    };
    Ok((key, value))
}

fn build_cas(arguments: &mut Arguments) -> Result<Command, String> {
    let missing = arguments.flag("--missing");
    let key = arguments.required("KEY")?;
    let expected = if missing { None } else { Some(arguments.required("EXPECTED")?) };
    let value = arguments.required("NEW")?;
    match arguments.operand() {
        None => Ok(Command::Cas { key, expected, value }),
        Some(_) => Err("EXPECTED and --missing cannot be used together".into()),
    }
}

fn build_scan(arguments: &mut Arguments) -> Result<Command, String> {
    let (from, to) = (arguments.take("--from"), arguments.take("--to"));
    let prefix = match (arguments.operand(), arguments.take("--prefix")) {
        (Some(_), Some(_)) => return Err("PREFIX and --prefix cannot be used together".into()),
        (operand, option) => operand.or(option),
    };
    let (start, end) = match prefix {
        Some(_) if from.is_some() || to.is_some() => {
            return Err("PREFIX and --from or --to cannot be used together".into());
        }
        Some(prefix) => {
            let end = prefix_end(&prefix);
            (prefix, end)
        }
        None => (from.unwrap_or_default(), to),
    };

    let extent = match (arguments.has("--limit"), arguments.flag("--all")) {
        (true, true) => return Err("--limit and --all cannot be used together".into()),
        (false, true) => Extent::All,
        (_, false) => arguments.positive("--limit")?.map_or(Extent::Page, Extent::Limit),
    };
    let keys_only = arguments.flag("--keys");
    Ok(Command::Scan(Range { start, end, extent, keys_only }))
}

fn build_delete(arguments: &mut Arguments) -> Result<Command, String> {
    let prefix = arguments.take("--prefix");
    let (from, to) = (arguments.take("--from"), arguments.take("--to"));
    let is_range = from.is_some() || to.is_some();
    let keys = arguments.operands();
    let (start, end) = match (prefix, is_range, arguments.flag("--all"), keys.is_empty()) {
        (None, false, false, true) => return Err("delete requires an argument".into()),
        (None, false, false, false) => return Ok(Command::Delete { keys }),
        (None, false, true, true) => (Bytes::new(), None),
        (Some(prefix), false, false, true) => deleted_range(prefix.clone(), prefix_end(&prefix))?,
        (None, true, false, true) if from.is_none() => (Bytes::new(), deleted_end(to)?),
        (None, true, false, true) => deleted_range(from.unwrap_or_default(), to)?,
        _ => return Err("use only one of KEY, --prefix, --from/--to and --all".into()),
    };
    Ok(Command::DeleteRange { start, end })
}

fn key_and_amount(arguments: &mut Arguments) -> Result<(Bytes, i64), String> {
    let key = arguments.required("KEY")?;
    let amount = arguments.operand().map(|by| number(&by, "BY")).transpose()?;
    Ok((key, amount.unwrap_or(1)))
}
