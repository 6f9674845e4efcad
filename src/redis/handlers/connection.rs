//! Connection commands: `HELLO`, `AUTH`, `PING`, `SELECT`, `RESET` and others.

use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;

use super::pubsub;
use crate::audit::{REDIS, Record};
use crate::kv::redis::database;
use crate::net::LoginError;
use crate::redis::client::info::DEFAULT_USER;
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::resp::number::integer_arg;
use crate::resp::shown;
use crate::resp::{SYNTAX, wrong_arity};
use crate::resp::{Value, Version};
use crate::wire::handshake::Login;

/// The Redis version that the front end imitates and reports.
pub const REDIS_VERSION: &str = "7.4.0";

/// `PING [message]`
pub fn ping(client: &mut ClientState, args: &[Bytes]) -> Plan {
    match &args[1..] {
        [] | [_] if client.in_subscribed_mode() => {
            let message = args.get(1).cloned().unwrap_or_default();
            Value::Array(vec![Value::text("pong"), Value::Bulk(message)]).into()
        }
        [] => Value::Simple("PONG".into()).into(),
        [message] => Value::Bulk(message.clone()).into(),
        _ => wrong_arity("ping").into(),
    }
}

/// `ECHO message`
pub fn echo(_: &mut ClientState, args: &[Bytes]) -> Plan {
    Value::Bulk(args[1].clone()).into()
}

/// `QUIT`
pub fn quit(_: &mut ClientState, _: &[Bytes]) -> Plan {
    Plan::Close(Value::OK)
}

/// `RESET`
pub fn reset(client: &mut ClientState, _: &[Bytes]) -> Plan {
    let done = Value::Simple("RESET".into());
    let has_subscribed = client.has_subscribed;
    client.reset();
    if has_subscribed { pubsub::forget(client, done) } else { done.into() }
}

/// `SELECT index`
pub fn select(client: &mut ClientState, args: &[Bytes]) -> Plan {
    match database(&args[1]) {
        Ok(number) => {
            client.has_no_database = false;
            client.info.select(number);
            Value::OK.into()
        }
        Err(error) => error.into(),
    }
}

/// `AUTH [user] password`
pub fn auth(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let default = Bytes::from_static(DEFAULT_USER.as_bytes());
    let (user, password) = match &args[1..] {
        [user, password] => (user, password),
        [_] if !client.server.context.refuses_anonymous() => {
            return Value::error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            )
            .into();
        }
        [password] => (&default, password),
        _ => return Value::error(SYNTAX).into(),
    };

    match authenticate(client, user, password) {
        Continue(()) => Value::OK.into(),
        Break(plan) => plan,
    }
}

/// The first call returns a login plan. The command is then dispatched again and finds the result.
fn authenticate(client: &ClientState, user: &Bytes, password: &Bytes) -> ControlFlow<Plan> {
    if !client.server.context.refuses_anonymous() && &user[..] == DEFAULT_USER.as_bytes() {
        return Continue(());
    }

    let result = client.auth_result.lock().take();
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    match result {
        Some(Ok(who)) => {
            if let Err(error) = client.info.set_user(who) {
                return Break(Plan::Close(error));
            }
            super::pubsub::logged_in(client);
            Continue(())
        }
        Some(Err(LoginError::Wrong(_))) => Break(Value::error(wrong).into()),
        Some(Err(LoginError::NotNow(why))) => {
            Break(client.outage_errors(b"auth").not_executed("TRYAGAIN", &why).into())
        }
        // An empty password would be taken for a verified client certificate.
        None if password.is_empty() => {
            record_empty_password(client, user);
            Break(Value::error(wrong).into())
        }
        None => Break(Plan::LogIn(Login {
            user: String::from_utf8_lossy(user).into_owned(),
            password: String::from_utf8_lossy(password).into_owned(),
        })),
    }
}

fn record_empty_password(client: &ClientState, name: &[u8]) {
    let users = client.server.context.api.users();
    let reason = "the password is empty";
    let record = match users.iter().find(|user| user.name.as_bytes() == name) {
        Some(user) => Record::failed_login(&user.name, reason),
        // An unknown name may be the client's password, so it is not recorded.
        None => Record::failed_login_as("", true, reason),
    };
    let record = record.client(client.info.conn.address(), REDIS);
    record.with("method", "password").write();
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`
pub fn hello(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let mut version = client.version;
    let mut name = None;
    if let Some(wanted) = args.get(1) {
        version = match &wanted[..] {
            b"2" => Version::Two,
            b"3" => Version::Three,
            other if integer_arg(other).is_err() => {
                let error = "ERR Protocol version is not an integer or out of range";
                return Value::error(error).into();
            }
            _ => return Value::error("NOPROTO unsupported protocol version").into(),
        };

        let mut rest = &args[2..];
        let mut has_auth = false;
        while let Some((option, after)) = rest.split_first() {
            rest = match (&option.to_ascii_uppercase()[..], after) {
                (b"AUTH", [user, password, after @ ..]) if !has_auth => {
                    has_auth = true;
                    if let Break(plan) = authenticate(client, user, password) {
                        return plan;
                    }
                    after
                }
                (b"SETNAME", [wanted, after @ ..]) => {
                    if let Some(error) = super::client::refused_name(wanted) {
                        return error.into();
                    }
                    name = Some(wanted);
                    after
                }
                _ => {
                    let option = shown(option).escape_ascii();
                    let error = format!("ERR Syntax error in HELLO option '{option}'");
                    return Value::error(error).into();
                }
            };
        }
    }

    // Sentinel clients choose their protocol before a lookup.
    if client.needs_auth() && !(client.server.has_open_sentinel && args.len() <= 2) {
        return Value::error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time",
        )
        .into();
    }

    greet(client, version, name).into()
}

/// Applies `HELLO` and builds its reply.
fn greet(client: &mut ClientState, version: Version, name: Option<&Bytes>) -> Value {
    client.version = version;
    let mut attrs = client.info.attrs.lock();
    attrs.version = version;
    if let Some(name) = name {
        attrs.name = Bytes::copy_from_slice(name);
    }

    let server = &client.server;
    let role = if server.has_actual_role && server.context.api.leader_elsewhere().is_some() {
        "replica"
    } else {
        "master"
    };
    let version = if version == Version::Three { 3 } else { 2 };
    Value::map([
        ("server", Value::text("redis")),
        ("version", Value::text(REDIS_VERSION)),
        ("proto", Value::Int(version)),
        ("id", Value::Int(client.info.id as i64)),
        ("mode", Value::text("standalone")),
        ("role", Value::text(role)),
        ("modules", Value::Array(Vec::new())),
    ])
}

/// `READONLY`
pub fn read_here(client: &mut ClientState, _: &[Bytes]) -> Plan {
    client.is_readonly = true;
    Value::OK.into()
}

/// `READWRITE`
pub fn read_at_leader(client: &mut ClientState, _: &[Bytes]) -> Plan {
    client.is_readonly = false;
    Value::OK.into()
}
