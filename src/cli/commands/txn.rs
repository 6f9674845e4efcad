//! `kvcli txn`: help and result formatting. The grammar is in `parse/transaction.rs`.

use serde_json::{Value, json};

use super::database::DB;
use crate::cli::error::exit;
use crate::cli::output::{Forms, metadata};
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Operand, Spec};
use crate::cli::parse::{duration, lexer, transaction};
use crate::kv::{Outcome, Step, StepOf, Transacted, Transaction};
use crate::util::plural::counted;
use crate::wire::json::text;

pub const SPEC: Spec = Spec {
    name: "txn",
    usage: "txn [if CONDITION [and ...] then] STEP [and ...] [else STEP [and ...]]",
    summary: "run a transaction",
    details: "Conditions: missing KEY, exists KEY, or value, version, modified or created KEY \
              followed by = != < or > and an operand (quote < and > in your shell). Steps: get \
              KEY, put KEY VALUE [ttl TIME|lease ID], append KEY VALUE, incr KEY [BY], decr KEY \
              [BY], delete KEY, expire KEY TIME, persist KEY, scan PREFIX, clear PREFIX. If a step \
              fails, nothing changes. Prints ok, or (differs) with exit code 1 if a condition is \
              false, then one result per step. scan and clear cover up to 10,000 keys; if more \
              remain, they print (more), and the exit code is 4. No word is reserved, and commas \
              do not separate steps. A line ending in if, then, and, else or txn continues on the \
              next. Options go directly after txn.",
    examples: &[
        "txn put a 1 and put b 2",
        "txn if version k = 3 and missing x then put k v else get k",
    ],
    options: &[DB],
    operands: &[Operand::Expression],
    required: 1,
    repeats: true,
    build: |arguments| transaction::read(&arguments.operands()).map(Command::Transact),
    ..Spec::BASE
};

/// The answer to a transaction, with the steps that were taken.
#[derive(Debug)]
pub struct TxnReply {
    steps: Vec<Step>,
    transacted: Transacted,
}

impl TxnReply {
    /// Puts the answer together with the steps of its transaction.
    pub fn new(transaction: Transaction, transacted: Transacted) -> Self {
        let steps = if transacted.held { transaction.then } else { transaction.otherwise };
        Self { steps, transacted }
    }

    /// What to do if a step has covered only a part of its range.
    pub fn unfinished(&self) -> Option<&'static str> {
        self.transacted.outcomes.iter().find_map(|outcome| match outcome {
            Outcome::Records { next: Some(_), .. } => Some(
                "the txn was executed, but a scan step read only a part of its keys: use the \
                 command scan PREFIX",
            ),
            Outcome::DeletedRange { more: true, .. } => Some(
                "the txn was executed, but a clear step left keys: delete them with delete \
                 --prefix PREFIX",
            ),
            _ => None,
        })
    }
}

impl Forms for TxnReply {
    fn code(&self) -> u8 {
        match self.unfinished() {
            // Exit code 1 would mean that a condition is false.
            Some(_) => exit::UNKNOWN,
            None if self.transacted.held => exit::DONE,
            None => exit::NO,
        }
    }

    fn raw(&self) -> Vec<String> {
        let first = if self.transacted.held { "ok" } else { "(differs)" };
        let answers = self.transacted.outcomes.iter().map(raw);
        std::iter::once(first.into()).chain(answers).collect()
    }

    fn json(&self) -> Value {
        let answers = self.transacted.outcomes.iter().map(json);
        json!({
            "held": self.transacted.held,
            "revision": self.transacted.revision,
            "answers": answers.collect::<Vec<_>>(),
        })
    }

    fn table(&self) -> String {
        let first = if self.transacted.held { "ok" } else { "a condition does not hold" };
        let mut lines = vec![first.to_string()];
        let answers = self.steps.iter().zip(&self.transacted.outcomes);
        lines.extend(answers.map(|(step, outcome)| format!("{}: {}", name(step), table(outcome))));
        lines.join("\n")
    }
}

