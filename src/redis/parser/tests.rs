use proptest::prelude::*;

use super::*;

/// All commands in the bytes, which arrive in pieces of this length, and what ends them.
fn parsed(bytes: &[u8], piece: usize) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
    let mut parser = Parser::default();
    let (mut commands, mut start) = (Vec::new(), 0);
    let ends = (0..bytes.len()).step_by(piece.max(1)).skip(1);
    for end in ends.chain([bytes.len()]) {
        loop {
            match parser.next(&bytes[start..end]) {
                Ok(None) => break,
                Ok(Some(found)) => {
                    commands.push(found.words().map(<[u8]>::to_vec).collect());
                    start += found.len;
                }
                Err(error) => return (commands, Some(error)),
            }
        }
    }
    (commands, None)
}

fn words(bytes: &[u8]) -> Vec<Vec<Vec<u8>>> {
    let (commands, error) = parsed(bytes, usize::MAX);
    assert_eq!(error, None);
    commands
}

fn error(bytes: &[u8]) -> String {
    let (_, error) = parsed(bytes, usize::MAX);
    error.expect("this is no command").to_string()
}

#[test]
fn arrays_and_inline_commands_can_be_mixed() {
    let bytes = b"*2\r\n$3\r\nGET\r\n$2\r\n\r\n\r\nPING \"a b\" 'c'\r\n*0\r\n*-1\r\n\r\n";
    let expected: [&[&[u8]]; 5] = [&[b"GET", b"\r\n"], &[b"PING", b"a b", b"c"], &[], &[], &[]];
    assert_eq!(words(bytes), expected);
}

#[test]
fn quotes_and_escapes_match_redis() {
    let line = br#"a "\x00\n\"" 'it\'s \n' b"c""#;
    let line = [&line[..], b"\n"].concat();
    let expected: [&[u8]; 4] = [b"a", b"\0\n\"", b"it's \\n", b"bc"];
    assert_eq!(words(&line), [expected]);
    for line in [&b"\"a\n"[..], b"'a\n", b"\"a\"b\n", b"\"\\\n"] {
        assert_eq!(error(line), "unbalanced quotes in request");
    }
}

#[test]
fn protocol_errors_match_the_redis_messages() {
    let long = |first: &[u8]| [first, &[b'1'; 70_000]].concat();
    for (bytes, message) in [
        (b"*x\r\n".to_vec(), "invalid multibulk length"),
        (b"*+1\r\n".to_vec(), "invalid multibulk length"),
        (b"*3145729\r\n".to_vec(), "invalid multibulk length"),
        (b"*99999999999999999999\r\n".to_vec(), "invalid multibulk length"),
        (long(b"*"), "too big mbulk count string"),
        (b"*1\r\n:1\r\n".to_vec(), "expected '$', got ':'"),
        (b"*1\r\n*1\r\n".to_vec(), "expected '$', got '*'"),
        (b"*1\r\n$-1\r\n".to_vec(), "invalid bulk length"),
        (
            b"*1\r\n$33554433\r\n".to_vec(),
            "invalid bulk length: a command has at most 268435456 bytes, and an argument 33554432",
        ),
        (long(b"*1\r\n$"), "too big bulk count string"),
        (long(b"a"), "too big inline request"),
    ] {
        assert_eq!(error(&bytes), message, "{:?}", &bytes[..4]);
    }
}

#[test]
fn a_length_is_read_with_any_number_of_digits_but_without_leading_zeros() {
    for len in [0, 9, 10, 99, 100, 999, 1000] {
        let word = "v".repeat(len);
        let bytes = format!("*1\r\n${len}\r\n{word}\r\n");
        for piece in [1, usize::MAX] {
            let expected = vec![vec![word.clone().into_bytes()]];
            assert_eq!(parsed(bytes.as_bytes(), piece), (expected, None), "{len}");
        }
    }
    for len in ["", "00", "01", "010", "0100", "/", ":", "1:", "10:"] {
        assert_eq!(error(format!("*1\r\n${len}\r\n").as_bytes()), "invalid bulk length", "{len}");
    }
}

