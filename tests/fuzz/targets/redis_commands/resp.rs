//! Answers in the protocol of Redis, read by its rules.

/// The versions of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Two,
    Three,
}

/// Takes one value off the front, and panics if it is none of this version. `None`: of any version.
pub fn take<'a>(bytes: &mut &'a [u8], form: Option<Form>) -> &'a [u8] {
    let whole = *bytes;
    let (kind, text) = line(bytes);
    let count = || {
        let count: i64 = text.parse().unwrap_or_else(|_| panic!("no number: {text}"));
        count
    };
    let (older, newer) = (form != Some(Form::Three), form != Some(Form::Two));
    match kind {
        b'+' | b'-' => {}
        b':' => drop(count()),
        b'_' if newer => assert!(text.is_empty()),
        b'$' | b'*' if older && text == "-1" => {}
        b'$' => skip(bytes, count()),
        b'=' if newer => {
            assert!(bytes.starts_with(b"txt:"));
            skip(bytes, count());
        }
        b'*' => take_many(bytes, count(), form),
        b'~' | b'>' if newer => take_many(bytes, count(), form),
        b'%' if newer => take_many(bytes, 2 * count(), form),
        _ => panic!("no answer in {form:?}: {}", whole.escape_ascii()),
    }
    &whole[..whole.len() - bytes.len()]
}

fn take_many(bytes: &mut &[u8], count: i64, form: Option<Form>) {
    for _ in 0..length(count) {
        take(bytes, form);
    }
}

/// All values.
pub fn all(mut bytes: &[u8], form: Option<Form>) -> Vec<&[u8]> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        values.push(take(&mut bytes, form));
    }
    values
}

/// What an array has in it; `None` if the value is none.
pub fn items(mut value: &[u8]) -> Option<Vec<&[u8]>> {
    if value.is_empty() {
        return None;
    }
    match line(&mut value) {
        (b'*', count) if count != "-1" => Some(all(value, None)),
        _ => None,
    }
}

fn line<'a>(bytes: &mut &'a [u8]) -> (u8, &'a str) {
    let end = bytes.iter().position(|byte| *byte == b'\r');
    let end = end.unwrap_or_else(|| panic!("no end of line: {}", bytes.escape_ascii()));
    let (line, rest) = bytes.split_at(end);
    *bytes = rest.strip_prefix(b"\r\n").expect("a line ends with both");
    assert!(!line.contains(&b'\n'), "two lines: {}", line.escape_ascii());
    let (kind, text) = line.split_first().expect("a line says what it is");
    (*kind, std::str::from_utf8(text).expect("a line is text"))
}

fn length(count: i64) -> usize {
    usize::try_from(count).expect("a length is not below zero")
}

fn skip(bytes: &mut &[u8], count: i64) {
    let rest = &bytes[length(count)..];
    *bytes = rest.strip_prefix(b"\r\n").expect("bytes end with a line");
}