/// A step's label in table output.
fn name(step: &Step) -> String {
    let (what, key) = match step {
        StepOf::Get { key } => ("get", key),
        StepOf::Put { key, .. } => ("put", key),
        StepOf::Append { key, .. } => ("append", key),
        StepOf::Add { key, .. } => ("incr", key),
        StepOf::Delete { key } => ("delete", key),
        StepOf::Expire { key, .. } => ("expire", key),
        StepOf::Overwrite { key, .. } => ("overwrite", key),
        StepOf::AddDecimal { key, .. } => ("add to", key),
        StepOf::Copy { from, .. } => ("copy", from),
        StepOf::Rename { from, .. } => ("rename", from),
        StepOf::Range { start, .. } => ("scan", start),
        StepOf::DeleteRange { start, .. } => ("clear", start),
        StepOf::Grant { .. } | StepOf::Renew { .. } | StepOf::Revoke { .. } => {
            return "lease".into();
        }
    };
    format!("{what} {}", lexer::word(key))
}

fn raw(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Found(None) => "(missing)".into(),
        Outcome::Found(Some(found)) => lexer::word(&found.value).into(),
        Outcome::Records { records, next } => {
            let pair = |(key, found): &(bytes::Bytes, crate::kv::Versioned)| {
                format!("{} {}", lexer::word(key), lexer::word(&found.value))
            };
            let mut words = Vec::from_iter(records.iter().map(pair));
            words.extend(next.as_ref().map(|_| "(more)".into()));
            if words.is_empty() { "(empty)".into() } else { words.join(" ") }
        }
        Outcome::Put(number) | Outcome::Length(number) | Outcome::Revoked(number) => {
            number.to_string()
        }
        Outcome::Granted(id) => id.to_string(),
        Outcome::Sum(sum) => sum.to_string(),
        Outcome::Deleted(is_so) | Outcome::Expiry(is_so) | Outcome::Copied(is_so) => {
            u8::from(*is_so).to_string()
        }
        Outcome::Decimal(number) => lexer::word(number).into(),
        Outcome::DeletedRange { deleted, more: true } => format!("{deleted} (more)"),
        Outcome::DeletedRange { deleted, more: false } => deleted.to_string(),
        Outcome::Renewed(ms) => duration::shown(std::time::Duration::from_millis(*ms)),
        Outcome::Failed(failure) => format!("(failed) {failure}"),
    }
}

fn table(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Put(version) => format!("version {version}"),
        Outcome::Length(length) => counted(length, "byte", "bytes"),
        Outcome::Deleted(is_there) | Outcome::Expiry(is_there) | Outcome::Copied(is_there) => {
            if *is_there { "ok" } else { "(missing)" }.into()
        }
        Outcome::DeletedRange { more: true, .. } => format!("{} keys removed", raw(outcome)),
        Outcome::DeletedRange { deleted, .. } => {
            format!("{} removed", counted(deleted, "key", "keys"))
        }
        other => raw(other),
    }
}

fn json(outcome: &Outcome) -> Value {
    match outcome {
        Outcome::Found(found) => metadata::json(found.as_ref()),
        Outcome::Records { records, next } => {
            let item = |(key, found): &(bytes::Bytes, crate::kv::Versioned)| {
                let mut item = metadata::json(Some(found));
                item["key"] = text(key);
                item
            };
            let items: Vec<_> = records.iter().map(item).collect();
            json!({"items": items, "next": next.as_deref().map_or(Value::Null, text)})
        }
        Outcome::Put(version) => json!({"version": version}),
        Outcome::Length(length) => json!({"length": length}),
        Outcome::Sum(number) => json!({"number": number}),
        Outcome::Deleted(was_there) => json!({"deleted": u8::from(*was_there)}),
        Outcome::DeletedRange { deleted, more } => json!({"deleted": deleted, "more": more}),
        Outcome::Expiry(exists) | Outcome::Copied(exists) => json!({"exists": exists}),
        Outcome::Decimal(number) => json!({"number": text(number)}),
        Outcome::Granted(id) => json!({"lease": id}),
        Outcome::Renewed(ttl_ms) => json!({"ttl_ms": ttl_ms}),
        Outcome::Revoked(keys) => json!({"keys": keys}),
        Outcome::Failed(failure) => json!({"failed": failure.to_string()}),
    }
}
