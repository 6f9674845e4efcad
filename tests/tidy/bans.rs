//! Words and calls that this code base does without, each with what to write instead.

use crate::lexer::is_word;
use crate::source::{File, Finding, line_of};

/// Where a ban holds.
#[derive(Clone, Copy)]
enum Where {
    /// In all Rust code.
    Everywhere,
    /// In all Rust code, but not in these directories.
    EverywhereBut(&'static [&'static str]),
    /// In what ships, but not in these directories or files.
    ShippedBut(&'static [&'static str]),
    /// In what ships of these directories.
    ShippedIn(&'static [&'static str]),
    /// In what ships of [`PURE`], without [`SANDBOX`].
    Pure,
}

struct Ban {
    /// Any of these. A word matches whole words only, in code only.
    words: &'static [&'static str],
    place: Where,
    instead: &'static str,
}

/// What decides is pure: it is driven by a simulator, and the same input gives the same trace.
const PURE: &[&str] = &["src/raft", "src/kv", "src/redis/blocking/waiters"];
/// Only the leader runs a script, and logs its effects. So the sandbox may read a clock.
const SANDBOX: &[&str] = &["src/kv/lua"];
/// These clients of etcd speak gRPC, and all crates for gRPC that are kept up are asynchronous.
/// They are no part of the product: each has a workspace and a lock file of its own.
pub const ASYNCHRONOUS: &[&str] = &["bench/etcd-load", "tests/etcd/suites/rust"];

const BANS: &[Ban] = &[
    Ban {
        words: &["::<Kv>", "::<kv::Kv>", "::<kv::Snapshot>"],
        place: Where::ShippedIn(&["src/node"]),
        instead: "ask `node::store`, which also finds the store in the simulator's wrapper",
    },
    Ban {
        words: &["panic!()", "unreachable!()", "assert!(false"],
        place: Where::ShippedBut(&[]),
        instead: "say in a sentence which invariant is broken",
    },
    Ban {
        words: &["sleep", "sleep_ms"],
        place: Where::Pure,
        instead: "count the ticks that are handed in",
    },
    Ban {
        words: &["unbounded", "mpsc::channel", "mpsc::{channel"],
        place: Where::Everywhere,
        instead: "give the queue a bound: `crossbeam::channel::bounded(n)`, \
                  `mpsc::sync_channel(n)`",
    },
    Ban {
        words: &["SystemTime", "Instant"],
        place: Where::Pure,
        instead: "time comes in from outside: ticks, or the entry's `time_ms`",
    },
    Ban {
        words: &["SystemTime"],
        // Redis clients and RDB files give wall-clock times, HTTP responses have a date, and other
        // nodes check when an etcd token expires.
        place: Where::ShippedBut(&[
            "src/storage/disk",
            "src/redis/time",
            "src/cli/migrate/mod",
            "src/frontend/http/date",
            "src/frontend/etcd/auth",
        ]),
        instead: "`Instant`: the time of day may jump by hours. To show it to people, \
                  `Disk::now_ms`, which a test can set",
    },
    Ban {
        words: &["HashMap", "HashSet", "RandomState"],
        place: Where::Pure,
        instead: "iterate in one order everywhere: `BTreeMap`, `BTreeSet`, `imbl::OrdMap`",
    },
    Ban {
        words: &["std::fs", "std::net", "std::thread", "thread::spawn", "getrandom", "thread_rng"],
        place: Where::Pure,
        instead: "hand out an effect and let a thread of `node` carry it out; random numbers \
                  come from the seeded generator",
    },
    Ban {
        words: &["async", "await", "tokio", "futures"],
        place: Where::EverywhereBut(ASYNCHRONOUS),
        instead: "a named blocking thread, or the event loop of `net`",
    },
    Ban {
        words: &["bincode"],
        place: Where::ShippedBut(&["src/wire/codec"]),
        instead: "`wire::codec`: the frozen crate is reached through one module",
    },
];

/// No banned word stands in the file's code.
pub fn calls(file: &File, findings: &mut Vec<Finding>) {
    if file.is_rust() {
        for (line, word, instead) in banned_in(file) {
            findings.push(file.finding(line, format!("`{word}` is banned; {instead}")));
        }
    }
}

