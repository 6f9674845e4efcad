//! `ACL`: shows the cluster's users in Redis's terms. `kvcli user` changes them.

use bytes::Bytes;
use ring::rand::{SecureRandom, SystemRandom};

use super::catalog::{self, CATEGORIES, Entry};
use super::key_specs;
use super::limits::check_names;
use crate::kv::redis::table::READ;
use crate::redis::client::info::DEFAULT_USER;
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::pubsub::access;
use crate::resp::glob::Pattern;
use crate::resp::number::{integer, integer_arg};
use crate::resp::{Value, shown, wrong_arity};
use crate::users::channels::Subscriber;
use crate::users::name::name_as_field;
use crate::users::{DATABASES, DatabaseGrant, Grant, Principal, Range, Right, User, Users};

/// `ACL subcommand ...`
pub fn acl(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let users = client.server.context.api.users();
    let subcommand = args[1].to_ascii_uppercase();
    let value = match (&subcommand[..], &args[2..]) {
        (b"WHOAMI", []) => Value::text(client.info.user_name(&users)),
        (b"CAT", []) => Value::Array(CATEGORIES.map(Value::text).into()),
        (b"CAT", [category]) => commands_in(category),
        (b"GENPASS", bits @ ([] | [_])) => password(bits.first()),
        (b"SETUSER" | b"DELUSER" | b"LOAD" | b"SAVE", _) => Value::error(format!(
            "ERR ACL {} is not supported: users are stored in the cluster, and have permissions \
             by key prefix. Change them with kvcli user",
            subcommand.escape_ascii()
        )),
        (b"USERS" | b"LIST" | b"GETUSER" | b"DRYRUN" | b"LOG", _)
            if let Err(error) = client.check_admin() =>
        {
            error
        }
        (b"USERS", []) => {
            Value::Array(accounts(&users).map(|account| Value::text(account.name())).collect())
        }
        (b"LIST", []) => Value::Array(accounts(&users).map(|account| account.line()).collect()),
        (b"GETUSER", [name]) => {
            account(&users, name).map_or(Value::Null, |account| account.described())
        }
        (b"DRYRUN", [name, call @ ..]) if !call.is_empty() => {
            dry_run(&users, name, client.info.database(), call)
        }
        (b"LOG", []) => client.server.records.denials.newest(10),
        (b"LOG", [arg]) if arg.eq_ignore_ascii_case(b"RESET") => {
            client.server.records.denials.clear();
            Value::OK
        }
        (b"LOG", [count]) => match integer_arg(count) {
            Ok(count) => client.server.records.denials.newest(count.max(0) as usize),
            Err(error) => error,
        },
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}

/// `ACL CAT category`
fn commands_in(category: &[u8]) -> Value {
    let is_named = |known: &&str| category.eq_ignore_ascii_case(known.as_bytes());
    if !CATEGORIES.iter().any(is_named) {
        let category = shown(category).escape_ascii();
        return Value::error(format!("ERR Unknown category '{category}'"));
    }

    let entries = catalog::entries().filter(|entry| entry.is_in(category));
    Value::Array(entries.map(|entry| Value::text(entry.name())).collect())
}

/// `ACL GENPASS [bits]`
fn password(bits: Option<&Bytes>) -> Value {
    let Some(bits @ 1..=4096) = bits.map_or(Some(256), |bits| integer(bits)) else {
        return Value::error("ERR ACL GENPASS argument must be a number of bits from 1 to 4096");
    };

    let mut random = vec![0; (bits as usize).div_ceil(4)];
    if SystemRandom::new().fill(&mut random).is_err() {
        return Value::error("ERR the system provides no random numbers");
    }

    let digit = |byte: &u8| b"0123456789abcdef"[usize::from(byte & 15)];
    Value::Bulk(random.iter().map(digit).collect())
}

/// A user, or with `None` the anonymous `default` of a cluster without users.
#[derive(Clone, Copy)]
struct Account<'a> {
    user: Option<&'a User>,
    database_grants: &'a [DatabaseGrant],
}

