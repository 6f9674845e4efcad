//! The manual's reference agrees with the code.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use raftkv::kv::{Limits, MAX_DELETED, MAX_STEPS};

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
        writeln!(text, "| `{flag}` | {variable} | {default} | {help} |").unwrap();
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(page("configuration"), &text).unwrap();
    }
    let is_current = fs::read_to_string(page("configuration")).unwrap() == text;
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
        mib => format!("{mib} MiB"),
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
        let line = rows
            .find(|it| it.starts_with(&format!("| {row}")))
            .expect(row);
        assert!(line.contains(&format!(" {figure}")), "not {figure}: {line}");
    }
}
