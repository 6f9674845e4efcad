//! The manual's reference agrees with the code.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use raftkv::kv::{Limits, MAX_DELETED, MAX_STEPS};

use crate::common::processes::{Cluster, kvcli, text};

fn page(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("docs/reference/{name}.md"))
}

const INTRODUCTION: &str = "\
# Configuration

This page is generated from the options of `kvnode`.
[Deployment](../operate/deployment.md#configuration) explains how to set them.
In a TOML file, a setting has the name of its flag without the leading dashes.

| flag | variable | default | meaning |
| --- | --- | --- | --- |
";

#[test]
fn the_configuration_page_lists_every_option() {
    let mut text = String::from(INTRODUCTION);
    let command = raftkv::kvnode::described();
    for option in command.get_arguments().filter(|it| !it.is_hide_set()) {
        let mut flag = format!("--{}", option.get_long().unwrap());
        if option.get_action().takes_values() {
            write!(flag, " {}", option.get_value_names().unwrap()[0]).unwrap();
        }
        let code = |text: Option<&std::ffi::OsStr>| {
            text.map_or(String::new(), |it| format!("`{}`", it.display()))
        };
        let variable = code(option.get_env());
        let default = code(option.get_default_values().first().map(AsRef::as_ref));
        let mut help = option.get_help().unwrap().to_string() + ".";
        let values = option.get_possible_values();
        if option.get_action().takes_values() && !values.is_empty() {
            let names = values.iter().map(|it| format!("`{}`", it.get_name()));
            write!(help, " One of {}.", Vec::from_iter(names).join(", ")).unwrap();
        }
        let help = help.replace('|', "\\|");
        writeln!(text, "| `{flag}` | {variable} | {default} | {help} |").unwrap();
    }
    assert_generated("configuration", &text);
}

/// The lines of `kvcli help COMMAND` that the page has only once.
const COMMON_OPTIONS: &str = concat!(
    "  -o, --output raw|json|table    output format for this command\n",
    "  -h, --help                     show help for the command\n",
);
const DATABASE_OPTION: &str =
    "  --db N                         the database; default: the selected one, or 0\n";

#[test]
fn the_kvcli_page_has_the_help_of_every_command() {
    let help = |words: &[&str]| {
        let output = kvcli().env_remove("COLUMNS").args(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = text(&output.stdout);
        Vec::from_iter(text.lines().map(str::trim_end)).join("\n")
    };
    let overview = help(&["--help"]);
    let (_, commands) = overview.split_once("\nCommands:\n").unwrap();
    let names = commands.lines().map_while(|line| line.split_whitespace().next());

    let mut sections = String::new();
    let mut with_database = Vec::new();
    for name in names {
        let help = help(&["help", name]);
        assert!(help.contains(COMMON_OPTIONS), "{name}");
        if help.contains(DATABASE_OPTION) {
            with_database.push(name);
        }

        let help = help.replace(COMMON_OPTIONS, "").replace(DATABASE_OPTION, "");
        let help = help.replace("Options:\n\n", "");
        write!(sections, "\n## {name}\n\n```text\n{help}\n```\n").unwrap();
    }

    let with_database = with_database.join(", ");
    let bench = help(&["bench", "--help"]);
    let page = format!(
        "# kvcli commands\n\nThis page is generated from `kvcli --help` and `kvcli help`.\n\n\
         ```text\n{overview}\n```\n\n\
         ## Common options\n\nThe sections below omit these options.\n\n\
         ```text\nAll commands but bench:\n{COMMON_OPTIONS}\n\
         {with_database}:\n{DATABASE_OPTION}```\n\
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
        mib @ ..1024 => format!("{mib} MiB"),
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

/// The value of a private constant that is written as `1_000` or `16 << 20`.
fn constant(file: &str, name: &str) -> usize {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/{file}.rs"));
    let source = fs::read_to_string(path).expect(file);
    let (_, rest) = source.split_once(&format!("const {name}: ")).expect(name);
    let value = rest.split(['=', ';']).nth(1).unwrap().replace('_', "");
    let mut numbers = value.split("<<").map(|it| it.trim().parse().expect(name));
    let first: usize = numbers.next().unwrap();
    first << numbers.next().unwrap_or(0)
}

#[test]
fn the_limits_page_has_the_figures_of_the_protocols() {
    let text = fs::read_to_string(page("limits")).unwrap();
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    // The file, the constant, and the page's words around its value: `#` a count, `@` a size.
    let table = "\
        redis/handlers/limits MAX_KEYS | command | # keys
        redis/handlers/limits MAX_ARGS # arguments for `WATCH`
        redis/handlers/limits MAX_NAMES filters in `CLIENT KILL` | #
        redis/parser MAX_COMMAND a command of over @
        redis/parser MAX_ARGUMENT | argument | @
        kv/redis/spool MAX_STREAMED (#large-requests-and-replies) | @
        kv/redis/room MAX_REPLY script or transaction | @
        redis/blocking/mod MAX_COMMAND blocking command | @
        redis/blocking/read_ahead MAX_READ_AHEAD once @ of commands
        kv/redis/commands/groups MAX_NAME consumer or a group | @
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
        kv/policy/limits MAX_MESSAGE request that writes | @
        etcd/load MAX_READS 32 MiB | # and
        etcd/caller MAX_UNREAD_FOR_WRITES @ of unread replies, the large reply
        etcd/watch/page MAX_REVISION_BYTES one revision has over @
        etcd/watch/inbox STREAM_BYTES unanswered watch requests | @
        http/request MAX_BODY body of a `PUT` | @
        http/request MAX_GATEWAY_BODY JSON gateway | @
        http/watch MAX_ON_ADMIN_PORT # may be watches";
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
