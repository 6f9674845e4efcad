//! The administrators' commands about clients: `CLIENT LIST`, `KILL`, `UNBLOCK`, `PAUSE` and
//! `UNPAUSE`, which act on the whole cluster, and `MONITOR`.

use bytes::Bytes;

use super::limits::check_names;
use crate::net::Replies;
use crate::redis::client::info::DEFAULT_USER;
use crate::redis::client::listing::{Filter, Kind};
use crate::redis::client::operation::{MAX_LIST, Operation, Outcome};
use crate::redis::client::pause::Scope;
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::resp::number::{integer, integer_arg, timeout_arg};
use crate::resp::{SYNTAX, Value, shown};

/// `CLIENT subcommand ...`, for a subcommand in uppercase that needs an administrator.
pub fn administer(client: &mut ClientState, subcommand: &[u8], args: &[Bytes]) -> Plan {
    if let Err(error) = client.check_admin() {
        return error.into();
    }

    let plan = match (subcommand, args) {
        (b"LIST", options) => list(client, options),
        (b"KILL", [_, ..]) => kill(client, args),
        (b"UNBLOCK", [id, how @ ..]) if how.len() < 2 => unblock(client, id, how.first()),
        (b"PAUSE", [ms, scope @ ..]) if scope.len() < 2 => {
            pause(ms, scope.first()).and_then(|pause| change_pause(client, pause))
        }
        (b"UNPAUSE", []) => change_pause(client, Operation::Unpause),
        _ => Ok(Plan::UnknownSubcommand),
    };
    plan.unwrap_or_else(Plan::Reply)
}

/// Runs an operation at all nodes.
fn everywhere(
    client: &ClientState,
    operation: Operation,
    to_reply: impl FnOnce(Outcome) -> Value + Send + 'static,
) -> Plan {
    let server = client.server.clone();
    Plan::handoff(move |responder| {
        server.coordinator.run(&server, operation, |outcome| {
            responder.send(&[to_reply(outcome)], &mut Replies::new());
        });
    })
}

/// Runs an operation at all nodes, also inside `EXEC`. A transaction cannot wait for other nodes,
/// so its reply covers only this node, and the other nodes run the operation afterwards.
fn everywhere_or_soon(
    client: &ClientState,
    operation: Operation,
    to_reply: impl FnOnce(Outcome) -> Value + Send + 'static,
) -> Result<Plan, Value> {
    if !client.is_in_exec() {
        return Ok(everywhere(client, operation, to_reply));
    }

    let server = &client.server;
    if server.coordinator.is_busy() {
        return Err(Value::error("TRYAGAIN too many CLIENT commands wait for other nodes"));
    }
    client.publish();
    let reply = to_reply(operation.run(server));
    server.coordinator.run(server, operation, drop);
    Ok(reply.into())
}

/// `CLIENT LIST [TYPE type | ID id...]`
fn list(client: &ClientState, options: &[Bytes]) -> Result<Plan, Value> {
    let filters = match options {
        [] => Vec::new(),
        [arg, name] if arg.eq_ignore_ascii_case(b"TYPE") => vec![Filter::Kind(kind(name)?)],
        [arg, ids @ ..] if arg.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
            let ids = ids.iter().map(|id| integer(id).map(|id| id as u64));
            let ids = ids.collect::<Option<_>>();
            vec![Filter::Ids(ids.ok_or(Value::error("ERR Invalid client ID"))?)]
        }
        _ => return Err(Value::error(SYNTAX)),
    };

    let to_reply = |outcome: Outcome| {
        if outcome.is_too_long {
            return Value::error(format!(
                "ERR the list of one node's clients exceeds {MAX_LIST} bytes: use TYPE or ID"
            ));
        }
        Value::Text(outcome.lines)
    };
    let operation = Operation::List(filters);
    // A transaction cannot wait for other nodes.
    if client.is_in_exec() {
        client.publish();
        return Ok(to_reply(operation.run(&client.server)).into());
    }
    Ok(everywhere(client, operation, to_reply))
}

