//! The manual's reference agrees with the code.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftkv::kv::{Limits, MAX_DELETED, MAX_STEPS};

use crate::common::processes::{Cluster, kvcli, kvnode, text};

fn page(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("docs/reference/{name}.md"))
}

const INTRODUCTION: &str = "\
# Configuration

This page is generated from the options of `kvnode`.
[Deployment](../operate/deployment.md#configuration) explains how to set them.
`--admin-listen` is `admin-listen` in a TOML file, and `RAFTKV_ADMIN_LISTEN` in the environment.
The other flags follow this pattern, except that the variable of `--cluster` is `RAFTKV_MEMBERS`.
`--dev`, `--temporary`, `--check-config` and `--print-config` are only flags.
";

/// The variable of a flag, according to the [`INTRODUCTION`].
fn variable_of(flag: &str) -> Option<String> {
    match flag {
        "dev" | "temporary" | "check-config" | "print-config" => None,
        "cluster" => Some("RAFTKV_MEMBERS".into()),
        _ => Some(format!("RAFTKV_{}", flag.to_uppercase().replace('-', "_"))),
    }
}

#[test]
fn the_configuration_page_lists_every_option() {
    let mut text = String::from(INTRODUCTION);
    let command = raftkv::kvnode::described();
    let options = Vec::from_iter(command.get_arguments().filter(|it| !it.is_hide_set()));
    for group in options.chunk_by(|a, b| a.get_help_heading() == b.get_help_heading()) {
        let heading = format!("\n## {}\n", group[0].get_help_heading().unwrap_or("Basics"));
        assert!(!text.contains(&heading), "{} is not declared with its group", group[0].get_id());
        writeln!(text, "{heading}\n| flag | meaning |\n| --- | --- |").unwrap();
        text.extend(group.iter().map(|option| row(option)));
    }
    assert_generated("configuration", &text);
}

fn row(option: &clap::Arg) -> String {
    let name = option.get_long().unwrap();
    let variable = option.get_env().map(|it| it.display().to_string());
    assert_eq!(variable, variable_of(name));

    let mut flag = format!("--{name}");
    let mut help = option.get_help().unwrap().to_string() + ".";
    if option.get_action().takes_values() {
        write!(flag, " {}", option.get_value_names().unwrap()[0]).unwrap();
        let values = option.get_possible_values();
        if values.iter().any(|it| !help.contains(&format!("{}: ", it.get_name()))) {
            let names = values.iter().map(|it| format!("`{}`", it.get_name()));
            write!(help, " One of {}.", Vec::from_iter(names).join(", ")).unwrap();
        }
    }
    if let [default] = option.get_default_values()
        && !option.is_hide_default_value_set()
    {
        write!(help, " Default: `{}`.", default.display()).unwrap();
    }
    format!("| `{flag}` | {} |\n", help.replace('|', "\\|"))
}

#[test]
fn the_help_of_kvnode_begins_with_three_nodes_and_the_basic_options() {
    let example = "
  members=1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003
  kvnode --id 1 --cluster $members --data data/node-1 &
  kvnode --id 2 --cluster $members --data data/node-2 &
  kvnode --id 3 --cluster $members --data data/node-3 &
  kvcli put greeting hello
";
    for flag in ["-h", "--help"] {
        let help = help_of(kvnode().arg(flag));
        let (top, options) = help.split_once("\nOptions:\n").unwrap();
        assert!(top.contains(example), "{top}");
        let (basics, _) = options.split_once("\nMembership:\n").unwrap();
        let flags = basics.lines().filter_map(|line| line.strip_prefix("      --"));
        let flags = Vec::from_iter(flags.filter_map(|line| line.split(' ').next()));
        assert_eq!(flags[..6], ["id", "cluster", "data", "dev", "temporary", "config"]);
    }
}

#[test]
fn kvnode_answers_a_port_option_with_the_options_that_choose_the_port() {
    for words in [&["--port", "7000"][..], &["--dev", "--port=7000"], &["-p", "7000"]] {
        let output = kvnode().args(words).output().unwrap();
        let error = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2));
        assert!(error.contains("--cluster") && error.contains("--listen"), "{error}");
    }
}

fn help_of(program: &mut Command) -> String {
    let output = program.env_remove("COLUMNS").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    Vec::from_iter(text(&output.stdout).lines().map(str::trim_end)).join("\n")
}

/// The lines of `kvcli help COMMAND` that the page has only once.
const COMMON_OPTIONS: &str = concat!(
    "  -o, --output raw|json|table    output format for this command\n",
    "  -h, --help                     show help for the command\n",
);
const DATABASE_OPTIONS: [&str; 3] = [
    "  --db N                         the database; default: the selected one, or 0\n",
    "  --db 0                         use database 0, the only one that supports this\n",
    "  --db N                         only for this database, not for all\n",
];

