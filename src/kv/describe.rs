//! Short descriptions of requests for the slow log. They truncate keys and omit values, because
//! more people can read logs than the store.

use std::fmt;

use super::command::{CommandOf, OpOf, Query};
use super::redis::request::{self, Envelope, Request};
use super::redis::table;
use super::transaction::{StepOf, TransactionOf};
use crate::users::Principal;

/// How many bytes of a key are shown.
const SHOWN: usize = 40;

/// What a command does: `put "user:17"`.
pub(super) fn command(bytes: &[u8]) -> String {
    if let Some(envelope) = Envelope::open(bytes) {
        return redis(envelope.body);
    }
    match CommandOf::decode(without_header(bytes)) {
        Ok(CommandOf::Execute { op, .. }) => operation(&op),
        Ok(CommandOf::OpenSession) => "the opening of a session".into(),
        Ok(CommandOf::Expire) => "the expiry of keys and leases".into(),
        _ => "a command without a key".into(),
    }
}

/// What a query asks for: `get "user:17"`.
pub(super) fn query(bytes: &[u8]) -> String {
    if let [request::PREFIX, body @ ..] = without_header(bytes) {
        return redis(body);
    }
    match Query::decode(without_header(bytes)) {
        Ok(Query::Get { key }) => with_key("get", &key),
        Ok(Query::Scan(scan)) => with_key("scan from", &scan.start),
        Ok(Query::Transact(transaction)) => steps(&transaction),
        Ok(Query::Leases { .. } | Query::LeaseKeys { .. }) => "a query about leases".into(),
        _ => "a query without a key".into(),
    }
}

/// A Redis request, by its first command and the number of all.
fn redis(body: &[u8]) -> String {
    let jobs = Request::decode(body, &|_| bytes::Bytes::new())
        .map(|it| it.jobs)
        .unwrap_or_default();
    let first = jobs
        .iter()
        .flat_map(|job| job.calls())
        .next()
        .and_then(|call| {
            let spec = table::spec(call.words[0])?;
            Some(
                spec.keys(&call.words)
                    .next()
                    .map_or(spec.name.into(), |key| with_key(spec.name, key)),
            )
        });
    let first = first.unwrap_or_else(|| "a Redis script or transaction".into());
    match jobs.iter().map(|job| job.steps.len()).sum::<usize>() {
        0 | 1 => first,
        count => format!("{first} ({count} commands)"),
    }
}

/// Strips the principal header.
fn without_header(bytes: &[u8]) -> &[u8] {
    Principal::read(bytes).map_or(bytes, |(_, asked)| asked)
}

fn operation(op: &OpOf<&[u8]>) -> String {
    match op {
        OpOf::Get { key } => with_key("get", key),
        OpOf::Put { key, .. } => with_key("put", key),
        OpOf::Append { key, .. } => with_key("append to", key),
        OpOf::Delete { key } => with_key("delete", key),
        OpOf::Cas { key, .. } => with_key("compare and swap", key),
        OpOf::Transact(transaction) => steps(transaction),
        OpOf::ChangeUsers(_) => "a change of the users".into(),
    }
}

/// A transaction, by its first step and the number of all.
fn steps<B: AsRef<[u8]>>(transaction: &TransactionOf<B>) -> String {
    let all = transaction.then.iter().chain(&transaction.otherwise);
    let more = match all.clone().count() {
        0 | 1 => String::new(),
        count => format!(" ({count} steps)"),
    };
    let first = match all.into_iter().next() {
        Some(StepOf::Get { key }) => with_key("get", key.as_ref()),
        Some(StepOf::Range { start, .. }) => with_key("scan from", start.as_ref()),
        Some(StepOf::Put { key, .. }) => with_key("put", key.as_ref()),
        Some(StepOf::Append { key, .. }) => with_key("append to", key.as_ref()),
        Some(StepOf::Add { key, .. }) => with_key("add to", key.as_ref()),
        Some(StepOf::Delete { key }) => with_key("delete", key.as_ref()),
        Some(StepOf::DeleteRange { start, .. }) => with_key("delete from", start.as_ref()),
        Some(StepOf::Expire { key, .. }) => with_key("expire", key.as_ref()),
        Some(StepOf::Overwrite { key, .. }) => with_key("write over", key.as_ref()),
        Some(StepOf::AddDecimal { key, .. }) => with_key("add to", key.as_ref()),
        Some(StepOf::Copy { from, .. }) => with_key("copy", from.as_ref()),
        Some(StepOf::Rename { from, .. }) => with_key("rename", from.as_ref()),
        _ => "a transaction without a key".into(),
    };
    first + &more
}

fn with_key(what: &str, key: &[u8]) -> String {
    struct Key<'a>(&'a [u8]);

    impl fmt::Display for Key<'_> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            let shown = &self.0[..self.0.len().min(SHOWN)];
            write!(f, "\"{}\"", shown.escape_ascii())?;
            if self.0.len() > SHOWN {
                f.write_str("…")
            } else {
                Ok(())
            }
        }
    }

    format!("{what} {}", Key(key))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::kv::{Command, Life, Op, Scan, Step, Transaction};

    #[test]
    fn descriptions_show_the_start_of_the_key_and_never_a_value() {
        let put = |key: &str| Op::Put {
            key: key.to_string().into(),
            value: "secret".into(),
        };
        let transaction = Transaction {
            conditions: Vec::new(),
            then: vec![
                Step::Put {
                    key: "a\n".into(),
                    value: "secret".into(),
                    life: Life::AsBefore,
                },
                Step::Delete { key: "b".into() },
            ],
            otherwise: Vec::new(),
            on_failure: Default::default(),
        };
        let long = format!("put \"{}\"…", "k".repeat(SHOWN));
        let cases = [
            (put("user:17"), "put \"user:17\""),
            (put(&"k".repeat(SHOWN + 1)), &long),
            (Op::Transact(transaction), "put \"a\\n\" (2 steps)"),
        ];
        for (op, told) in cases {
            let execute = Command::Execute {
                session: 1,
                seq: 1,
                lowest_unanswered: 1,
                op,
            };
            assert_eq!(command(&execute.to_bytes()), told);
            assert_eq!(
                command(&Principal::User(1).with_header(&execute.to_bytes())),
                told
            );
        }
        assert_eq!(
            query(&Query::Scan(Scan::all()).to_bytes()),
            "scan from \"\""
        );
        assert_eq!(query(&Bytes::from_static(b"\xff")), "a query without a key");
    }
}
