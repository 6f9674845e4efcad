use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::cli::parse::request::{Extent, Input, Range};
use crate::cli::parse::spec::COMMON;
use crate::kv::Life;
use crate::users::prefix_end;

fn parsed(line: &str) -> Command {
    match Invocation::parse_line(line.as_bytes()) {
        Ok(Some(request)) => request.command,
        other => panic!("{line}: {other:?}"),
    }
}

fn refused(line: &str) -> String {
    match Invocation::parse_line(line.as_bytes()) {
        Err(UsageError(message)) => message,
        other => panic!("{line}: {other:?}"),
    }
}

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn put(key: &'static str, value: &'static str) -> Command {
    Command::Put {
        key: bytes(key),
        value: Input::Here(bytes(value)),
        version: None,
        life: Life::UntilDeleted,
    }
}

fn scan(start: &'static str, end: Option<&'static str>, extent: Extent) -> Command {
    Command::Scan(Range { start: bytes(start), end: end.map(bytes), extent, keys_only: false })
}

#[test]
fn every_help_example_parses_to_its_own_command() {
    for spec in catalog::commands() {
        assert!(!spec.examples.is_empty(), "{}", spec.name);
        for example in spec.examples {
            if let Err(error) = Invocation::parse_line(example.as_bytes()) {
                panic!("{example}: {error}");
            }
            let name = example.split(' ').next().unwrap();
            assert!(spec.names().any(|known| known == name), "{example}");
        }
    }
}

#[test]
fn clear_says_how_to_clear_the_screen_and_how_to_delete_keys() {
    for line in ["clear", "CLEAR user/"] {
        let error = Invocation::parse_line(line.as_bytes()).unwrap_err().to_string();
        assert!(error.contains("Ctrl-L") && error.contains("help delete"), "{error}");
    }
}

#[test]
fn an_abbreviation_suggests_the_command_that_it_begins() {
    assert!(catalog::unknown(b"dec").ends_with("did you mean decr?"));
}

#[test]
fn help_needs_no_operands() {
    assert_eq!(parsed("import --help"), Command::Help(Some("import")));
}

#[test]
fn command_names_and_option_names_are_unique() {
    let mut names: Vec<_> = catalog::commands().flat_map(Spec::names).collect();
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), count);
    for spec in catalog::commands() {
        let all = || spec.options.iter().chain(COMMON);
        let mut options: Vec<_> =
            all().flat_map(|option| std::iter::once(option.name).chain(option.short)).collect();
        let count = options.len();
        options.sort_unstable();
        options.dedup();
        assert_eq!(options.len(), count, "{}", spec.name);
    }
}

fn assert_parsed<const N: usize>(table: [(&str, Command); N]) {
    for (line, command) in table {
        assert_eq!(parsed(line), command, "{line}");
    }
}

#[test]
fn key_commands_are_parsed() {
    let key = || bytes("k");
    assert_parsed([
        ("get k", Command::Get { key: key(), meta: false }),
        ("GET k", Command::Get { key: key(), meta: false }),
        ("put k v", put("k", "v")),
        ("set k v", put("k", "v")),
        ("put k ''", put("k", "")),
        ("put k -5", put("k", "-5")),
        ("put k -", put("k", "-")),
        ("put k '--file'", put("k", "--file")),
        ("put -- --k --v", put("--k", "--v")),
        ("put k -- --", put("k", "--")),
        (
            "put k --file=a",
            Command::Put {
                key: key(),
                value: Input::File("a".into()),
                version: None,
                life: Life::UntilDeleted,
            },
        ),
        ("del a b", Command::Delete { keys: vec![bytes("a"), bytes("b")] }),
        ("cas k a b", Command::Cas { key: key(), expected: Some(bytes("a")), value: bytes("b") }),
        ("cas k --missing b", Command::Cas { key: key(), expected: None, value: bytes("b") }),
    ]);
}

#[test]
fn scan_cluster_and_session_commands_are_parsed() {
    assert_parsed([
        ("scan", scan("", None, Extent::Page)),
        ("scan ab", scan("ab", Some("ac"), Extent::Page)),
        ("scan --from a --limit 7", scan("a", None, Extent::Limit(7))),
        ("scan --to b --all", scan("", Some("b"), Extent::All)),
        ("status", Command::Status { verbose: false, wait: None }),
        ("status -v", Command::Status { verbose: true, wait: None }),
        ("status --wait", Command::Status { verbose: false, wait: Some(Default::default()) }),
        ("transfer", Command::Transfer { to: None }),
        ("transfer 2", Command::Transfer { to: Some(2) }),
        ("snapshot", Command::Snapshot { id: None }),
        ("snapshot 2", Command::Snapshot { id: Some(2) }),
        ("timing on", Command::Timing(true)),
        ("output json", Command::Output(Format::Json)),
        ("help", Command::Help(None)),
        ("help set", Command::Help(Some("put"))),
        ("scan --help", Command::Help(Some("scan"))),
        ("get -h", Command::Help(Some("get"))),
        ("quit", Command::Exit),
    ]);
}

#[test]
fn a_command_can_override_the_output_format() {
    let request = Invocation::parse_line(b"get k -o json").unwrap().unwrap();
    assert_eq!(request.format, Some(Format::Json));
    assert_eq!(Invocation::parse_line(b"get k").unwrap().unwrap().format, None);
}

