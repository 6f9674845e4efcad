//! Imports from scripted sources into a store whose time stands still.

mod carriers;
mod etcd;
mod libraries;
mod rdb;
mod redis;

use std::io::BufReader;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::follow::{Followed, Until};
use super::import::imported::Imported;
use super::sink::{Report, Sink};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Loader;
use crate::cli::output::Forms;
use crate::cli::parse::invocation::Invocation;
use crate::client::Clerk;

/// A timeout that only a failing test reaches.
const LONG: Duration = Duration::from_secs(60);

/// Goes straight to catching up and comparing.
const AT_ONCE: Until = Until { idle: Some(Duration::ZERO) };

/// Starts a server that calls `answer` for each request of a connection, until that returns `None`.
fn serve(
    answer: impl Fn(&mut BufReader<TcpStream>) -> Option<()> + Send + Sync + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let answer = Arc::new(answer);
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            socket.set_nodelay(true).unwrap();
            let answer = answer.clone();
            let mut socket = BufReader::new(socket);
            thread::spawn(move || while answer(&mut socket).is_some() {});
        }
    });
    address
}

/// Loads the keys that `read` passes to the sink.
fn load(clerk: &Clerk, read: impl FnOnce(&mut Sink)) -> Report {
    let report = Report::quiet();
    let interrupt = Interrupt::that_ends();
    let mut on_refusal = |_, error: crate::client::Error, _| Err(error.into());
    let mut sink = Sink {
        clerk,
        report: &report,
        interrupt: &interrupt,
        prefix: b"",
        leased_ttl: None,
        database: None,
        origins: None,
        loader: Some(Loader::new(clerk, &interrupt, "imported", &mut on_refusal)),
        forecast: None,
        max_collection_bytes: 0,
        accepted: 0,
        open: None,
        time_ms: None,
    };
    read(&mut sink);
    sink.loader.as_mut().unwrap().flush().unwrap();
    drop(sink);
    report
}

#[test]
fn any_doubt_about_the_copy_makes_the_exit_code_1() {
    for doubt in ["none", "skipped", "inconsistent", "differing", "busy"] {
        let imported = Imported {
            keys: 1,
            skipped: (doubt == "skipped").into(),
            expired: 1,
            is_dry_run: false,
            overwritten: None,
            is_inconsistent: doubt == "inconsistent",
            followed: Some(Followed {
                differing: (doubt == "differing").into(),
                is_source_busy: doubt == "busy",
                ..Followed::default()
            }),
        };
        assert_eq!(imported.code(), u8::from(doubt != "none"), "{doubt}");
    }
}

#[test]
fn following_is_refused_with_an_option_that_it_would_not_obey() {
    for (arguments, is_valid) in [
        ("redis://127.0.0.1 --db 1", true),
        ("redis://127.0.0.1 --dry-run", true),
        ("redis://127.0.0.1 --prefix a", false),
        ("etcd://127.0.0.1 --prefix a --db 0", true),
        ("etcd://127.0.0.1 --db 1", false),
        ("dump.rdb", false),
    ] {
        let line = format!("import {arguments} --follow");
        assert_eq!(Invocation::parse_line(line.as_bytes()).is_ok(), is_valid, "{line}");
    }
}

#[test]
fn arguments_that_are_in_doubt_or_without_effect_are_refused() {
    for (line, is_valid) in [
        ("import file --prefix ''", false),
        ("import file --prefix a", true),
        ("import redis://127.0.0.1 --leased-ttl 1h", false),
        ("import etcd://127.0.0.1 --leased-ttl 1h", true),
        ("import etcd://127.0.0.1 --empty-values", false),
        ("import redis://127.0.0.1 --empty-values", false),
        ("import - --empty-values", true),
        ("import - --remaining-ttls", true),
        ("import redis://127.0.0.1 --remaining-ttls", false),
        ("import etcd://127.0.0.1 --remaining-ttls", false),
        ("import file --leased-ttl 1h", true),
        ("import redis://127.0.0.1?password=secret", false),
        ("import redis://localhost,password=secret", false),
        ("import redis://:a=b?c@127.0.0.1", true),
        ("export dump.rdb", false),
        ("export dump.rdb --format rdb", true),
        ("export dump.rdb --format jsonl", true),
        ("restore file --prefix ''", false),
        ("restore file --prefix '' --db 1 --yes", false),
        ("restore file --prefix '' --missing", true),
        ("restore file --prefix a", true),
        ("restore file --db 1", true),
        ("backup file --before-index 7", true),
        ("backup file --before-time 2026-03-01T14:05:00Z", true),
        ("backup file --before-index 7 --before-time 2026-03-01T14:05:00Z", false),
        ("undo", true),
        ("undo --yes", false),
        ("undo --dry-run", false),
        ("undo --leased", false),
        ("undo ''", false),
        ("undo 7 --leased --dry-run --yes", true),
    ] {
        assert_eq!(Invocation::parse_line(line.as_bytes()).is_ok(), is_valid, "misjudged: {line}");
    }
}
