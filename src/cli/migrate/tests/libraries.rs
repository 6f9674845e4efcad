//! Reads and loads function libraries although a server refuses the first request.

use std::io::{BufRead, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use super::{LONG, load, serve};
use crate::cli::loader::tests::store;
use crate::cli::migrate::libraries::{of_redis, retried};
use crate::cli::migrate::redis::Url;
use crate::cli::migrate::redis::server::Server;
use crate::client::Error;

#[test]
fn a_load_is_repeated_only_if_the_compiler_has_timed_out() {
    for (why, is_repeated) in [
        ("the compiler did not start in time; try again", true),
        ("the script takes too long to compile; simplify or split it", true),
        ("user_function:2: Incomplete statement", false),
    ] {
        let mut refusal = Some(Error::No {
            server: String::new(),
            reason: format!("Error compiling function: {why}"),
        });
        let result = retried(|| refusal.take().map_or(Ok(()), Err));
        assert_eq!(result.is_ok(), is_repeated, "{why}");
    }
}

#[test]
fn libraries_that_the_source_has_are_read_or_counted_as_skipped() {
    for (refusal, info, read, skipped) in [
        ("BUSY with a script", "number_of_libraries:1", 1, 0),
        ("NOPERM", "number_of_libraries:1", 0, 1),
        ("NOPERM", "number_of_libraries:0", 0, 0),
        ("ERR unknown command", "number_of_libraries:1", 0, 1),
        ("ERR unknown command", "redis_version:6.2.0", 0, 0),
    ] {
        let has_refused = AtomicBool::new(false);
        let address = serve(move |socket| {
            let mut lines = (&mut *socket).lines().map_while(Result::ok);
            let count = lines.next()?[1..].parse().unwrap();
            let words: Vec<_> = lines.skip(1).step_by(2).take(count).collect();
            let reply = match words[0].as_str() {
                "FUNCTION" if has_refused.swap(true, Ordering::SeqCst) => {
                    "*1\r\n*1\r\n$4\r\ncode\r\n".to_string()
                }
                "FUNCTION" => format!("-{refusal}\r\n"),
                _ => format!("${}\r\n{info}\r\n", info.len()),
            };
            socket.get_mut().write_all(reply.as_bytes()).ok()
        });
        let url = Url::parse(&format!("redis://:@{address}"), None).unwrap();
        let mut server = Server::open(&url, LONG).unwrap();
        let report = load(&store(""), |sink| {
            let codes = server.ask(|redis| of_redis(redis, sink)).unwrap();
            assert_eq!(codes.len(), read, "{refusal}, {info}");
        });
        assert_eq!(report.skipped.get(), skipped, "{refusal}, {info}");
    }
}
