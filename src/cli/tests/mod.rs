//! Sessions and pipes over a store in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::batch;
use super::dispatch::Session;
use super::error::{Failure, Outcome, exit};
use super::interrupt::Interrupt;
use super::output::{Printer, Style};
use super::parse::invocation::Invocation;
use super::parse::lexer;
use super::parse::request::Format;
use crate::client::{AttemptError, Clerk, EndpointError, Error, Options, Transport};
use cluster::{SHORT_TIMEOUT, StoreCluster, Trouble};

mod cluster;
mod defaults;
mod du;
mod globs;
mod held;
mod live;
mod member;
mod mistakes;
mod refused;
mod secrets;
mod transactions;
mod verify;

fn clerk(cluster: &Arc<StoreCluster>) -> Clerk {
    let options = Options {
        deadline: *cluster.timeout.lock(),
        attempt_timeout: Duration::from_millis(20),
        ..Options::default()
    };
    let transport: Arc<dyn Transport> = Arc::clone(cluster) as _;
    Clerk::over(transport, ["one:1"], options).unwrap()
}

fn session(cluster: &Arc<StoreCluster>, format: Format) -> Session {
    Session::new(clerk(cluster), Arc::new(Interrupt::that_ends()), format, false)
}

/// Executes the commands of a pipe. Returns the output, the errors and the exit code.
fn pipe(
    cluster: &Arc<StoreCluster>,
    input: &[u8],
    format: Format,
    stop: bool,
) -> (String, String, u8) {
    let (mut out, mut errors) = (Vec::new(), Vec::new());
    let mut session = session(cluster, format);
    let code = batch::run(&mut session, &mut &*input, &mut out, &mut errors, stop);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(out), text(errors), code)
}

fn request(line: &str) -> Invocation {
    Invocation::parse_line(line.as_bytes()).unwrap().unwrap()
}

/// Runs a single command whose output is raw and not a terminal. Returns the output and the result.
fn single(cluster: &Arc<StoreCluster>, line: &str) -> (Vec<u8>, Result<Outcome, Failure>) {
    let mut out = Vec::new();
    let style = Style::Single { terminal: false };
    let mut printer = Printer::new(&mut out, style, Format::Raw);
    let result = session(cluster, Format::Raw).invoke(&request(line), &mut printer);
    (out, result)
}

fn code(result: &Result<Outcome, Failure>) -> u8 {
    match result {
        Ok(outcome) => outcome.code,
        Err(failure) => failure.code(),
    }
}

#[test]
fn a_pipe_answers_each_command_with_one_line() {
    let input = b"\
# a comment

put a 1
get a
append a \"2\\n\"
get a
cas a x y
cas b --missing 'two words'
get b
scan
scan --keys
scan zzz
delete a b c
get a
status
timing off
help get
";
    let (out, errors, code) = pipe(&Arc::default(), input, Format::Raw, false);
    let expected = "\
ok
1
3
\"12\\n\"
(differs) \"12\\n\"
ok
two words
a \"12\\n\" b \"two words\"
a b
(empty)
2
(missing)
id=1 address=one:1 role=leader term=3 commit=9 applied=9 last_index=9 log_bytes=512 first_index=1 snapshot_index=0 snapshot_bytes=2048 snapshot_age_ms=0 snapshot_written=0 level=1 newest_level=1 uptime_ms=1000 write_ms=0 verified_bytes=0 verified_times=0 release=unknown
ok
get KEY: read a value
";
    assert_eq!(out, expected);
    assert_eq!(errors, "");
    assert_eq!(code, exit::NO);
}

#[test]
fn a_pipe_continues_after_a_failure_and_reports_the_line_number() {
    let input = b"put a 1\ngte a\nput b 'x'y\nget a\n";
    let (out, errors, code) = pipe(&Arc::default(), input, Format::Raw, false);
    assert_eq!(out, "ok\n(error)\n(error)\n1\n");
    let errors: Vec<_> = errors.lines().collect();
    assert!(errors[0].starts_with("line 2: unknown command gte"), "{errors:?}");
    assert!(errors[1].starts_with("line 3: "), "{errors:?}");
    assert_eq!((errors.len(), code), (2, exit::USAGE));
}

