//! Translates the commands of Redis's replication stream into those for the target database.

use bytes::Bytes;

use super::forms;
use crate::cli::loader::STRING_PART;
use crate::kv::redis::Unit;
use crate::resp::number::integer;

/// Times from this Unix millisecond on are not shifted, which could exceed the TTL limit.
const FAR_MS: i64 = 1 << 45;

/// Stands for a command that has brought its key from a database that is not followed.
pub const ARRIVED: &str = "arrived";

pub type Command = Vec<Bytes>;

pub struct Translator {
    /// The source's database that is followed.
    pub database: i64,
    pub selected: i64,
    /// How far the target's clock is ahead of the source's.
    pub shift_ms: i64,
}

pub(super) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Converts the Unix time in a command, if it has one, to the target's clock.
fn shifted(mut words: Command, shift_ms: i64) -> Command {
    let found = match &words[0].to_ascii_lowercase()[..] {
        b"set" => time_option(&words, 3),
        b"getex" | b"hgetex" | b"hsetex" => time_option(&words, 2),
        b"expireat" | b"hexpireat" => Some((2, 1000)),
        b"pexpireat" | b"hpexpireat" => Some((2, 1)),
        b"restore" if words.iter().skip(4).any(|word| is(word, "absttl")) => Some((2, 1)),
        _ => None,
    };

    if let Some((place, unit_ms)) = found
        && let Some(time) = words.get(place).and_then(|word| integer(word))
        && (1..FAR_MS / unit_ms).contains(&time)
    {
        words[place] = (time + shift_ms / unit_ms).max(1).to_string().into();
    }
    words
}

/// The place and the unit, in milliseconds, of the time behind `EXAT` or `PXAT` among the options
/// from `place` on.
fn time_option(words: &[Bytes], mut place: usize) -> Option<(usize, i64)> {
    while let [option, value, ..] = words.get(place..)? {
        match Unit::of_option(option) {
            Some(Unit::AtSeconds) => return Some((place + 1, 1000)),
            Some(Unit::AtMillis) => return Some((place + 1, 1)),
            Some(Unit::Seconds | Unit::Millis) => break,
            None if is(option, "fields") => {
                let pairs = integer(value).and_then(|count| usize::try_from(count).ok());
                place += 2 + 2 * pairs.unwrap_or(0).min(words.len());
            }
            None if option.len() > 2 && is(&option[..2], "if") => place += 2,
            None => place += 1,
        }
    }
    None
}

/// A `SET`, in several commands if one message could not hold its value.
fn set(mut words: Command) -> Vec<Command> {
    let Some(value) = words.get_mut(2).filter(|value| value.len() > 2 * STRING_PART) else {
        return vec![words];
    };

    let rest = value.split_off(STRING_PART);
    let key = words[1].clone();
    let parts = rest.chunks(STRING_PART).map(|part| rest.slice_ref(part));
    let appends = parts.map(|part| vec!["append".into(), key.clone(), part]);
    [words].into_iter().chain(appends).collect()
}

/// `MSETEX numkeys key value ... options` as one `SET` for each key.
fn msetex(words: &[Bytes]) -> Option<Vec<Command>> {
    let count = usize::try_from(integer(words.get(1)?)?).ok()?;
    let (pairs, options) = words[2..].split_at_checked(count.checked_mul(2)?)?;
    let options = options.iter().filter(|option| !is(option, "nx") && !is(option, "xx"));
    let sets = pairs.chunks(2).flat_map(|pair| {
        let words = pair.iter().chain(options.clone()).cloned();
        set(["set".into()].into_iter().chain(words).collect())
    });
    Some(sets.collect())
}

/// Spreads the items of a command over several, if one message could not hold them. Each item has
/// `width` words, and the first is at `start`.
fn in_parts(words: Command, start: usize, width: usize) -> Vec<Command> {
    let size = |words: &[Bytes]| words.iter().map(|word| word.len() + 4).sum::<usize>();
    if size(&words) <= STRING_PART || words.len() <= start {
        return vec![words];
    }

    let mut parts = Vec::<Command>::new();
    let mut bytes = 0;
    for item in words[start..].chunks(width) {
        bytes += size(item);
        match parts.last_mut() {
            Some(part) if bytes <= STRING_PART => part.extend_from_slice(item),
            _ => {
                parts.push([&words[..start], item].concat());
                bytes = size(item);
            }
        }
    }
    parts
}