#[test]
fn a_count_an_argument_and_a_line_may_reach_their_limits() {
    for header in ["*3145728\r\n", "*1\r\n$33554432\r\n"] {
        assert_eq!(parsed(header.as_bytes(), usize::MAX), (Vec::new(), None), "{header}");
    }
    let line = |len: usize| [&vec![b'a'; len - 1][..], b"\n"].concat();
    assert_eq!(words(&line(MAX_LINE)).len(), 1);
    assert_eq!(error(&line(MAX_LINE + 1)), "too big inline request");
}

#[test]
fn an_announced_length_takes_no_memory_before_the_data_arrives() {
    let mut parser = Parser::default();
    assert!(matches!(parser.next(b"*1048576\r\n$30000000\r\nabc"), Ok(None)));
    assert!(parser.places.capacity() <= 16);
}

#[test]
fn the_total_number_of_arguments_across_arrays_is_bounded() {
    let (head, count) = (format!("${MAX_ARGUMENT}\r\n"), MAX_COMMAND / MAX_ARGUMENT);
    let (mut bytes, mut at) = (vec![0; MAX_COMMAND], 4);
    bytes[..at].copy_from_slice(format!("*{count}\r\n").as_bytes());
    for _ in 0..count {
        bytes[at..at + head.len()].copy_from_slice(head.as_bytes());
        at += head.len() + MAX_ARGUMENT + 2;
    }
    assert_eq!(Parser::default().next(&bytes).err(), Some(ProtocolError::TooLong));
}

#[test]
fn numbers_are_read_as_redis_reads_them() {
    for (text, number) in [
        ("0", Some(0)),
        ("-1", Some(-1)),
        ("9223372036854775807", Some(i64::MAX)),
        ("-9223372036854775808", Some(i64::MIN)),
        ("9223372036854775808", None),
        ("-0", None),
        ("01", None),
        ("+1", None),
        (" 1", None),
        ("1 ", None),
        ("", None),
        ("-", None),
    ] {
        assert_eq!(integer(text.as_bytes()), number, "{text:?}");
    }
}

#[test]
fn an_incomplete_command_does_not_keep_the_memory_of_a_longer_one() {
    let mut parser = Parser::default();
    let line = [&b"a ".repeat(30_000)[..], b"\n"].concat();
    assert!(parser.next(&line).unwrap().is_some());
    assert!(parser.next(b"*2\r\n$1\r\na\r\n").unwrap().is_none());
    parser.shrink();
    assert!(parser.places.capacity() <= IDLE_WORDS);
    let found = parser.next(b"*2\r\n$1\r\na\r\n$1\r\nb\r\n").unwrap().unwrap();
    assert!(found.words().eq([b"a", b"b"]));
}

proptest! {
    #[test]
    fn an_array_has_the_same_encoding_in_place(
        lengths in prop::collection::vec(prop_oneof![0..3usize, 125..130usize], 1..140),
    ) {
        let word = |(place, len): (usize, &usize)| (place..place + len).map(|n| n as u8).collect();
        let words: Vec<Vec<u8>> = lengths.iter().enumerate().map(word).collect();
        let mut array = format!("*{}\r\n", words.len()).into_bytes();
        for word in &words {
            array.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
        let mut expected = Vec::new();
        crate::resp::binary::put_words(&mut expected, words.iter().map(Vec::as_slice));

        let mut parser = Parser::default();
        prop_assert!(parser.next(&array).unwrap().is_some());
        prop_assert_eq!(parser.encode_in_place(array), expected);
    }

    #[test]
    fn parsing_is_independent_of_how_the_input_is_split(
        commands in prop::collection::vec(
            prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 0..5), 0..5),
        piece in 1usize..50,
        tail in prop::collection::vec(any::<u8>(), 0..10),
    ) {
        let mut bytes = Vec::new();
        for words in &commands {
            bytes.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
            for word in words {
                bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
                bytes.extend_from_slice(word);
                bytes.extend_from_slice(b"\r\n");
            }
        }
        bytes.extend_from_slice(&tail);
        let whole = parsed(&bytes, usize::MAX);
        prop_assert_eq!(&whole.0[..commands.len()], &commands[..]);
        prop_assert_eq!(parsed(&bytes, piece), whole);
    }
}
