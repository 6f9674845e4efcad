//! What a Redis client sends.

use raftkv::redis::{Parser, ProtocolError};

use super::depth::reached;

/// The commands in the bytes are the same however the bytes arrive, and lie within them.
pub fn commands(data: &[u8]) {
    let whole = parse(data, &[data.len()]);
    let middle = data.len() / 2;
    assert_eq!(whole, parse(data, &[middle, data.len()]));
    let single: Vec<usize> = (0..=data.len()).collect();
    assert_eq!(whole, parse(data, &single));
    let mut start = 0;
    for (len, words) in &whole.0 {
        match data[start] {
            _ if words.is_empty() => {}
            b'*' => reached("an array is a command"),
            _ => reached("a line is a command"),
        }
        start += len;
    }
    if let Some(error) = whole.1 {
        assert!(!error.to_string().is_empty());
        reached("nonsense is refused");
    }
}

/// The length of a command in bytes, and its words.
type Parsed = (usize, Vec<Vec<u8>>);

/// The commands, if the bytes have come up to each of these places in turn.
fn parse(data: &[u8], ends: &[usize]) -> (Vec<Parsed>, Option<ProtocolError>) {
    let (mut parser, mut start, mut all) = (Parser::default(), 0, Vec::new());
    for end in ends {
        loop {
            match parser.next(&data[start..*end]) {
                Ok(None) => break,
                Ok(Some(found)) => {
                    assert!(found.len > 0 && start + found.len <= *end);
                    start += found.len;
                    all.push((found.len, found.words().map(<[u8]>::to_vec).collect()));
                }
                Err(error) => return (all, Some(error)),
            }
        }
    }
    (all, None)
}

pub fn seeds() -> Vec<Vec<u8>> {
    [
        "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\n\r\n\r\n*1\r\n$4\r\nPING\r\n",
        "*0\r\n*-1\r\nPING\r\n",
        "SET \"a b\" '\\'' \"\\x00\\n\"\r\n",
        "*1048576\r\n$1\r\na\r\n",
        "*2\r\n$3\r\nGET\r\n$-1\r\n",
        "*1\r\n$33554432\r\n",
        "*x\r\n",
        "GET \"a\r\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