/// `CLIENT KILL address` or `CLIENT KILL filter value ...`
fn kill(client: &mut ClientState, args: &[Bytes]) -> Result<Plan, Value> {
    let is_by_address = args.len() == 1;
    let mut filters = Vec::new();
    let mut spares_itself = !is_by_address;
    if let [address] = args {
        filters.push(Filter::Address(text(address)));
    } else {
        let (pairs, rest) = args.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(Value::error(SYNTAX));
        }
        check_names(pairs.len(), "filters")?;
        for [name, value] in pairs {
            match &name.to_ascii_uppercase()[..] {
                b"SKIPME" if value.eq_ignore_ascii_case(b"yes") => spares_itself = true,
                b"SKIPME" if value.eq_ignore_ascii_case(b"no") => spares_itself = false,
                name => filters.push(filter(client, name, value)?),
            }
        }
    }

    // Closing its own connection at once would lose the reply.
    let kills_itself = !spares_itself && filters.iter().all(|filter| filter.matches(&client.info));
    filters.push(Filter::Except(client.info.id));

    let to_reply = move |outcome: Outcome| match outcome.count + u64::from(kills_itself) {
        0 if is_by_address => outcome.unless_incomplete(Value::error("ERR No such client")),
        _ if is_by_address => Value::OK,
        count => outcome.unless_incomplete(Value::Int(count as i64)),
    };
    let plan = everywhere_or_soon(client, Operation::Kill(filters), to_reply)?;
    client.is_closing |= kills_itself;
    Ok(plan)
}

/// Reads one condition of `CLIENT KILL`, whose name is in uppercase.
fn filter(client: &ClientState, name: &[u8], value: &Bytes) -> Result<Filter, Value> {
    let error = match (name, integer(value)) {
        (b"ID", Some(id @ 1..)) => return Ok(Filter::Ids([id as u64].into())),
        (b"ID", _) => "ERR client-id should be greater than 0",
        (b"MAXAGE", Some(age @ 1..)) => return Ok(Filter::Age(age as u64)),
        (b"MAXAGE", Some(_)) => "ERR maxage should be greater than 0",
        (b"MAXAGE", None) => "ERR maxage is not an integer or out of range",
        (b"ADDR", _) => return Ok(Filter::Address(text(value))),
        (b"LADDR", _) => return Ok(Filter::LocalAddress(text(value))),
        (b"TYPE", _) => return kind(value).map(Filter::Kind),
        (b"USER", _) => return user(client, value),
        _ => SYNTAX,
    };
    Err(Value::error(error))
}

/// An argument as text. It is truncated, but to far more than the length of an address.
fn text(arg: &Bytes) -> String {
    String::from_utf8_lossy(shown(arg)).into_owned()
}

fn kind(name: &Bytes) -> Result<Kind, Value> {
    match &shown(name).to_ascii_lowercase()[..] {
        b"normal" => Ok(Kind::Normal),
        b"pubsub" => Ok(Kind::PubSub),
        b"master" | b"replica" | b"slave" => Ok(Kind::Server),
        _ => {
            let name = shown(name).escape_ascii();
            Err(Value::error(format!("ERR Unknown client type '{name}'")))
        }
    }
}

