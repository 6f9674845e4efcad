//! Who may import whom: the arrows of `docs/internals/architecture.md`, as a table.

use crate::source::{File, Finding, line_of};

/// Each module, and what its shipped code may import: a module, or only a part of one. A file
/// follows the row with the longest path that contains it. A nested module with a row of its own
/// is a separate layer, so permission to import its parent does not include it.
const ARROWS: &[(&str, &[&str])] = &[
    ("util", &[]),
    ("util::dial", &[]),
    ("util::input", &[]),
    ("util::latency", &[]),
    ("util::plural", &[]),
    ("util::time_slice", &[]),
    ("raft", &[]),
    ("wire", &["raft"]),
    ("health", &["raft", "wire"]),
    ("users", &["util::input"]),
    ("audit", &["users"]),
    ("util::fair_queue", &["users"]),
    ("memory", &["users"]),
    ("load", &["util::fair_queue", "users", "wire", "raft::NodeId"]),
    ("machine", &["raft", "users", "audit"]),
    ("util::watch_index", &["machine::Names", "users"]),
    ("resp", &["users"]),
    ("kv::lua", &["resp", "memory::Plan", "util::time_slice"]),
    (
        "kv",
        &[
            "machine",
            "wire::codec",
            "users",
            "resp",
            "kv::lua",
            "audit",
            "memory::replicated",
            "load::sampler",
        ],
    ),
    ("storage", &["raft", "wire::codec"]),
    ("replay", &["raft", "storage", "machine", "kv"]),
    ("tls", &["util::input", "util::plural"]),
    (
        "net",
        &[
            "util::dial",
            "wire",
            "raft",
            "tls",
            "users",
            "audit",
            "memory",
            "util::time_slice",
            "load",
            "util::fair_queue",
        ],
    ),
    ("frontend::grpc", &["net"]),
    (
        "client",
        &[
            "util::dial",
            "util::input",
            "util::latency",
            "util::plural",
            "resp",
            "kv",
            "wire",
            "raft",
            "tls",
            "users",
        ],
    ),
    (
        "node",
        &[
            "util::fair_queue",
            "load",
            "health",
            "replay",
            "net",
            "storage",
            "kv",
            "machine",
            "wire",
            "raft",
            "tls",
            "users",
            "util::input",
            "util::plural",
            "util::dial",
            "util::latency",
            "audit",
            "memory",
            "util::watch_index",
        ],
    ),
    (
        "embed",
        &["client", "kv", "machine", "raft::Index", "users", "wire::codec", "wire::embedded"],
    ),
    (
        "frontend",
        &[
            "util::fair_queue",
            "client",
            "net",
            "kv",
            "wire",
            "users",
            "memory",
            "load",
            "util::time_slice",
        ],
    ),
    // The names are what the status of a node is made of.
    (
        "redis",
        &[
            "load",
            "util::time_slice",
            "memory",
            "audit",
            "frontend",
            "machine",
            "resp",
            "kv::lua",
            "client",
            "net",
            "kv",
            "wire",
            "raft::NodeId",
            "raft::RoleName",
            "users",
        ],
    ),
    (
        "frontend::http",
        &[
            "load",
            "memory",
            "frontend",
            "frontend::grpc",
            "health",
            "audit",
            "resp",
            "util::input",
            "util::latency",
            "client",
            "net",
            "kv",
            "wire",
            "raft::NodeId",
            "raft::RoleName",
            "users",
        ],
    ),
    (
        "frontend::etcd",
        &[
            "load",
            "memory",
            "audit",
            "frontend::grpc",
            "frontend::http",
            "client",
            "net",
            "kv",
            "wire",
            "raft::Index",
            "storage::padding",
            "util::watch_index",
            "frontend",
            "users",
        ],
    ),
    (
        "kvnode",
        &[
            "audit",
            "node",
            "frontend::etcd",
            "frontend::http",
            "redis",
            "storage",
            "kv",
            "machine",
            "wire",
            "raft",
            "tls",
            "users",
            "util::input",
            "util::plural",
            "frontend",
            "net",
            "memory",
            "replay",
        ],
    ),
    // The names are what a status and a report about the members, which are `wire`'s, are made of.
    (
        "cli",
        &[
            "load",
            "health",
            "resp",
            "util::dial",
            "util::input",
            "util::plural",
            "util::latency",
            "client",
            "kv",
            "wire",
            "tls",
            "raft::NodeId",
            "raft::RoleName",
            "raft::Index",
            "raft::Configuration",
            "raft::Member",
            "raft::MemberRole",
            // An undo replays the log, within the free memory.
            "raft::Entry",
            "raft::Payload",
            "raft::SnapshotMeta",
            "replay",
            "audit::steps",
            "memory::process",
            // A Redis command gets a hint.
            "redis::names",
            // An import is a client of etcd.
            "frontend::etcd::pb",
            "frontend::grpc::client",
            "frontend::grpc::Code",
            // Backups are files in the form of snapshots, and hold the state of the store.
            "storage",
            "machine",
            "users",
        ],
    ),
    (
        "testkit",
        &[
            "resp",
            "util::latency",
            "frontend::forwarder::policy",
            "embed",
            "client",
            "node",
            "redis",
            "frontend::etcd",
            "frontend::grpc",
            "net",
            "storage",
            "kv",
            "machine",
            "wire",
            "raft",
            "users",
            "kvnode::front_ends",
        ],
    ),
    // Of the package in `verify`, which may use all that the product makes public.
    ("sim", &[]),
    ("soak", &["sim"]),
    ("course", &["sim"]),
];