fn banned_in(file: &File) -> Vec<(usize, &'static str, &'static str)> {
    let mut found = Vec::new();
    let (all, shipped) = (file.code(), file.shipped_code());
    for ban in BANS {
        let code = match ban.place {
            Where::Everywhere => &all,
            Where::EverywhereBut(dirs) if !file.is_in(dirs) => &all,
            Where::ShippedIn(dirs) if file.is_in(dirs) => &shipped,
            Where::Pure if file.is_in(PURE) && !file.is_in(SANDBOX) => &shipped,
            Where::ShippedBut(dirs) if !file.is_in(dirs) => &shipped,
            _ => continue,
        };
        for word in ban.words {
            let lines = occurrences(code, word).map(|at| line_of(code, at));
            found.extend(lines.map(|line| (line, *word, ban.instead)));
        }
    }
    found
}

/// Where a word stands by itself, not as a part of a longer name.
fn occurrences<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    text.match_indices(word).map(|(at, _)| at).filter(move |at| {
        let joins_before = word.starts_with(is_word) && text[..*at].ends_with(is_word);
        let joins_after = word.ends_with(is_word) && text[at + word.len()..].starts_with(is_word);
        !joins_before && !joins_after
    })
}

/// What marks work as unfinished, in any file. Written in two halves, so that this file does not
/// find itself.
const MARKERS: &[&str] = &[
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("X", "XX"),
    concat!("HA", "CK"),
    concat!("W", "IP"),
    concat!("to", "do!"),
    concat!("unimpl", "emented!"),
    concat!("#[ig", "nore"),
];

/// No marker of unfinished work is left over.
pub fn markers(file: &File, findings: &mut Vec<Finding>) {
    for marker in MARKERS {
        for at in occurrences(&file.text, marker) {
            // scripts/test.sh runs such a test wherever it can.
            if file.text[at + marker.len()..].starts_with(" = \"needs ") {
                continue;
            }
            let rule = format!(
                "`{marker}` is left over; finish it, or say what is not done where \
                                users look for it"
            );
            findings.push(file.finding(line_of(&file.text, at), rule));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn banned(path: &str, text: &str) -> Vec<(usize, &'static str)> {
        let file = File::new(path, text);
        banned_in(&file).into_iter().map(|(line, word, _)| (line, word)).collect()
    }

    #[test]
    fn each_ban_matches_its_own_patterns_within_its_scope() {
        for ban in BANS {
            let path = match ban.place {
                Where::Everywhere | Where::EverywhereBut(_) => "tests/x.rs".to_string(),
                Where::ShippedBut(_) => "src/node/x.rs".to_string(),
                Where::Pure => "src/kv/x.rs".to_string(),
                Where::ShippedIn(dirs) => {
                    format!("{}/x.rs", dirs[0])
                }
            };
            for word in ban.words {
                let found = banned(&path, &format!("fn f() {{\n    x{word};\n}}"));
                let joined = word.starts_with(is_word);
                assert_eq!(found.contains(&(2, word)), !joined, "{word} as a part of a name");
                let found = banned(&path, &format!("fn f() {{\n    {word};\n}}"));
                assert!(found.contains(&(2, word)), "{word} by itself");
            }
        }
    }

    #[test]
    fn a_ban_applies_only_within_its_scope() {
        assert_eq!(banned("src/node/x.rs", "thread::sleep(d); Instant::now(); HashMap"), []);
        let text = "thread::sleep(d);\n#[cfg(test)]\nmod tests {\n    thread::sleep(d);\n}";
        assert_eq!(banned("src/kv/x.rs", text), [(1, "sleep")]);
        assert_eq!(banned("bench/etcd-load/src/x.rs", "x.await"), []);
        assert_eq!(banned("src/cli/x.rs", "x.await"), [(1, "await")]);
        assert_eq!(banned("src/wire/codec.rs", "bincode::x"), []);
        assert_eq!(banned("src/wire/frame.rs", "bincode::x"), [(1, "bincode")]);
    }

    #[test]
    fn comments_and_strings_may_name_what_is_banned() {
        assert_eq!(banned("src/kv/x.rs", "// no HashMap\nlet x = \"SystemTime\";"), []);
    }

    #[test]
    fn every_marker_is_found_in_comments_too() {
        for marker in MARKERS {
            let mut findings = Vec::new();
            markers(&File::new("x.md", &format!("a\n// {marker}: b")), &mut findings);
            assert_eq!(findings.len(), 1, "{marker}");
            assert_eq!(findings[0].line, 2);
        }
    }
}
