//! Connection commands: `HELLO`, `AUTH`, `PING`, `SELECT`, `RESET` and others.

use bytes::Bytes;

use super::pubsub;
use crate::net::Denial;
use crate::redis::client::info::DEFAULT;
use crate::redis::client::state::Talk;
use crate::redis::errors::{SYNTAX, wrong_arity};
use crate::redis::exec::plan::Plan;
use crate::redis::resp::parser::integer_arg;
use crate::redis::resp::value::{Value, Version};
use crate::wire::handshake::Login;

/// The Redis version that the front end imitates and reports.
pub const REDIS_VERSION: &str = "7.4.0";

/// `PING [message]`
pub fn ping(talk: &mut Talk, words: &[Bytes]) -> Plan {
    match &words[1..] {
        [] | [_] if talk.only_listens() => {
            let message = words.get(1).cloned().unwrap_or_default();
            Value::Array(vec![Value::text("pong"), Value::Bulk(message)]).into()
        }
        [] => Value::Simple("PONG".into()).into(),
        [message] => Value::Bulk(message.clone()).into(),
        _ => wrong_arity("ping").into(),
    }
}

/// `ECHO message`
pub fn echo(_: &mut Talk, words: &[Bytes]) -> Plan {
    Value::Bulk(words[1].clone()).into()
}

/// `QUIT`
pub fn quit(_: &mut Talk, _: &[Bytes]) -> Plan {
    Plan::Farewell(Value::OK)
}

/// `RESET`
pub fn reset(talk: &mut Talk, _: &[Bytes]) -> Plan {
    let done = Value::Simple("RESET".into());
    let has_subscribed = talk.has_subscribed;
    talk.reset();
    if has_subscribed {
        pubsub::forget(talk, done)
    } else {
        done.into()
    }
}

/// `SELECT index`
pub fn select(talk: &mut Talk, words: &[Bytes]) -> Plan {
    match integer_arg(&words[1]) {
        Ok(0) => {
            talk.has_no_database = false;
            Value::OK.into()
        }
        Ok(_) => Value::error("ERR DB index is out of range").into(),
        Err(error) => error.into(),
    }
}

/// `AUTH [user] password`
pub fn auth(talk: &mut Talk, words: &[Bytes]) -> Plan {
    let default = Bytes::from_static(DEFAULT.as_bytes());
    let (user, password) = match &words[1..] {
        [user, password] => (user, password),
        [_] if !talk.door.home.turns_strangers_away() => {
            return Value::error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            )
            .into();
        }
        [password] => (&default, password),
        _ => return Value::error(SYNTAX).into(),
    };
    match authenticate(talk, user, password) {
        Ok(()) => Value::OK.into(),
        Err(plan) => plan,
    }
}

/// The first call returns a login plan. The command is then dispatched again and finds the result.
fn authenticate(talk: &Talk, user: &Bytes, password: &Bytes) -> Result<(), Plan> {
    if !talk.door.home.turns_strangers_away() && &user[..] == DEFAULT.as_bytes() {
        return Ok(());
    }
    let proved = talk.proof.lock().take();
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    match proved {
        Some(Ok(who)) => {
            talk.profile.is(who);
            Ok(())
        }
        Some(Err(Denial::Wrong(_))) => Err(Value::error(wrong).into()),
        Some(Err(Denial::NotNow(why))) => Err(Value::error(format!("TRYAGAIN {why}")).into()),
        // An empty password would be taken for a verified client certificate.
        None if password.is_empty() => Err(Value::error(wrong).into()),
        None => Err(Plan::LogIn(Login {
            user: String::from_utf8_lossy(user).into_owned(),
            password: String::from_utf8_lossy(password).into_owned(),
        })),
    }
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`
pub fn hello(talk: &mut Talk, words: &[Bytes]) -> Plan {
    let mut version = talk.version;
    let mut name = None;
    if let Some(wanted) = words.get(1) {
        version = match &wanted[..] {
            b"2" => Version::Two,
            b"3" => Version::Three,
            other if integer_arg(other).is_err() => {
                let error = "ERR Protocol version is not an integer or out of range";
                return Value::error(error).into();
            }
            _ => return Value::error("NOPROTO unsupported protocol version").into(),
        };
        let (mut rest, mut has_proved) = (&words[2..], false);
        while let Some((option, after)) = rest.split_first() {
            rest = match (&option.to_ascii_uppercase()[..], after) {
                (b"AUTH", [user, password, after @ ..]) if !has_proved => {
                    has_proved = true;
                    if let Err(plan) = authenticate(talk, user, password) {
                        return plan;
                    }
                    after
                }
                (b"SETNAME", [wanted, after @ ..]) => {
                    if let Some(error) = super::client::refused_name(wanted) {
                        return error.into();
                    }
                    name = Some(wanted.clone());
                    after
                }
                _ => {
                    let option = option.escape_ascii();
                    let error = format!("ERR Syntax error in HELLO option '{option}'");
                    return Value::error(error).into();
                }
            };
        }
    }
    if talk.is_stranger() {
        return Value::error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time",
        )
        .into();
    }
    greet(talk, version, name).into()
}

/// Applies `HELLO` and builds its reply.
fn greet(talk: &mut Talk, version: Version, name: Option<Bytes>) -> Value {
    talk.version = version;
    let mut said = talk.profile.said.lock();
    said.version = version;
    if let Some(name) = name {
        said.name = name;
    }
    let role = if (talk.door.home.leader_elsewhere)().is_some() {
        "replica"
    } else {
        "master"
    };
    let version = if version == Version::Three { 3 } else { 2 };
    Value::map([
        ("server", Value::text("redis")),
        ("version", Value::text(REDIS_VERSION)),
        ("proto", Value::Int(version)),
        ("id", Value::Int(talk.profile.id as i64)),
        ("mode", Value::text("standalone")),
        ("role", Value::text(role)),
        ("modules", Value::Array(Vec::new())),
    ])
}

/// `READONLY`
pub fn read_here(talk: &mut Talk, _: &[Bytes]) -> Plan {
    talk.reads_here = true;
    Value::OK.into()
}

/// `READWRITE`
pub fn read_at_leader(talk: &mut Talk, _: &[Bytes]) -> Plan {
    talk.reads_here = false;
    Value::OK.into()
}