/// Takes the list of commands out of kvcli's help. Returns each group's title and command names.
fn take_groups(overview: &mut String) -> Vec<(String, Vec<String>)> {
    let (before, after) = overview.split_once("\nCommands:\n").unwrap();
    let (groups, rest): (Vec<_>, Vec<_>) = after.split("\n\n").partition(|it| it.starts_with(' '));
    let groups = Vec::from_iter(groups.iter().map(|group| {
        let (title, lines) = group.trim_start().split_once(":\n").unwrap();
        let names = lines.lines().filter_map(|line| line.split_whitespace().next());
        (title.to_string(), Vec::from_iter(names.map(String::from)))
    }));
    *overview = format!("{before}\n{}", rest.join("\n\n"));
    groups
}

#[test]
fn the_kvcli_page_has_the_help_of_every_command() {
    let help = |words: &[&str]| help_of(kvcli().args(words));
    let mut overview = help(&["-h"]);
    let groups = take_groups(&mut overview);

    let mut index = String::new();
    for (title, names) in &groups {
        let links = Vec::from_iter(names.iter().map(|name| format!("[{name}](#{name})")));
        writeln!(index, "| {title} | {} |", links.join(", ")).unwrap();
    }

    let mut sections = String::new();
    let mut shared = DATABASE_OPTIONS.map(|option| (option, Vec::new()));
    for name in groups.iter().flat_map(|(_, names)| names) {
        let help = help(&["help", name]);
        assert!(help.contains(COMMON_OPTIONS), "{name}");
        let mut help = help.replace(COMMON_OPTIONS, "");
        for (option, names) in &mut shared {
            if help.contains(*option) {
                help = help.replace(*option, "");
                names.push(name.as_str());
            }
        }

        let help = help.replace("Options:\n\n", "");
        // A single example without options adds nothing to the usage.
        let (before, examples) = help.split_once("\n\nExamples:\n").unwrap();
        let help = if examples.contains(['\n', '-']) { &help } else { before };
        write!(sections, "\n## {name}\n\n```text\n{help}\n```\n").unwrap();
    }

    let shared = shared.map(|(option, names)| format!("\n{}:\n{option}", names.join(", ")));
    let shared = shared.concat();
    let bench = help(&["bench", "--help"]);
    let page = format!(
        "# kvcli commands\n\nThis page is generated from `kvcli -h` and `kvcli help`.\n\n\
         | task | commands |\n| --- | --- |\n{index}\n\
         ```text\n{overview}\n```\n\n\
         ## Common options\n\nThe sections below omit these options.\n\n\
         ```text\nAll commands but bench:\n{COMMON_OPTIONS}{shared}```\n\
         {sections}\n## bench\n\n```text\n{bench}\n```\n"
    );
    assert_generated("kvcli", &page);
}

fn assert_generated(name: &str, text: &str) {
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(page(name), text).unwrap();
    }
    let is_current = fs::read_to_string(page(name)).unwrap() == text;
    assert!(is_current, "UPDATE_GOLDEN=1 cargo test regenerates it");
}

fn count(number: usize) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1000), number % 1000),
    }
}

fn size(bytes: usize) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", bytes >> 10),
        1..1024 => format!("{} MiB", bytes as f64 / f64::from(1 << 20)),
        mib => format!("{} GiB", mib >> 10),
    }
}

#[test]
fn the_limits_page_has_the_figures_of_the_code() {
    let text = fs::read_to_string(page("limits")).unwrap();
    let limits = Limits::default();
    let command = raftkv::kvnode::described();
    let default = |flag: &str| -> usize {
        let mut options = command.get_arguments();
        let option = options.find(|it| it.get_long() == Some(flag)).unwrap();
        let value = option.get_default_values()[0].to_str();
        value.unwrap().parse().unwrap()
    };
    let connection = raftkv::net::Limits::default();
    for (row, figure) in [
        ("key size", size(limits.max_key_bytes)),
        ("value size", size(limits.max_value_bytes)),
        ("watch history", size(limits.history_bytes)),
        ("native transaction", count(MAX_STEPS)),
        ("keys per range delete", count(MAX_DELETED)),
        ("scan page", count(limits.max_scan_items)),
        ("scan page", size(limits.max_scan_bytes)),
        ("sessions", count(limits.max_sessions)),
        ("requests in flight", count(limits.max_in_flight as usize)),
        ("requests in flight", count(connection.max_in_flight)),
        ("replies kept", size(limits.max_reply_bytes as usize)),
        ("clients per node", count(default("max-clients"))),
        ("log between snapshots", size(default("snapshot-log-bytes"))),
    ] {
        let mut rows = text.lines();
        let line = rows.find(|it| it.starts_with(&format!("| {row}"))).expect(row);
        assert!(line.contains(&format!(" {figure}")), "not {figure}: {line}");
    }
}

/// The value of a private constant that is written as `1_000`, `16 << 20` or a sum of such terms.
fn constant(file: &str, name: &str) -> usize {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/{file}.rs"));
    let source = fs::read_to_string(path).expect(file);
    let (_, rest) = source.split_once(&format!("const {name}: ")).expect(name);
    let value = rest.split(['=', ';']).nth(1).unwrap().replace(['_', '(', ')'], "");
    let term = |text: &str| {
        let mut numbers = text.split("<<").map(|it| it.trim().parse().expect(name));
        let first: usize = numbers.next().unwrap();
        first << numbers.next().unwrap_or(0)
    };
    value.split('+').map(term).sum()
}