fn accounts(users: &Users) -> impl Iterator<Item = Account<'_>> {
    let anonymous = users.is_empty().then_some(None);
    users.iter().map(Some).chain(anonymous).map(|user| Account {
        user,
        database_grants: user.map_or(&[], |user| users.database_grants(user.id)),
    })
}

fn account<'a>(users: &'a Users, name: &[u8]) -> Option<Account<'a>> {
    accounts(users).find(|account| account.name().as_bytes() == name)
}

impl<'a> Account<'a> {
    fn name(self) -> &'a str {
        self.user.map_or(DEFAULT_USER, |user| &user.name)
    }

    fn flags(self) -> &'static str {
        if self.user.is_some() { "on" } else { "on nopass" }
    }

    /// The user, unless it has full access.
    fn restricted(self) -> Option<&'a User> {
        self.user.filter(|user| !user.is_admin())
    }

    fn commands(self) -> &'static str {
        self.restricted().map_or("+@all", |_| "+@all -@admin")
    }

    /// A pattern for each grant, prefixed with `read` or `write` according to its permission.
    fn patterns(self, read: &str, write: &str) -> String {
        let Some(user) = self.restricted() else {
            return format!("{write}*");
        };

        let on_keys = user.grants.iter().filter(|grant| !grant.is_backup());
        let patterns = on_keys.map(|grant| pattern(grant, read, write));
        patterns.collect::<Vec<_>>().join(" ")
    }

    /// A line of `ACL LIST`.
    fn line(self) -> Value {
        let keys = self.patterns("%R~", "~");
        let channels = self.patterns("&", "&");
        let name = name_as_field(self.name());
        let mut parts =
            vec!["user", name.as_str(), self.flags(), &keys, &channels, self.commands()];

        let commands = self.commands();
        let selector = |DatabaseGrant { database, grant }: &DatabaseGrant| {
            let keys = pattern(grant, "%R~", "~");
            let channels = pattern(grant, "&", "&");
            format!("({keys} {channels} db={database} {commands})")
        };
        let selectors: Vec<_> = self.database_grants.iter().map(selector).collect();
        parts.extend(selectors.iter().map(String::as_str));

        parts.retain(|part| !part.is_empty());
        Value::text(parts.join(" "))
    }

    /// `ACL GETUSER`. Password hashes are never shown.
    fn described(self) -> Value {
        let selector = |DatabaseGrant { database, grant }: &DatabaseGrant| {
            Value::map([
                ("commands", Value::text(self.commands())),
                ("keys", Value::text(pattern(grant, "%R~", "~"))),
                ("channels", Value::text(pattern(grant, "&", "&"))),
                ("databases", Value::text(format!("db={database}"))),
            ])
        };

        Value::map([
            ("flags", Value::Set(self.flags().split(' ').map(Value::text).collect())),
            ("passwords", Value::Array(Vec::new())),
            ("commands", Value::text(self.commands())),
            ("keys", Value::text(self.patterns("%R~", "~"))),
            ("channels", Value::text(self.patterns("&", "&"))),
            ("selectors", Value::Array(self.database_grants.iter().map(selector).collect())),
        ])
    }
}

/// A grant as a glob pattern, prefixed with `read` or `write` according to its permission.
fn pattern(grant: &Grant, read: &str, write: &str) -> String {
    let mut pattern = String::from(if grant.right == Right::Read { read } else { write });
    for byte in &grant.prefix {
        match byte {
            b'*' | b'?' | b'[' | b']' | b'\\' => pattern.extend(['\\', char::from(*byte)]),
            b'!'..=b'~' => pattern.push(char::from(*byte)),
            _ => pattern += &format!("\\x{byte:02x}"),
        }
    }
    pattern + "*"
}

