//! What a person types, or pipes in.

use raftkv::cli;
use raftkv::node::parse_members;

use super::depth::reached;

/// Lines of `kvcli` become words, a command, completions and hints, or an error that says
/// something; and what it writes for bytes of any kind reads back as those bytes.
pub fn lines(data: &[u8]) {
    let word = cli::word(data);
    let read = cli::split(word.as_bytes()).expect("what was written can be read");
    assert!(read.len() == 1 && read[0].bytes == data, "{word}");
    let line = cli::line(data);
    assert!(!line.contains('\n'), "a line is one line: {line}");
    assert_eq!(cli::unline(line.as_bytes()).as_deref(), Ok(data));

    for line in data.split(|byte| *byte == b'\n') {
        match cli::is_command(line) {
            Ok(false) => {}
            Ok(true) => {
                assert!(cli::split(line).is_ok());
                reached("a line is a command");
            }
            Err(error) => {
                assert!(!error.is_empty());
                reached("a line is refused");
            }
        }
        if let Some((_, unfinished)) = cli::unfinished(line) {
            assert!(unfinished.start <= line.len());
        }
    }
    let _ = cli::unline(data);
    if let Ok(text) = std::str::from_utf8(data) {
        let (start, _) = cli::complete(text, |prefix| vec![prefix.to_vec().into()]);
        assert!(text.is_char_boundary(start), "the shell cuts the line at {start}");
        let _ = cli::hint(text);
        if parse_members(text).is_ok() {
            reached("a list of members is read");
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    [
        "put key value",
        "get 'a key' -o json",
        "append \"k\\x00\\xff\" '{\"a\": 1}'",
        "cas key --missing new",
        "cas key old new",
        "scan --prefix user: --limit 10 --keys",
        "# a comment\nstatus\ndelete key",
        "transfer 2",
        "put key value --ttl 1m30s\nput key value --lease 812 --if-version 0",
        "txn if version a = 3 and missing b then put a 1 and incr n 2 else get b",
        "watch --prefix a/ --from 5 --limit 2",
        "lease grant 30s\nlease keep 812 --once\nexpire key 5m",
        "lock backup --ttl 10s -- make all",
        "help put",
        "sca",
        "scan --o",
        "get \"open",
        "é ü \u{202e}",
        "1=10.0.0.1:7000, 2=[::1]:7000",
    ]
    .map(|line| line.as_bytes().to_vec())
    .to_vec()
}