#[test]
fn no_line_after_an_open_quote_runs_as_a_command() {
    let lines =
        ["", "# note", "delete a", "\u{feff}x\rdelete a", "it's", "'x y'", "\"", "\\q", "txn"];
    for (quote, one, other) in ["'", "\""]
        .iter()
        .flat_map(|quote| lines.map(|one| lines.map(|other| (quote, one, other))))
        .flatten()
    {
        let value = format!("{one}\n{other}\ndelete a\n");
        // These close the quote and leave a valid command.
        if value.lines().any(|it| it == *quote) {
            continue;
        }
        for end in [quote, ""] {
            let cluster = Arc::default();
            let script = format!("put a 1\nput k {quote}v\n{value}{end}\n");
            pipe(&cluster, script.as_bytes(), Format::Raw, false);
            let is_valid = !end.is_empty()
                && !value.contains(quote)
                && (*quote == "'" || !value.contains('\\'));
            let value = format!("v\n{value}");
            let stored = if is_valid {
                crate::cli::parse::lexer::line(value.as_bytes())
            } else {
                "(missing)".into()
            };
            let (out, ..) = pipe(&cluster, b"get a\nget k\n", Format::Raw, false);
            assert_eq!(out, format!("1\n{stored}\n"), "data has run: {script:?}");
        }
    }
}

#[test]
fn a_comment_after_a_command_deletes_nothing() {
    for (line, expected) in [
        ("delete a # keep b", "(error)"),
        ("DELETE a --db 0\t# b", "(error)"),
        ("txn delete a # and delete b", "(error)"),
        ("delete --prefix a # b", "(error)"),
        ("delete a #keep b", "(error)"),
        ("del #a b", "(error)"),
        ("delete a \"#\" '#fff' c#d", "0"),
        ("delete #fff", "0"),
        ("delete #", "0"),
        ("put colour #fff", "ok"),
        ("put sign #", "ok"),
    ] {
        let script = format!("put b 1\n{line}\nget b\n");
        let (out, ..) = pipe(&Arc::default(), script.as_bytes(), Format::Raw, false);
        assert_eq!(out, format!("ok\n{expected}\n1\n"), "{line}");
    }
}

#[test]
fn a_script_may_end_its_lines_with_carriage_returns_alone() {
    for (input, expected) in [
        ("# it's a comment\rput a 1\r\rget a\r", "ok\n1\n"),
        ("# a comment\rput a 1\rget a\r\n", "ok\n1\n"),
        ("put a 1\rdelete b\rget a", "ok\n0\n1\n"),
        ("delete a\rput b 1\r\n", "0\nok\n"),
        ("delete a\r#note\rput b 1\r\n", "0\nok\n"),
        ("\u{feff}put a 1\r\nget a\r\n", "ok\n1\n"),
        ("put a 'x\ry'\rappend a z\r", "ok\n4\n"),
        ("put a\r1\r\nget a\r\n", "ok\n1\n"),
    ] {
        let (out, errors, _) = pipe(&Arc::default(), input.as_bytes(), Format::Raw, false);
        assert_eq!((&*out, &*errors), (expected, ""), "{input:?}");
    }
    let (_, errors, _) = pipe(&Arc::default(), b"# one\r\n#\rgte a\r", Format::Raw, false);
    assert!(errors.starts_with("line 3: "), "{errors}");
}