/// `ACL DRYRUN username command...`
fn dry_run(users: &Users, name: &[u8], database: u8, call: &[Bytes]) -> Value {
    let Some(Account { user, .. }) = account(users, name) else {
        return Value::error(format!("ERR User '{}' not found", shown(name).escape_ascii()));
    };
    let Some(entry) = catalog::called(call) else {
        let command = shown(&call[0]).escape_ascii();
        return Value::error(format!("ERR Command '{command}' not found"));
    };
    if !entry.accepts(call.len()) {
        return wrong_arity(entry.name());
    }
    if let Err(error) = check_names(call.len(), "arguments") {
        return error;
    }

    let principal = user.map_or(Principal::Anonymous, |user| Principal::User(user.id));
    match check(users, principal, database, entry, call) {
        Ok(()) => Value::OK,
        Err(why) => Value::text(why),
    }
}

/// Checks the permissions that follow from a call's arguments. A script's accesses, and the keys
/// that `SORT` derives from patterns, are known only when the command runs.
fn check(
    users: &Users,
    principal: Principal,
    database: u8,
    entry: Entry,
    call: &[Bytes],
) -> Result<(), String> {
    let is_shared = entry.name().starts_with("function|");
    let place = (!is_shared).then_some(database);
    let allow = |right, range: Range<'_>| users.allow_in(place, principal, right, range);
    let write_in = |number, range| users.allow_in(Some(number), principal, Right::Write, range);
    let number = |word: &Bytes| integer(word).and_then(|number| u8::try_from(number).ok());
    let allow_channels = |right, names: &[Bytes]| {
        names.iter().try_for_each(|channel| {
            users.allow_channel(database, principal, right, channel).map(drop)
        })
    };
    let allow_pattern = |pattern: &[u8]| {
        let pattern = Pattern::new(pattern).or(Err("the pattern is too complex"))?;
        let (start, end) = pattern.range();
        allow(Right::Read, Range::new(&start, end.as_deref()))
    };

    match entry.name() {
        _ if entry.is_admin() => users.allow_all(principal),
        "dbsize" => users.allow_database(principal, database),
        "flushdb" => write_in(database, Range::ALL),
        "flushall" => (0..DATABASES).try_for_each(|number| write_in(number, Range::ALL)),
        "swapdb" => call[1..]
            .iter()
            .try_for_each(|word| write_in(number(word).unwrap_or(database), Range::ALL)),
        "move" => [database, number(&call[2]).unwrap_or(database)]
            .into_iter()
            .try_for_each(|number| write_in(number, Range::one(&call[1]))),
        "copy" => {
            let option = call[3..].windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"DB"));
            let target = option.and_then(|pair| number(&pair[1]));
            allow(Right::Read, Range::one(&call[1]))?;
            write_in(target.unwrap_or(database), Range::one(&call[2]))
        }
        "function|list" if call.iter().any(|word| word.eq_ignore_ascii_case(b"WITHCODE")) => {
            allow(Right::Read, Range::ALL)
        }
        "function|dump" | "randomkey" => allow(Right::Read, Range::ALL),
        "keys" => allow_pattern(&call[1]),
        "scan" => {
            let (options, _) = call[2..].as_chunks::<2>();
            let found = options.iter().rfind(|[name, _]| name.eq_ignore_ascii_case(b"MATCH"));
            allow_pattern(found.map_or(&b"*"[..], |[_, pattern]| pattern))
        }
        "publish" | "spublish" => allow_channels(Right::Write, &call[1..2]),
        "subscribe" | "psubscribe" | "ssubscribe" => {
            access::allow_command(users, Subscriber { principal, databases: 1 << database }, call)
        }
        "pubsub|numsub" | "pubsub|shardnumsub" => allow_channels(Right::Read, &call[2..]),
        "once" => match call.get(3..).and_then(catalog::called) {
            Some(inner) if inner.name() != "once" && inner.accepts(call.len() - 3) => {
                check(users, principal, database, inner, &call[3..])
            }
            _ => Ok(()),
        },
        _ if !entry.has_keys() || entry.spec.group == "scripting" => Ok(()),
        _ => {
            for (key, flags) in key_specs::keys(entry.spec, call) {
                let is_read = flags.starts_with("RO") || entry.spec.is(READ);
                allow(if is_read { Right::Read } else { Right::Write }, Range::one(key))?;
            }
            Ok(())
        }
    }
}
