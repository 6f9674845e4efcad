//! The output of `kvcli du`, its interruption, and an older leader.

use super::*;
use crate::client::{Answered, CallError, Stop};
use crate::kv::key_sizes::{SIZES_QUERY, SizesQuery};
use crate::raft::Index;
use crate::wire::client::Ask;
use crate::wire::codec;

#[test]
fn du_lists_groups_and_keys_by_size_and_sums_up_the_rest() {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[("a/1", "x"), ("a/2", "xx"), ("b:1", "x"), ("plain", &"x".repeat(50))]);
    let expected = "\
total bytes=308 keys=4 partial=false used_bytes=308 keys_without_ttl=4
database bytes=308 keys=4 db=0
ungrouped bytes=151 keys=1 db=0
prefix bytes=105 keys=2 db=0 a/
rest bytes=52 keys=1 groups=1
key bytes=151 length=50 db=0 type=string plain
key bytes=53 length=2 db=0 type=string a/2
";
    assert_eq!(String::from_utf8(single(&cluster, "du --limit 2").0).unwrap(), expected);
    for line in ["du --limit 1", "du --limit 100"] {
        assert_eq!(code(&single(&cluster, line).1), 0, "{line}");
    }
    for line in ["du --limit 0", "du --limit 101", "du a b"] {
        assert_eq!(pipe(&cluster, line.as_bytes(), Format::Raw, false).2, exit::USAGE, "{line}");
    }
    let note = single(&cluster, "du a/*").1.unwrap().note.unwrap();
    assert!(note.contains("taken literally"), "{note}");
}

#[test]
fn du_shows_any_name_as_text() {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put_bytes(b"\x1b[2J\nkey bytes=1\xff/\xe2\x80\xae", b"v");
    cluster.put_bytes(&[b'\x07'; 60_000], b"v");
    for format in ["raw", "table"] {
        let out = String::from_utf8(single(&cluster, &format!("du -o {format}")).0).unwrap();
        assert!(out.chars().all(|c| c == '\n' || lexer::is_plain(c)), "{out}");
        assert!(out.contains("(...)") && out.len() < 10_000, "{out}");
        assert!(!out.contains("\nkey bytes=1\\"), "{out}");
    }
}

/// Passes each query to a store, through a function that may change it.
struct Relay<F>(Arc<StoreCluster>, F);

impl<F: Fn(&Bytes) -> Bytes + Send + Sync> Transport for Relay<F> {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        index: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        let Ask::Query(query) = ask else { panic!("du sends only queries") };
        self.0.call(server, &Ask::Query(self.1(query)), index, timeout, stop)
    }
}

/// Runs `du` on more keys than fit on a page. Returns its failure.
fn failure_with(
    interrupt: Arc<Interrupt>,
    relay: impl Fn(&Bytes) -> Bytes + Send + Sync + 'static,
) -> Failure {
    let cluster = Arc::<StoreCluster>::default();
    (0..300).for_each(|n| cluster.put_bytes(format!("{n:01000}").as_bytes(), b"v"));
    let clerk = Clerk::over(Arc::new(Relay(cluster, relay)), ["one:1"], Options::default());
    let mut out = Vec::new();
    let mut printer = Printer::new(&mut out, Style::Single { terminal: false }, Format::Raw);
    let mut session = Session::new(clerk.unwrap(), interrupt, Format::Raw, false);
    let failure = session.invoke(&request("du"), &mut printer).unwrap_err();
    assert_eq!(out, b"", "an incomplete report would mislead");
    failure
}

#[test]
fn ctrl_c_ends_du_between_two_pages() {
    let interrupt = Arc::new(Interrupt::that_stays());
    let failure = failure_with(interrupt.clone(), move |query| {
        assert!(!interrupt.is_set(), "another page is read");
        interrupt.press();
        query.clone()
    });
    assert_eq!(failure.code(), exit::INTERRUPTED);
}

#[test]
fn du_shows_the_share_of_keys_without_a_ttl_if_the_leader_counts_them() {
    for (is_counted, expected) in [(true, "75%"), (false, "-")] {
        let cluster = Arc::<StoreCluster>::default();
        cluster.put(&[("a/1", "x"), ("a/2", "x"), ("a/3", "x")]);
        assert_eq!(code(&single(&cluster, "put a/4 x --ttl 1h").1), 0);
        // Release 0.11.0 calls a query malformed if any byte follows it.
        let relay = Relay(cluster, move |query: &Bytes| {
            let is_plain = codec::decode::<SizesQuery>(&query[SIZES_QUERY.len()..]).is_ok();
            if is_counted || is_plain { query.clone() } else { SIZES_QUERY.into() }
        });
        let clerk = Clerk::over(Arc::new(relay), ["one:1"], Options::default()).unwrap();
        let mut sizes = crate::client::SizeReport::new(None, Bytes::new(), 20);
        while !clerk.measure(&mut sizes).unwrap() {}

        let table = crate::cli::output::Forms::table(&sizes);
        let row = table.lines().find(|line| line.contains("a/")).unwrap();
        let cells = row.split_whitespace().filter(|cell| cell.is_ascii() && *cell != "|");
        assert_eq!(Vec::from_iter(cells)[3..], ["4", expected, "0", "a/"], "{table}");
        assert_eq!(sizes.json()["keys_without_ttl"].as_u64(), is_counted.then_some(3));
    }
}