#[test]
fn a_mistake_in_a_script_deletes_nothing() {
    for script in [
        "txn if missing a then\n# note\ndelete b\n",
        "txn if missing a and\rmissing b then\rdelete b\rget a\n",
        "txn if mising a then\ndelete b\n",
        "txn if value a == 9 then\nput a 2 and\ndelete b\n",
        "tnx if missing a then\ndelete b\n",
        "txn if missing a then # note\ndelete b\n",
        "txn if missing a thn\ndelete b\n",
        "txn if missing a\nthen\ndelete b\n",
        "txn if missing a then put a 2 adn\ndelete b\n",
        "txn if exists a then put a 2\nelse\ndelete b\n",
        "txn if value a == \"x #1\" then\ndelete b\n",
        "txn if missing a then \\\ndelete b\n",
        "txn if missing a then\n// note\ndelete b\n",
        "txn if missing a then\nptu c 1\ndelete b\n",
        "txn if exists a then put a 2\nELSE:\ndelete b\n",
        "txn if exists a then put a 2\nesle\ndelete b\n",
        "transaction if missing a then\ndelete b\n",
        "txn ptu a 2 and\ndelete b\n",
        "txn if missing a then\nput c 1\nput d 1 and\ndelete b\n",
        "txn if exists a then\nput c 1\nptu d 1 else\r\ndelete b\n",
        "txn 'if' 'missing' 'a' 'then' # note\n'delete' 'b'\n",
        "txn if missing a then put c 1 and # then delete b\ndelete b\n",
        "txn if exists a then put c 1 else # else delete b\ndelete b\n",
        "txn if missing a then\n// then delete b\ndelete b\n",
        "txn if missing a # only then delete b\nthen\ndelete b\n",
        "txn if exists a then put c 1\nelse put d and\ndelete b\n",
        "delete\r# keep b\r\n",
        "delete\rgte b\rget a\n",
    ] {
        let cluster = Arc::default();
        let script = format!("put a 1\nput b 1\n{script}");
        pipe(&cluster, script.as_bytes(), Format::Raw, false);
        let (out, ..) = pipe(&cluster, b"get b\n", Format::Raw, false);
        assert_eq!(out, "1\n", "{script:?}");
    }
}

#[test]
fn a_pipe_ends_only_at_a_transaction_that_may_continue_and_says_so() {
    for (line, ends) in [
        ("txn frob a", false),
        ("txn if mising a then put a 2", false),
        ("txn --db 3 if exsts a then put a 2 ELSE delete a", false),
        ("ptu note 'if only'", false),
        ("txn if missing a then ptu a 2", true),
        ("txn if mising a then", true),
        ("txn if mising a then put a and", true),
        ("select 16", true),
    ] {
        let script = format!("{line}\nput b 1\n");
        let (out, errors, _) = pipe(&Arc::default(), script.as_bytes(), Format::Raw, false);
        let expected = if ends { "(error)\n" } else { "(error)\nok\n" };
        assert_eq!(out, expected, "{line}");
        assert_eq!(errors.contains("line 1: the script ends"), ends, "{line}");
    }
    let commented = b"txn put a 1 and\n # it's a note\nput b 2\n";
    let (_, errors, code) = pipe(&Arc::default(), commented, Format::Raw, false);
    assert_eq!((&*errors, code), ("", exit::DONE));
}

#[test]
fn a_pipe_stops_at_exit_and_optionally_at_the_first_failure() {
    let (out, _, code) = pipe(&Arc::default(), b"gte a\nput a 1\n", Format::Raw, true);
    assert_eq!((out.as_str(), code), ("(error)\n", exit::USAGE));
    let (out, _, code) = pipe(&Arc::default(), b"put a 1\nexit\nput a 2\n", Format::Raw, false);
    assert_eq!((out.as_str(), code), ("ok\n", exit::DONE));
}

#[test]
fn a_pipe_exits_with_the_code_of_its_first_failure_not_of_a_missing_key() {
    let cluster = Arc::new(StoreCluster::default());
    cluster.trouble_after(1, Trouble::Down);
    let (_, _, code) = pipe(&cluster, b"get missing\nput a 1\nfrob\n", Format::Raw, false);
    assert_eq!(code, exit::UNAVAILABLE);
}