#[test]
fn the_limits_page_has_the_figures_of_the_protocols() {
    let text = fs::read_to_string(page("limits")).unwrap()
        + include_str!("../../docs/internals/bounds.md");
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    // The file, the constant, and the page's words around its value: `#` a count, `@` a size.
    let table = "\
        redis/handlers/limits MAX_KEYS | command | # keys
        redis/handlers/limits MAX_ARGS # arguments for `WATCH`
        redis/handlers/limits MAX_NAMES filters in `CLIENT KILL` | #
        redis/parser MAX_COMMAND a command of over @
        redis/router/large MAX_JOB | argument | @
        redis/parser MAX_ARGUMENT an argument of over @
        kv/redis/spool MAX_STREAMED (#large-requests-and-replies) | @
        kv/redis/room MAX_REPLY script or transaction | @
        redis/blocking/mod MAX_COMMAND blocking command | @
        redis/blocking/read_ahead MAX_READ_AHEAD once @ of commands
        kv/collection/rows MAX_NAME consumer or a group | @
        redis/client/queue MAX_QUEUED transaction | # commands
        redis/client/queue MAX_QUEUE such as `COMMAND` | @
        redis/handlers/transactions MAX_NODE_WIDE `CONFIG` and `INFO` | #
        resp/glob/mod MAX_PATTERN glob pattern | @
        resp/glob/mod MAX_WILD match at most # bytes
        redis/handlers/client MAX_NAME library version | @
        redis/pubsub/subscriptions MAX_NAMES channel names | @
        redis/pubsub/subscriptions MAX_UNSELECTIVE other patterns | #
        redis/pubsub/tracking MAX_PREFIXES tracked prefixes | #
        redis/pubsub/tracked_keys MAX_KEYS `tracking-table-max-keys` (#
        redis/pubsub/tracking MAX_REQUEST_READS reads over # keys
        redis/client/responder MAX_UNREAD has @ of unread replies
        kv/policy/limits MAX_STRING memory, and at most @
        kv/etcd/request MAX_REQUEST | request | @
        kv/etcd/request MAX_PARTS in a transaction | # in all
        kv/api/command MAX_MESSAGE request that writes | @
        frontend/etcd/load MAX_READS 32 MiB | # and
        frontend/etcd/caller MAX_UNREAD_FOR_WRITES @ of unread replies, the large reply
        frontend/etcd/watch/page MAX_REVISION_BYTES one revision has over @
        frontend/etcd/watch/inbox STREAM_BYTES unanswered watch requests | @
        frontend/http/request MAX_BODY body of a `PUT` | @
        frontend/http/request MAX_GATEWAY_BODY JSON gateway | @
        frontend/http/watch MAX_ON_ADMIN_PORT # may be watches";
    for line in table.lines() {
        let [file, name, words] = Vec::from_iter(line.trim().splitn(3, ' '))[..] else {
            panic!("{line}");
        };
        let value = constant(file, name);
        let words = match words.contains('@') {
            true => words.replace('@', &size(value)),
            false => words.replace('#', &count(value)),
        };
        assert!(text.contains(&words), "{file}: the page lacks {words:?}");
    }
}

#[test]
fn the_sizing_table_counts_keys_as_the_quota_of_a_node_does() {
    let page = include_str!("../../docs/operate/sizing.md");
    let (_, table) = page.split_once("| key | value | counts |").unwrap();
    let rows = Vec::from_iter(table.lines().skip(2).take_while(|line| line.starts_with('|')));
    assert!(!rows.is_empty());
    let cluster = Cluster::start_newest(1, &["--memory-limit", "512MiB"]);
    let quota = |name: &str| -> Option<usize> {
        let output = cluster.run(&["-o", "raw", "quota"]);
        let mut words = text(&output.stdout).split_whitespace();
        words.find_map(|word| word.strip_prefix(name)?.parse().ok())
    };
    cluster.await_that("the automatic quota", || quota("quota=").is_some());
    let mut client = cluster.redis(1);
    for row in rows {
        let cells = row.split('|').filter_map(|cell| cell.trim().replace(',', "").parse().ok());
        let cells: [usize; 6] = Vec::from_iter(cells).try_into().unwrap();
        let [key, value, bytes, bytes_with_ttl, keys, keys_with_ttl] = cells;
        for (ttl, bytes, keys) in [("", bytes, keys), (" EX 9000", bytes_with_ttl, keys_with_ttl)] {
            client.ask("FLUSHALL");
            client.ask(&format!("SET {} {}{ttl}", "k".repeat(key), "v".repeat(value)));
            assert_eq!(quota("used="), Some(bytes), "{row}{ttl}");
            assert!(Some(keys * bytes) <= quota("quota="), "{row}{ttl}");
        }
    }
}
