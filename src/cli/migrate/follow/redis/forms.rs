//! Rewrites the forms of commands that Redis and Valkey send to replicas, and the store refuses.
//!
//! A form without an exact equivalent, such as `XACKDEL`, stays as it is.

use bytes::Bytes;

use super::commands::{Command, is};
use crate::kv::redis::rdb::Payload;
use crate::resp::number::integer;

/// Rewrites a command into a form that the store accepts. `None` for a command that changes nothing
/// that the store holds.
pub fn accepted(words: Command) -> Option<Command> {
    match &words[0].to_ascii_lowercase()[..] {
        b"xadd" | b"xtrim" => without_idle_options(words),
        b"xdelex" => Some(xdel(&words).unwrap_or(words)),
        b"hpexpireat" => Some(with_one_condition(&words).unwrap_or(words)),
        // These concern only the ids by which `XADD IDMP` recognizes duplicates.
        b"xcfgset" | b"xidmprecord" => None,
        _ => Some(words),
    }
}

/// An `XADD` or `XTRIM` without the options that have no effect on a replica. `None` for a
/// duplicate that the source has ignored, and therefore given no id.
fn without_idle_options(mut words: Command) -> Option<Command> {
    let mut place = 2;
    let mut has_producer = false;
    while let Some(word) = words.get(place).map(|word| word.to_ascii_lowercase()) {
        let has_operator = matches!(words.get(place + 1).map(|next| &next[..]), Some(b"=" | b"~"));
        let (kept, dropped) = match &word[..] {
            b"keepref" => (0, 1),
            // The source has replaced an approximate threshold with the one that it has reached.
            b"limit" => (0, 2),
            b"idmpauto" => (0, 2),
            b"idmp" => (0, 3),
            b"nomkstream" | b"acked" | b"delref" => (1, 0),
            b"maxlen" | b"minid" => (2 + usize::from(has_operator), 0),
            b"*" if has_producer => return None,
            _ => break,
        };

        words.drain(place..words.len().min(place + dropped));
        place += kept;
        has_producer |= word.starts_with(b"idmp");
    }
    Some(words)
}

/// Splits arguments into the list behind `keyword count`, and the options on both sides of it.
fn split_list<'a>(words: &'a [Bytes], keyword: &str) -> Option<(&'a [Bytes], Vec<Bytes>)> {
    let start = words.iter().position(|word| is(word, keyword))?;
    let count = usize::try_from(integer(words.get(start + 1)?)?).ok()?;
    let (list, after) = words[start + 2..].split_at_checked(count)?;
    Some((list, [&words[..start], after].concat()))
}

/// `XDELEX`, unless it consults or changes the groups.
fn xdel(words: &[Bytes]) -> Option<Command> {
    let (ids, options) = split_list(words.get(2..)?, "ids")?;
    let head = [Bytes::from("xdel"), words[1].clone()];
    let is_plain = options.iter().all(|option| is(option, "keepref"));
    is_plain.then(|| [&head[..], ids].concat())
}

/// Redis 8 takes the condition of `HPEXPIREAT` behind the fields too, and Valkey takes `XX` beside
/// `GT`, which implies it.
fn with_one_condition(words: &[Bytes]) -> Option<Command> {
    let (fields, mut conditions) = split_list(words.get(3..)?, "fields")?;
    if conditions.iter().any(|condition| is(condition, "gt")) {
        conditions = vec!["gt".into()];
    }
    let count = [Bytes::from("FIELDS"), fields.len().to_string().into()];
    Some([&words[..3], &conditions[..], &count[..], fields].concat())
}

/// `FUNCTION RESTORE` as a load of each library, because the store's dumps have another format.
pub fn restored_libraries(words: &[Bytes]) -> Option<Vec<Command>> {
    let [name, action, payload, policy @ ..] = words else {
        return None;
    };
    let payload = Payload::open(payload).filter(|_| is(action, "restore"))?;

    let flush = policy.iter().filter(|word| is(word, "flush"));
    let mut commands = Vec::from_iter(flush.map(|word| vec![name.clone(), word.clone()]));
    for code in payload.libraries()? {
        commands.push(vec!["loadlibrary".into(), code.into(), "replace".into()]);
    }
    Some(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_is_rewritten_only_to_an_exact_equivalent() {
        for (command, expected) in [
            ("XADD limit MAXLEN = 1 LIMIT 9 1-0 limit 2", "XADD limit MAXLEN = 1 1-0 limit 2"),
            ("XTRIM s LIMIT 5 MINID = 3-0 KEEPREF", "XTRIM s MINID = 3-0"),
            ("XADD s ACKED IDMP p 1 * f v", ""),
            ("XCFGSET s IDMP-DURATION 10", ""),
            ("XDELEX ids IDS 2 1 2 KEEPREF", "xdel ids 1 2"),
            ("XDELEX s ACKED IDS 1 1", "XDELEX s ACKED IDS 1 1"),
            ("XDELEX s IDS 3 1", "XDELEX s IDS 3 1"),
            ("HPEXPIREAT h 7 FIELDS 1 gt XX", "HPEXPIREAT h 7 XX FIELDS 1 gt"),
            ("HPEXPIREAT h 7 XX GT FIELDS 1 a", "HPEXPIREAT h 7 gt FIELDS 1 a"),
        ] {
            let words = command.split(' ').map(Bytes::from).collect();
            let result = accepted(words).unwrap_or_default().join(&b' ');
            assert_eq!(String::from_utf8(result).unwrap(), expected);
        }
    }
}