#[test]
fn blank_lines_and_comments_are_ignored() {
    for line in ["", "  ", "# get k"] {
        assert_eq!(Invocation::parse_line(line.as_bytes()), Ok(None));
    }
}

#[test]
fn a_parse_error_suggests_the_correct_syntax() {
    let table = [
        ("gte k", "did you mean get?"),
        ("satus", "did you mean status?"),
        ("frobnicate", "run help for a list"),
        ("get", "usage: get KEY"),
        ("get a b", "argument 2 of get is unexpected; quote arguments that contain spaces"),
        ("put k", "VALUE is missing"),
        ("put k v --file f", "cannot be used together"),
        ("put k --fiel f", "did you mean --file?"),
        ("put k --x", "argument 2 is no option of put: put -- before it"),
        ("get k --cluster a:1", "--cluster, go before the command"),
        ("put k --file", "--file requires a value: PATH"),
        ("scan --limit x", "must be an integer"),
        ("scan --limit 0", "must be at least 1"),
        ("scan --limit 1 --limit 2", "given twice"),
        ("scan --limit 1 --all", "cannot be used together"),
        ("scan --keys=1", "takes no value"),
        ("scan p --from a", "cannot be used together"),
        ("cas k v", "NEW is missing"),
        ("cas k --missing a b", "EXPECTED and --missing cannot"),
        ("timing maybe", "neither on nor off"),
        ("output xml", "raw, json or table"),
        ("get k -o xml", "raw, json or table"),
        ("transfer two", "must be an integer"),
        ("transfer 0", "no node has the id 0"),
        ("snapshot all", "must be an integer"),
        ("help frob", "unknown command: run help"),
        ("get 'k", "never closed"),
    ];
    for (line, expected) in table {
        let message = refused(line);
        assert!(message.contains(expected), "{line}: {message}");
    }
}

#[test]
fn a_prefix_ends_before_the_first_key_that_does_not_start_with_it() {
    let end = |prefix: &[u8]| prefix_end(prefix).map(|end| end.to_vec());
    assert_eq!(end(b"a"), Some(b"b".to_vec()));
    assert_eq!(end(b"a\xff\xff"), Some(b"b".to_vec()));
    assert_eq!(end(b"\xff"), None);
    assert_eq!(end(b""), None);
}

fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 0..40)
}

fn any_name() -> impl Strategy<Value = &'static str> {
    let names = catalog::commands().flat_map(Spec::names);
    prop::sample::select(names.collect::<Vec<_>>())
}

proptest! {
    #[test]
    fn no_line_makes_the_parser_panic(name in any_name(), rest in any_bytes()) {
        let _ = Invocation::parse_line(&[name.as_bytes(), b" ", &rest].concat());
        let _ = Invocation::parse_line(&rest);
    }

    #[test]
    fn any_key_and_value_can_be_put(key in any_bytes(), value in any_bytes()) {
        let expected = Command::Put {
            key: key.clone().into(),
            value: Input::Here(value.clone().into()),
            version: None,
            life: Life::UntilDeleted,
        };
        let line = format!("put {} {}", lexer::word(&key), lexer::word(&value));
        prop_assert_eq!(&parsed(&line), &expected);
        let words = [b"put".to_vec(), b"--".to_vec(), key, value].map(Word::bare);
        prop_assert_eq!(Invocation::parse(&words).unwrap().unwrap().command, expected);
    }
}

#[test]
fn every_redis_command_that_kvcli_lacks_points_to_redis_cli() {
    let lacking = names::served().filter(|name| catalog::find(name.as_bytes()).is_none());
    // A login in redis-cli would not help kvcli.
    let lacking = lacking.filter(|name| *name != "auth");
    let lacking: Vec<_> = lacking.chain(["shutdown", "replicaof"]).collect();
    assert!(lacking.contains(&"hset") && lacking.contains(&"ping"));
    let lines = lacking
        .iter()
        .flat_map(|name| [name.to_uppercase(), format!("{name} k -1 v"), format!("help {name}")]);
    let other_syntax = ["set k v EX 10", "SCAN 0 MATCH a*", "expire k 10 NX"];
    for line in lines.chain(other_syntax.map(String::from)) {
        let message = refused(&line);
        assert!(message.contains("redis-cli"), "{line}: {message}");
        assert!(!message.contains("did you mean"), "{line}: {message}");
    }
    assert!(!refused("put k two words").contains("redis-cli"));
}

#[test]
fn a_word_from_another_tool_gets_the_command_to_use() {
    for (line, advice) in [
        ("ls", "use scan"),
        ("LIST fruit/", "use scan"),
        ("help ls", "use scan"),
        ("leader", "use status"),
        ("leader -o json", "use status"),
        ("endpoint health", "use status"),
        ("kill 1", "use transfer"),
        ("log", "use status"),
        ("auth ann secret", "--user NAME"),
        ("kvcli get k", "omit the word kvcli"),
    ] {
        let message = refused(line);
        assert!(message.contains(advice), "{line}: {message}");
    }

    for (line, same) in [("leader jobs", "holder jobs"), ("leader --help", "help holder")] {
        assert_eq!(
            Invocation::parse_line(line.as_bytes()).unwrap(),
            Invocation::parse_line(same.as_bytes()).unwrap()
        );
    }
}