/// Shipped code imports only along the arrows.
pub fn imports(file: &File, findings: &mut Vec<Finding>) {
    let Some(module) = module_of(&file.path) else {
        return;
    };
    let Some((layer, allowed)) = row_of(&module) else {
        let rule =
            format!("module `{}` has no arrows; add it to the table in arrows.rs", module[0]);
        findings.push(file.finding(1, rule));
        return;
    };
    let code = file.shipped_code();
    for (at, path) in crate_paths(&code, &module) {
        let imported = row_of(&path).map_or("", |(name, _)| name);
        let permits = |arrow: &&str| starts_with(&path, arrow) && arrow.len() >= imported.len();
        if imported != layer && !allowed.iter().any(permits) {
            let rule = format!(
                "`{layer}` may not import `{}`; it may use: {}",
                path.join("::"),
                if allowed.is_empty() { "nothing".into() } else { allowed.join(", ") },
            );
            findings.push(file.finding(line_of(&code, at), rule));
        }
    }
}

/// The row with the longest name that is a prefix of the path.
fn row_of(path: &[String]) -> Option<(&'static str, &'static [&'static str])> {
    let rows = ARROWS.iter().filter(|(name, _)| starts_with(path, name));
    rows.max_by_key(|(name, _)| name.len()).copied()
}

/// The module that a file holds, as names from the crate's root. `None` for what stands above the
/// arrows: the root itself, the programs, and everything outside `src` and `verify/src`.
fn module_of(path: &str) -> Option<Vec<String>> {
    let product = path.strip_prefix("verify/").unwrap_or(path);
    let inner = product.strip_prefix("src/")?.strip_suffix(".rs")?;
    if inner == "lib" || inner.starts_with("bin/") {
        return None;
    }
    let inner = inner.strip_suffix("/mod").unwrap_or(inner);
    Some(inner.split('/').map(String::from).collect())
}

fn starts_with(path: &[String], arrow: &str) -> bool {
    let mut names = path.iter();
    arrow.split("::").all(|part| names.next().is_some_and(|name| name == part))
}

/// The paths that the code of `module` begins with `crate::` or `super::`, as names from the
/// crate's root, each with its offset.
fn crate_paths(code: &str, module: &[String]) -> Vec<(usize, Vec<String>)> {
    let mut found = Vec::new();
    for first in ["crate::", "super::"] {
        for (at, _) in code.match_indices(first) {
            let before = code[..at].trim_end();
            let inside = before.ends_with(crate::lexer::is_word) && before.len() == at;
            if inside || before.ends_with("::") || before.ends_with('$') {
                continue;
            }
            let (mut base, mut rest) = match code[at..].strip_prefix("crate::") {
                Some(rest) => (&module[..0], rest),
                None => (module, &code[at..]),
            };
            while let Some(after) = rest.strip_prefix("super::") {
                base = &base[..base.len().saturating_sub(1)];
                rest = after;
            }
            let mut paths = Vec::new();
            expand(&mut rest, base, &mut paths);
            found.extend(paths.into_iter().map(|path| (at, path)));
        }
    }
    found
}

/// Reads one path or tree of paths, such as `a::{b, c::d}`, from the front of the text.
fn expand(text: &mut &str, prefix: &[String], paths: &mut Vec<Vec<String>>) {
    let mut path = prefix.to_vec();
    loop {
        *text = text.trim_start();
        if let Some(rest) = text.strip_prefix('{') {
            *text = rest;
            expand_list(text, &path, paths);
            return;
        }
        let end = text.find(|c| !crate::lexer::is_word(c)).unwrap_or(text.len());
        if end > 0 {
            path.push(text[..end].to_string());
            *text = text[end..].trim_start();
        }
        match text.strip_prefix("::") {
            Some(rest) if end > 0 => *text = rest,
            _ => break,
        }
    }
    paths.push(path);
}

fn expand_list(text: &mut &str, prefix: &[String], paths: &mut Vec<Vec<String>>) {
    while !text.is_empty() {
        expand(text, prefix, paths);
        // Past a rename or a star, to the next one of the list.
        let end = text.find([',', '}']).unwrap_or(text.len());
        let last = !text[end..].starts_with(',');
        *text = text.get(end + 1..).unwrap_or_default().trim_start();
        if last {
            return;
        }
        if let Some(rest) = text.strip_prefix('}') {
            *text = rest;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(code: &str, depth: usize) -> Vec<String> {
        let module = ["a", "b"].map(String::from);
        crate_paths(code, &module[..depth]).iter().map(|(_, path)| path.join("::")).collect()
    }

    #[test]
    fn nested_imports_are_expanded() {
        assert_eq!(paths("use crate::raft::Index;", 1), ["raft::Index"]);
        assert_eq!(
            paths("use crate::{raft::{self, log::{A as B, C}},\n  wire::*,\n};", 1),
            ["raft::self", "raft::log::A", "raft::log::C", "wire"]
        );
        assert_eq!(paths("fn f(x: crate::kv::Op) -> crate::net::Id {}", 1), ["kv::Op", "net::Id"]);
        assert_eq!(paths("use other::crate::x; use xcrate::y;", 1), [""; 0]);
    }

    #[test]
    fn a_super_path_is_resolved_from_the_importing_module() {
        assert_eq!(paths("use super::super::net::X;", 2), ["net::X"]);
        assert_eq!(paths("use super::inner::X;", 2), ["a::inner::X"]);
    }

    fn judged(path: &str, text: &str) -> Vec<(usize, String)> {
        let mut findings = Vec::new();
        imports(&File::new(path, text), &mut findings);
        findings.into_iter().map(|finding| (finding.line, finding.rule)).collect()
    }

    #[test]
    fn an_import_that_violates_the_layering_is_reported_with_its_line() {
        let found = judged("src/raft/log.rs", "\nuse crate::wire::frame;\n");
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].0, 2);
        assert!(found[0].1.contains("`raft` may not import `wire::frame`"), "{}", found[0].1);
        assert_eq!(judged("src/storage/x.rs", "use crate::net::X;").len(), 1);
        assert_eq!(judged("src/net.rs", "use crate::storage::X;").len(), 1);
        assert_eq!(judged("src/net/x.rs", "use super::super::storage::X;").len(), 1);
        assert_eq!(judged("src/kv/x.rs", "use crate::wire::{codec, frame};").len(), 1);
        assert_eq!(judged("src/kv/x.rs", "use crate::RootAlias;").len(), 1);
        assert_eq!(judged("src/newcomer.rs", "").len(), 1);
    }

    #[test]
    fn a_nested_module_with_a_row_is_a_layer_of_its_own() {
        assert_eq!(judged("src/frontend/grpc/x.rs", "use crate::kv::Op;").len(), 1);
        assert_eq!(judged("src/kv/lua/x.rs", "use super::super::store::X;").len(), 1);
        assert_eq!(judged("src/frontend/x.rs", "use super::http::X;").len(), 1);
        assert_eq!(judged("src/redis/x.rs", "use crate::frontend::etcd::X;").len(), 1);
        assert_eq!(judged("src/redis/x.rs", "use crate::frontend::workers::X;"), []);
        assert_eq!(judged("src/frontend/etcd/x.rs", "use super::super::grpc::X;"), []);
    }

    #[test]
    fn imports_that_follow_the_layering_and_test_imports_pass() {
        for (path, text) in [
            ("src/raft/log.rs", "use crate::raft::Index; use super::types::Term;"),
            ("src/kv/x.rs", "use crate::wire::codec::decode; use crate::kv::Op;"),
            ("src/net/x.rs", "#[cfg(test)]\nmod tests { use crate::storage::X; }"),
            ("src/net/tests.rs", "use crate::storage::X;"),
            ("src/lib.rs", "use crate::net::X;"),
            ("src/bin/kvnode.rs", "use crate::net::X;"),
        ] {
            assert_eq!(judged(path, text), [], "{path}");
        }
    }
}