#[test]
fn json_in_a_pipe_is_one_object_per_line_including_errors() {
    let input = b"put a \"\\xff\"\nget a\nget b\nfrob\nscan -o raw\n";
    let (out, _, _) = pipe(&Arc::default(), input, Format::Json, false);
    let lines: Vec<_> = out.lines().collect();
    assert_eq!(
        lines[..3],
        [r#"{"ok":true}"#, r#"{"value":{"base64":"/w=="}}"#, r#"{"value":null}"#]
    );
    assert!(lines[3].starts_with(r#"{"error":{"kind":"usage""#), "{}", lines[3]);
    assert_eq!(lines[4], "a \"\\xff\"");
}

#[test]
fn the_exit_code_of_a_single_command_reflects_its_outcome() {
    let table = [
        ("get there", None, exit::DONE),
        ("get missing", None, exit::NO),
        ("cas there other new", None, exit::NO),
        ("delete missing", None, exit::DONE),
        ("status", None, exit::DONE),
        ("put a --file /no/such/file", None, exit::USAGE),
        ("put a b", Some(Trouble::Refusal), exit::NO),
        ("put a b", Some(Trouble::Down), exit::UNAVAILABLE),
        ("get a", Some(Trouble::Down), exit::UNAVAILABLE),
        ("put a b", Some(Trouble::UnknownCause), exit::UNKNOWN),
    ];
    for (line, trouble, expected) in table {
        let cluster = Arc::new(StoreCluster::default());
        cluster.put(&[("there", "v")]);
        if let Some(trouble) = trouble {
            cluster.trouble_after(0, trouble);
        }
        let (_, result) = single(&cluster, line);
        assert_eq!(code(&result), expected, "{line}: {result:?}");
    }
}

#[test]
fn a_signal_does_not_end_a_single_command_before_its_error_is_written() {
    struct Errors(Arc<Interrupt>, Vec<u8>);
    impl std::io::Write for Errors {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.press();
            assert!(self.0.is_set(), "the signal would have ended kvcli");
            self.1.write(bytes)
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut session = session(&Arc::default(), Format::Table);
    let mut errors = Errors(Arc::clone(&session.interrupt), Vec::new());
    let put = request("put k --file no-such-file");
    let code = batch::invoke(&mut session, &put, &mut Vec::new(), &mut errors);
    assert_ne!(code, 0);
    assert!(String::from_utf8_lossy(&errors.1).contains("cannot open"));
}

#[test]
fn each_kind_of_failure_has_its_own_exit_code() {
    let waited = Duration::from_secs(1);
    let asked = || {
        let word = AttemptError::Busy;
        vec![EndpointError { server: "one:1".into(), word }]
    };
    let cancelled = |maybe_executed| Error::Cancelled { maybe_executed };
    let refused = Error::Refused { asked: asked(), waited };
    let unknown = Error::Unknown { asked: asked(), waited };
    let table = [
        (Failure::after_keys(0, "none".into(), refused.clone()), exit::UNAVAILABLE),
        (Failure::after_keys(1, "one".into(), refused.clone()), exit::UNKNOWN),
        (Failure::Client(refused), exit::UNAVAILABLE),
        (Failure::Client(unknown.clone()), exit::UNKNOWN),
        (Failure::Client(Error::Servers("no".into())), exit::USAGE),
        (Failure::Client(Error::BadAnswer("no".into())), exit::UNKNOWN),
        (Failure::Client(cancelled(true)), exit::UNKNOWN),
        (Failure::Client(cancelled(false)), exit::INTERRUPTED),
        (Failure::Interrupted, exit::INTERRUPTED),
        (
            Failure::Partly {
                done: "1 of 2 keys were done before the error".into(),
                error: unknown,
            },
            exit::UNKNOWN,
        ),
        (Failure::Output(std::io::ErrorKind::BrokenPipe.into()), exit::DONE),
        (Failure::Output(std::io::ErrorKind::StorageFull.into()), exit::UNKNOWN),
    ];
    for (failure, code) in table {
        assert_eq!(failure.code(), code, "{failure:?}");
    }
}

#[test]
fn a_single_get_prints_the_exact_bytes_and_distinguishes_missing_from_empty() {
    let cluster = Arc::new(StoreCluster::default());
    let value = Bytes::from((0..=255).collect::<Vec<u8>>());
    cluster.put_bytes(b"all", &value);
    cluster.put(&[("empty", "")]);
    assert_eq!(single(&cluster, "get all").0, value);
    let (out, result) = single(&cluster, "get empty");
    assert_eq!((out.len(), result.unwrap()), (0, Outcome::default()));
    let (out, result) = single(&cluster, "get missing");
    assert_eq!((out.len(), result.unwrap().note.as_deref()), (0, Some("(missing)")));
}

#[test]
fn a_scan_reads_all_keys_unless_it_has_a_limit_or_a_person_reads_it() {
    let cluster = Arc::new(StoreCluster::default());
    cluster.put(&[("a", ""), ("b1", ""), ("b2", ""), ("b3", ""), ("b4", ""), ("c", "")]);
    let keys = |line: &str| {
        let (out, result) = single(&cluster, line);
        let keys = String::from_utf8(out).unwrap().replace('\n', " ");
        (keys.trim_end().to_string(), result.unwrap().note)
    };
    let table = [
        ("scan --keys --all", "a b1 b2 b3 b4 c"),
        ("scan --keys --limit 5", "a b1 b2 b3 b4"),
        ("scan --keys --limit 2", "a b1"),
        ("scan b --keys --all", "b1 b2 b3 b4"),
        ("scan --from b2 --to b4 --keys", "b2 b3"),
        ("scan --from b4 --keys", "b4 c"),
    ];
    for (line, expected) in table {
        assert_eq!(keys(line), (expected.into(), None), "{line}");
    }

    for style in [Style::Single { terminal: true }, Style::Shell, Style::Piped] {
        for format in [Format::Table, Format::Raw, Format::Json] {
            for is_terminal in [false, true] {
                let mut session = session(&cluster, format);
                session.is_terminal = is_terminal;
                let mut out = Vec::new();
                let mut printer = session.printer(&mut out, style);
                let note = session.invoke(&request("scan --keys"), &mut printer).unwrap().note;

                let is_page = is_terminal && format == Format::Table && style != Style::Piped;
                let has_last_page = String::from_utf8(out).unwrap().contains("b4");
                assert_eq!(has_last_page, !is_page, "{style:?} {format:?} {is_terminal}");
                assert_eq!(note.is_some_and(|note| note.contains("--from b3")), is_page);
            }
        }
    }
}

#[test]
fn the_key_at_which_a_scan_continues_is_not_cut() {
    let cluster = Arc::new(StoreCluster::default());
    (0..5).for_each(|key| cluster.put(&[(&format!("first\nsecond/{key}"), "")]));
    let mut session = session(&cluster, Format::Table);
    session.is_terminal = true;

    let mut errors = Vec::new();
    batch::invoke(&mut session, &request(r#"scan "first\nsecond/""#), &mut Vec::new(), &mut errors);
    assert!(String::from_utf8(errors).unwrap().contains("second/3"));
}

#[test]
fn scan_output_restores_the_store() {
    let source = Arc::new(StoreCluster::default());
    source.put(&[("a b", "-1"), ("#", "it's\n"), ("(missing)", ""), ("é", "\"\\")]);
    let value = Bytes::from((0..=255).collect::<Vec<u8>>());
    source.put_bytes(&value, &value);
    let (out, _) = single(&source, "scan --all");
    let commands: String = String::from_utf8(out)
        .unwrap()
        .lines()
        .fold(String::new(), |all, line| all + "put " + line + "\n");
    let copy = Arc::new(StoreCluster::default());
    let (_, errors, _) = pipe(&copy, commands.as_bytes(), Format::Raw, false);
    assert_eq!(errors, "");
    assert_eq!(copy.all(), source.all());
}

#[test]
fn a_multi_key_failure_reports_how_many_keys_succeeded() {
    let cluster = Arc::new(StoreCluster::default());
    cluster.put(&[("a", "1"), ("b", "2")]);
    cluster.trouble_after(1, Trouble::UnknownCause);
    let (_, result) = single(&cluster, "delete a b");
    let message = result.unwrap_err().to_string();
    assert!(message.starts_with("1 of 2 keys were done"), "{message}");
}

#[test]
fn a_deletion_is_called_not_executed_only_if_it_deleted_nothing() {
    for line in ["delete a b", "delete --all"] {
        for (successes, expected) in [(0, exit::UNAVAILABLE), (1, exit::UNKNOWN)] {
            let cluster = Arc::new(StoreCluster::default());
            cluster.put(&[("a", "1"), ("b", "2")]);
            (0..crate::kv::MAX_DELETED).for_each(|key| cluster.put(&[(&key.to_string(), "")]));
            cluster.trouble_after(successes, Trouble::Down);

            let failure = single(&cluster, line).1.unwrap_err();
            assert_eq!(failure.code(), expected, "{line}: {failure}");
            assert_eq!(failure.to_string().contains("not executed"), successes == 0, "{failure}");
        }
    }
}

#[test]
fn a_value_can_be_read_from_a_file_but_not_from_the_command_pipe() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("value");
    std::fs::write(&path, b"\x00\n\xff").unwrap();
    let cluster = Arc::new(StoreCluster::default());
    let line = format!(
        "put a --file {}\nput b --file -\n",
        lexer::word(path.to_str().unwrap().as_bytes())
    );
    let (out, errors, code) = pipe(&cluster, line.as_bytes(), Format::Raw, false);
    assert_eq!(out, "ok\n(error)\n");
    assert!(errors.contains("single command only"), "{errors}");
    assert_eq!(code, exit::USAGE);
    assert_eq!(cluster.all()[&b"a"[..]], &b"\x00\n\xff"[..]);
}

#[test]
fn a_closed_output_ends_a_pipe_and_is_an_error_only_if_commands_remain() {
    struct Closed;
    impl std::io::Write for Closed {
        fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
            Err(std::io::ErrorKind::BrokenPipe.into())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    for (rest, expected) in [("\n# the end\n", exit::DONE), ("\nput b 2\n", exit::UNKNOWN)] {
        let cluster = Arc::new(StoreCluster::default());
        let mut errors = Vec::new();
        let mut session = session(&cluster, Format::Raw);
        let input = format!("put a 1\n{rest}");
        let code = batch::run(&mut session, &mut input.as_bytes(), &mut Closed, &mut errors, false);
        assert_eq!((code, errors.is_empty()), (expected, expected == exit::DONE));
        assert_eq!(cluster.all().len(), 1);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn arbitrary_bytes_pass_through_a_pipe_unchanged(
        key in prop::collection::vec(any::<u8>(), 1..30),
        value in prop::collection::vec(any::<u8>(), 0..60),
    ) {
        let key = lexer::word(&key);
        let input = format!("put {key} {}\nget {key}\n", lexer::word(&value));
        let (out, _, code) = pipe(&Arc::default(), input.as_bytes(), Format::Raw, false);
        let lines: Vec<_> = out.lines().collect();
        prop_assert_eq!((lines.len(), code), (2, exit::DONE));
        prop_assert_eq!(lexer::unline(lines[1].as_bytes()).unwrap(), value);
    }

    #[test]
    fn no_input_makes_a_pipe_panic(input in prop::collection::vec(any::<u8>(), 0..200)) {
        pipe(&Arc::default(), &input, Format::Raw, false);
    }
}

/// Makes a cluster that has applied 40 entries, and `polls` of whose statuses say that a snapshot
/// is still being written.
fn snapshotting(polls: u64) -> Arc<StoreCluster> {
    let cluster = Arc::<StoreCluster>::default();
    cluster.applied.store(40, SeqCst);
    // One status more, because kvcli first asks for one to find the nodes.
    cluster.writing.store(polls + 1, SeqCst);
    cluster
}

#[test]
fn the_snapshot_command_waits_until_the_snapshot_is_durable() {
    let cluster = snapshotting(3);
    let (out, result) = single(&cluster, "snapshot");
    let expected = "id=1 address=one:1 snapshot_index=40 snapshot_bytes=2048 new=true\n";
    assert_eq!(String::from_utf8(out).unwrap(), expected);
    assert_eq!(code(&result), exit::DONE);
    let (out, errors, code) = pipe(&cluster, b"snapshot 1\n", Format::Json, false);
    let expected = "{\"snapshots\":[{\"address\":\"one:1\",\"id\":1,\"new\":false,\
                    \"snapshot_bytes\":2048,\"snapshot_index\":40}]}\n";
    assert_eq!((&*out, &*errors, code), (expected, "", exit::DONE));
    let (out, _, _) = pipe(&cluster, b"snapshot -o table\n", Format::Raw, false);
    assert_eq!(out, "node 1: nothing new since the snapshot up to 40, 2.0 KiB\n");
}

#[test]
fn the_snapshot_command_waits_past_the_timeout_while_there_is_progress() {
    // The pauses between these polls add up to more than the timeout.
    let cluster = snapshotting(9);
    *cluster.timeout.lock() = SHORT_TIMEOUT;
    cluster.written[1].store(1, SeqCst);
    let (out, result) = single(&cluster, "snapshot");
    let out = String::from_utf8(out).unwrap();
    assert!(out.contains("snapshot_index=40"), "{out}");
    assert_eq!(code(&result), exit::DONE);
}

#[test]
fn snapshot_write_failures_timeouts_and_unknown_nodes_are_reported() {
    let cluster = snapshotting(2);
    cluster.disk_is_full.store(true, SeqCst);
    let (out, result) = single(&cluster, "snapshot -o table");
    let out = String::from_utf8(out).unwrap();
    assert!(out.contains("could not be written: the node's log says why"), "{out}");
    assert_eq!(code(&result), exit::UNAVAILABLE);

    let cluster = snapshotting(1 << 40);
    *cluster.timeout.lock() = SHORT_TIMEOUT;
    let (out, result) = single(&cluster, "snapshot -o table");
    let out = String::from_utf8(out).unwrap();
    assert!(out.contains("still being written"), "{out}");
    assert_eq!(code(&result), exit::UNKNOWN);

    let (out, result) = single(&snapshotting(1), "snapshot 7");
    let out = String::from_utf8(out).unwrap();
    assert!(out.starts_with("id=7 address=? error="), "{out}");
    assert_eq!(code(&result), exit::UNAVAILABLE);
}

#[test]
fn a_quoted_value_of_several_lines_is_stored_whole_and_none_of_it_runs() {
    let lines = ["", " ", "# note", "delete kept", "and", "it's", "say \"", "back\\"];
    let pairs = lines.iter().flat_map(|second| lines.map(|third| format!("1\n{second}\n{third}")));
    let mut script = "put kept 1\n".to_string();
    let mut expected = BTreeMap::from([(Bytes::from("kept"), Bytes::from("1"))]);
    for (number, value) in pairs.enumerate() {
        let double = format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""));
        let single = if value.contains('\'') { double.clone() } else { format!("'{value}'") };
        script += &format!("put a{number} {single}\n");
        script += &format!("txn\nput b{number} {double} and\n# it's\n\nput c{number} {single}\n");
        let keys = ["a", "b", "c"].map(|name| Bytes::from(format!("{name}{number}")));
        expected.extend(keys.map(|key| (key, value.clone().into())));
    }
    let cluster = Arc::default();
    let (_, errors, code) = pipe(&cluster, script.as_bytes(), Format::Raw, false);
    assert_eq!((errors.as_str(), code), ("", exit::DONE));
    assert_eq!(cluster.all(), expected);
}

#[test]
fn only_a_missing_login_gets_the_hint_on_how_to_log_in() {
    for (reason, has_hint) in [(crate::users::LOG_IN, true), ("wrong password", false)] {
        let error = || Error::Denied { server: "one:1".into(), reason: reason.into() };
        for failure in [error().into(), Failure::Partly { done: "half".into(), error: error() }] {
            assert_eq!(failure.to_string().contains("--user NAME"), has_hint, "{failure}");
            assert_eq!(failure.code(), exit::NO);
        }
    }
}
