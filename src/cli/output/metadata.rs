//! Formats results with key metadata: version, revisions and TTL.

use std::time::Duration;

use serde_json::{Value, json};

use super::Forms;
use super::format::shown;
use crate::cli::parse::{duration, lexer};
use crate::client::PutOutcome;
use crate::kv::{Expiry, Versioned};
use crate::wire::json::text;

/// The answer to `get --meta`; `None` if the key is missing.
#[derive(Debug)]
pub struct KeyMetadata(pub Option<Versioned>);

/// The answer to `put --if-version`.
#[derive(Debug)]
pub struct Conditional(pub PutOutcome);

/// The answer to `ttl`; `None` if the key is missing.
#[derive(Debug)]
pub struct RemainingTtl(pub Option<Expiry>);

/// The answer to `expire` and `persist`: whether the key is there.
#[derive(Debug)]
pub struct Exists(pub bool);

impl Forms for KeyMetadata {
    fn is_no(&self) -> bool {
        self.0.is_none()
    }

    fn raw(&self) -> Vec<String> {
        let Some(found) = &self.0 else {
            return vec!["(missing)".into()];
        };
        vec![format!(
            "{} version={} created={} modified={} expires={}",
            lexer::word(&found.value),
            found.version,
            found.created,
            found.modified,
            expiry(found.expiry)
        )]
    }

    fn json(&self) -> Value {
        json(self.0.as_ref())
    }

    fn table(&self) -> String {
        let Some(found) = &self.0 else {
            return "(missing)".into();
        };
        let value = shown(Some(&found.value));
        let stays = message(found.expiry);
        format!(
            "{value}\nversion {}, created at revision {}, modified at revision {}, {stays}",
            found.version, found.created, found.modified
        )
    }
}

impl Forms for Conditional {
    fn is_no(&self) -> bool {
        matches!(self.0, PutOutcome::OtherVersion(_))
    }

    fn raw(&self) -> Vec<String> {
        vec![match &self.0 {
            PutOutcome::Put(version) => version.to_string(),
            PutOutcome::OtherVersion(present) => {
                format!("(differs) {}", present.as_ref().map_or(0, |found| found.version))
            }
        }]
    }

    fn json(&self) -> Value {
        let mut answer = match &self.0 {
            PutOutcome::Put(version) => json!({"version": version}),
            PutOutcome::OtherVersion(present) => json(present.as_ref()),
        };
        answer["ok"] = json!(!self.is_no());
        answer
    }

    fn table(&self) -> String {
        match &self.0 {
            PutOutcome::Put(version) => format!("ok, version {version}"),
            PutOutcome::OtherVersion(None) => "not set: the key is missing".into(),
            PutOutcome::OtherVersion(Some(present)) => format!(
                "not set: the version is {}, and the value {}",
                present.version,
                shown(Some(&present.value))
            ),
        }
    }
}

impl Forms for RemainingTtl {
    fn is_no(&self) -> bool {
        self.0.is_none()
    }

    fn raw(&self) -> Vec<String> {
        vec![self.0.map_or("(missing)".into(), expiry)]
    }

    fn json(&self) -> Value {
        let mut answer = self.0.map_or(json!({}), expiry_json);
        answer["exists"] = json!(self.0.is_some());
        answer
    }

    fn table(&self) -> String {
        self.0.map_or("(missing)".into(), message)
    }
}

impl Forms for Exists {
    fn is_no(&self) -> bool {
        !self.0
    }

    fn raw(&self) -> Vec<String> {
        vec![if self.0 { "ok" } else { "(missing)" }.into()]
    }

    fn json(&self) -> Value {
        json!({"exists": self.0})
    }

    fn table(&self) -> String {
        self.raw().concat()
    }
}

/// A key's value and metadata as JSON.
pub fn json(found: Option<&Versioned>) -> Value {
    let Some(found) = found else {
        return json!({"value": null, "version": 0});
    };
    let mut answer = expiry_json(found.expiry);
    answer["value"] = text(&found.value);
    answer["version"] = json!(found.version);
    answer["created"] = json!(found.created);
    answer["modified"] = json!(found.modified);
    answer
}

fn expiry_json(expiry: Expiry) -> Value {
    match expiry {
        Expiry::Never => json!({"ttl_ms": null, "lease": null}),
        Expiry::In(ms) => json!({"ttl_ms": ms, "lease": null}),
        Expiry::Lease(id) => json!({"ttl_ms": null, "lease": id}),
    }
}

fn expiry(expiry: Expiry) -> String {
    match expiry {
        Expiry::Never => "never".into(),
        Expiry::In(ms) => duration::shown(Duration::from_millis(ms)),
        Expiry::Lease(id) => format!("lease:{id}"),
    }
}

fn message(expiry: Expiry) -> String {
    match expiry {
        Expiry::Never => "never expires".into(),
        Expiry::In(ms) => format!("expires in {}", duration::shown(Duration::from_millis(ms))),
        Expiry::Lease(id) => format!("expires with lease {id}"),
    }
}