impl Translator {
    /// The caller carries out `FLUSHDB`, `SWAPDB`, `FUNCTION FLUSH` and [`ARRIVED`] itself. The
    /// error says why the import cannot continue.
    pub fn translate(&mut self, words: Command) -> Result<Vec<Command>, String> {
        let Some(mut words) = forms::accepted(words) else {
            return Ok(Vec::new());
        };

        let name = words[0].to_ascii_lowercase();
        let number = |place: usize| words.get(place).and_then(|word| integer(word));
        let own = Some(self.database);
        let is_selected = self.selected == self.database;

        match &name[..] {
            b"select" => self.selected = number(1).unwrap_or(-1),
            b"ping" | b"replconf" | b"publish" | b"spublish" | b"script" | b"pfcount" => {}
            b"function" if words.len() > 2 && is(&words[1], "load") => {
                let code = words.pop().unwrap_or_default();
                return Ok(vec![vec!["loadlibrary".into(), code, "replace".into()]]);
            }
            b"function" if words.len() == 3 && is(&words[1], "delete") => {
                return Ok(vec![vec!["deletelibrary".into(), words[2].clone()]]);
            }
            b"function" if let Some(loads) = forms::restored_libraries(&words) => {
                return Ok(loads);
            }
            b"function" => return Ok(vec![words]),
            b"flushall" | b"flushdb" if is_selected || name == b"flushall" => {
                return Ok(vec![vec!["flushdb".into()]]);
            }
            b"swapdb" if number(1) != number(2) && (number(1) == own || number(2) == own) => {
                return Ok(vec![words]);
            }
            b"swapdb" => {}
            b"move" if number(2) == own => return Ok(vec![vec![ARRIVED.into(), words[1].clone()]]),
            b"move" if is_selected && words.len() > 1 => {
                return Ok(vec![vec!["del".into(), words[1].clone()]]);
            }
            b"copy" if words.len() > 2 => {
                let option = (3..words.len()).rfind(|place| is(&words[*place], "db"));
                if option.map_or(Some(self.selected), |place| number(place + 1)) == own {
                    if !is_selected {
                        return Ok(vec![vec![ARRIVED.into(), words[2].clone()]]);
                    }
                    // The source passes on only a copy that it has made.
                    words.truncate(3);
                    words.push("replace".into());
                    return Ok(vec![words]);
                }
            }
            b"eval" | b"evalsha" => {
                return Err("it replicates scripts instead of their effects".into());
            }
            _ if is_selected => {
                let parts = for_target(&name, words).into_iter();
                return Ok(parts.map(|part| shifted(part, self.shift_ms)).collect());
            }
            _ => {}
        }
        Ok(Vec::new())
    }
}