fn user(client: &ClientState, name: &Bytes) -> Result<Filter, Value> {
    let users = client.server.context.api.users();
    let known = users.iter().map(|user| (&user.name[..], user.id));
    let known = known.chain([(DEFAULT_USER, 0)]);
    let ids = known.filter(|(known, _)| known.as_bytes() == &name[..]);
    let ids: Vec<_> = ids.map(|(_, id)| id).collect();

    if ids.is_empty() {
        let name = shown(name).escape_ascii();
        return Err(Value::error(format!("ERR No such user '{name}'")));
    }
    Ok(Filter::Users(ids))
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`
fn unblock(client: &ClientState, id: &Bytes, how: Option<&Bytes>) -> Result<Plan, Value> {
    let is_error = match how.map(|how| how.to_ascii_uppercase()).as_deref() {
        None | Some(b"TIMEOUT") => false,
        Some(b"ERROR") => true,
        Some(_) => {
            return Err(Value::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
    };

    let id = integer_arg(id)? as u64;
    let operation = Operation::Unblock { id, is_error };
    Ok(everywhere(client, operation, |outcome| {
        outcome.unless_incomplete(Value::Int(outcome.count as i64))
    }))
}

/// Reads `CLIENT PAUSE milliseconds [WRITE | ALL]`.
fn pause(ms: &Bytes, scope: Option<&Bytes>) -> Result<Operation, Value> {
    let scope = match scope.map(|scope| scope.to_ascii_uppercase()).as_deref() {
        None | Some(b"ALL") => Scope::All,
        Some(b"WRITE") => Scope::Writes,
        Some(_) => return Err(Value::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };

    Ok(Operation::Pause { ms: timeout_arg(ms)?, scope })
}

fn change_pause(client: &ClientState, operation: Operation) -> Result<Plan, Value> {
    everywhere_or_soon(client, operation, |outcome| outcome.unless_incomplete(Value::OK))
}

/// `MONITOR`
pub fn monitor(client: &mut ClientState, _: &[Bytes]) -> Plan {
    if let Err(error) = client.check_admin() {
        return error.into();
    }
    if std::mem::replace(&mut client.is_monitor, true) {
        return Value::OK.into();
    }

    let server = client.server.clone();
    let info = client.info.clone();
    Plan::handoff(move |responder| {
        server.monitors.add(info, || responder.send(&[Value::OK], &mut Replies::new()));
        server.coordinator.wake();
    })
}

#[cfg(test)]
mod tests {
    use crate::kv::Limits;
    use crate::redis::router::tests::ask;
    use crate::testkit::RedisNode;

    /// The replies are those of Redis 8.8.
    #[test]
    fn kill_and_pause_accept_each_argument_up_to_its_limits() {
        let mut node = RedisNode::new(Limits::default()).unwrap();
        let admin = node.connect().unwrap();
        for (arguments, expected) in [
            ("KILL ID -1", "-ERR client-id should be greater than 0"),
            ("KILL ID 0", "-ERR client-id should be greater than 0"),
            ("KILL ID 1", ":0"),
            ("KILL ID 1 ID", "-ERR syntax error"),
            ("KILL MAXAGE -1", "-ERR maxage should be greater than 0"),
            ("KILL MAXAGE 0", "-ERR maxage should be greater than 0"),
            ("KILL MAXAGE 1", ":0"),
            ("KILL MAXAGE x", "-ERR maxage is not an integer or out of range"),
            ("KILL 127.0.0.1:2", "-ERR No such client"),
            ("KILL ADDR 127.0.0.1:2", ":0"),
            ("PAUSE -1", "-ERR timeout is negative"),
            ("PAUSE 0", "+OK"),
            ("PAUSE 9223372036854775808", "-ERR timeout is not an integer or out of range"),
            ("PAUSE 0 write", "+OK"),
            ("PAUSE 0 all", "+OK"),
            ("PAUSE 0 read", "-ERR CLIENT PAUSE mode must be WRITE or ALL"),
        ] {
            let reply = ask(&mut node, admin, &format!("CLIENT {arguments}"));
            assert_eq!(reply, expected, "{arguments}");
        }
        let too_many = ask(&mut node, admin, "CLIENT PAUSE 0 ALL ALL");
        assert!(too_many.contains("wrong number of arguments"), "{too_many}");
    }

    #[test]
    fn kill_counts_its_own_client_only_without_skipme_and_if_every_filter_matches() {
        for (filters, count, kills_other) in [
            ("TYPE normal", 1, true),
            ("SKIPME YES", 1, true),
            ("SKIPME NO", 2, true),
            ("SKIPME no ID OWN", 1, false),
            ("SKIPME yes ID OWN", 0, false),
            ("SKIPME no TYPE normal ID OTHER", 1, true),
            ("SKIPME no TYPE pubsub ID OWN", 0, false),
        ] {
            for (form, start) in [("#", ""), ("MULTI;#;EXEC", "+OK +QUEUED *1 ")] {
                let mut node = RedisNode::new(Limits::default()).unwrap();
                let [admin, other] = [(); 2].map(|()| node.connect().unwrap());
                let mut line = form.replace('#', &format!("CLIENT KILL {filters}"));
                for (name, client) in [("OWN", admin), ("OTHER", other)] {
                    line = line.replace(name, &ask(&mut node, client, "CLIENT ID")[1..]);
                }

                assert_eq!(ask(&mut node, admin, &line), format!("{start}:{count}"), "{line}");
                node.receive(other).unwrap();
                assert_eq!(node.is_connected(other), !kills_other, "{line}");
            }
        }
    }
}