/// The command without conditions that the source has checked, and in parts if it is large.
fn for_target(name: &[u8], mut words: Command) -> Vec<Command> {
    match name {
        b"set" => return set(words),
        b"msetex" => return msetex(&words).unwrap_or_else(|| vec![words]),
        b"mset" | b"msetnx" => {
            let sets = words[1..].chunks(2).map(|pair| [&["set".into()], pair].concat());
            return sets.flat_map(set).collect();
        }
        b"del" | b"unlink" => return in_parts(words, 1, 1),
        b"rpush" | b"lpush" | b"sadd" | b"srem" | b"zrem" | b"hdel" => {
            return in_parts(words, 2, 1);
        }
        b"hset" | b"hmset" => return in_parts(words, 2, 2),
        b"zadd" => {
            let is_option = |word: &&Bytes| {
                ["nx", "xx", "gt", "lt", "ch", "incr"].iter().any(|name| is(word, name))
            };
            let options = words.iter().skip(2).take_while(is_option).count();
            return in_parts(words, 2 + options, 2);
        }
        b"restore-asking" => words[0] = "restore".into(),
        _ => {}
    }

    // The source has checked conditions such as `GT`, against times that it did not have to round.
    if matches!(name, b"expire" | b"expireat" | b"pexpire" | b"pexpireat") {
        words.truncate(3);
    }
    vec![words]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(commands: &str) -> Result<String, String> {
        let mut translator = Translator { database: 2, selected: 2, shift_ms: 3_600_000 };
        let mut all = Vec::new();
        for command in commands.split("; ") {
            let words = command.split(' ').map(|it| it.to_string().into()).collect();
            all.extend(translator.translate(words)?.iter().map(|it| it.join(&b' ')));
        }
        Ok(String::from_utf8(all.join(&b"; "[..])).unwrap())
    }

    #[test]
    fn unix_times_are_shifted_and_values_and_ttls_are_not() {
        for (command, expected) in [
            ("SET px 5 PXAT 7", "SET px 5 PXAT 3600007"),
            ("SET k v IFEQ ex EXAT 7", "SET k v IFEQ ex EXAT 3607"),
            ("SET k v EX 7; PEXPIRE k 7", "SET k v EX 7; PEXPIRE k 7"),
            ("PEXPIREAT k 7 GT", "PEXPIREAT k 3600007"),
            ("HSETEX k FIELDS 1 px 5 PXAT 7", "HSETEX k FIELDS 1 px 5 PXAT 3600007"),
            (
                "RESTORE k 0 x ABSTTL; RESTORE k 7 x; RESTORE-ASKING k 7 x ABSTTL",
                "RESTORE k 0 x ABSTTL; RESTORE k 7 x; restore k 3600007 x ABSTTL",
            ),
            ("PEXPIREAT k 70368744177663", "PEXPIREAT k 70368744177663"),
            ("XADD s MAXLEN = 9 IDMP p 1 1-0 idmp v", "XADD s MAXLEN = 9 1-0 idmp v"),
            ("XADD s KEEPREF IDMPAUTO p * f v", ""),
            ("MSETEX 1 k v NX PXAT 7", "set k v PXAT 3600007"),
        ] {
            assert_eq!(translated(command).unwrap(), expected);
        }
    }

    #[test]
    fn a_large_command_is_split_between_its_items() {
        let long = "v".repeat(STRING_PART - 100);
        let parts = translated(&format!("ZADD z NX 1 {long} 2 b 3 {long}")).unwrap();
        assert_eq!(parts.replace(&long, "L"), "ZADD z NX 1 L 2 b; ZADD z NX 3 L");
    }

    #[test]
    fn only_the_followed_database_is_changed() {
        let commands = "SELECT 1; DEL a; FLUSHDB; SWAPDB 0 1; FLUSHALL; SELECT 2; MOVE b 1; \
                        COPY c d DB 1; COPY c e DB 2";
        let expected = "flushdb; del b; COPY c e replace";
        assert_eq!(translated(commands).unwrap(), expected);
        let inward = "SWAPDB 2 0; SWAPDB 0 2; SELECT 0; MOVE k 2; COPY a b DB 2";
        let expected = "SWAPDB 2 0; SWAPDB 0 2; arrived k; arrived b";
        assert_eq!(translated(inward).unwrap(), expected);
    }

    #[test]
    fn each_time_is_shifted_in_its_own_unit_up_to_the_far_future() {
        let in_seconds = "EXPIREAT k #; HEXPIREAT k # FIELDS 1 f; SET k v EXAT #; GETEX k EXAT #";
        let in_ms = "PEXPIREAT k #; HPEXPIREAT k # FIELDS 1 f; HGETEX k PXAT # FIELDS 1 f";
        for (commands, far, shift) in
            [(in_seconds, FAR_MS / 1000, 3600), (in_ms, FAR_MS, 3_600_000)]
        {
            let at = |time: i64| commands.replace('#', &time.to_string());
            assert_eq!(translated(&at(far - 1)), Ok(at(far - 1 + shift)));
            assert_eq!(translated(&at(far)), Ok(at(far)));
        }
    }

    #[test]
    fn a_long_value_is_set_with_its_options_and_then_appended() {
        let lengths = |len| {
            let words = vec!["set".into(), "k".into(), vec![0; len].into(), "keepttl".into()];
            Vec::from_iter(set(words).iter().map(|it| (it.len(), it[2].len())))
        };
        assert_eq!(lengths(2 * STRING_PART), [(4, 2 * STRING_PART)]);
        assert_eq!(lengths(2 * STRING_PART + 1), [(4, STRING_PART), (3, STRING_PART), (3, 1)]);
    }

    #[test]
    fn each_part_of_a_command_has_its_key_and_whole_items() {
        let long = Bytes::from(vec![0; STRING_PART]);
        for (name, expected) in [("del", &[2; 5][..]), ("rpush", &[3; 4]), ("hset", &[4; 2])] {
            let words = [vec![name.into(), "k".into()], vec![long.clone(); 4]].concat();
            let parts = for_target(name.as_bytes(), words);
            assert_eq!(Vec::from_iter(parts.iter().map(Vec::len)), expected, "{name}");
        }
    }

    #[test]
    fn a_command_ends_the_import_only_if_its_effect_cannot_be_repeated() {
        for commands in ["EVAL x 0", "EVALSHA x 0"] {
            assert!(translated(commands).is_err(), "{commands}");
        }
        let elsewhere = "SWAPDB 2 2; PUBLISH c m; SELECT 1; FLUSHDB; MOVE k 3; COPY a b";
        assert_eq!(translated(elsewhere).unwrap(), "");
        let unconditional = translated("MSETNX a 1 b 2; COPY a b").unwrap();
        assert_eq!(unconditional, "set a 1; set b 2; COPY a b replace");
    }
}
