//! The result of `kvcli import`.

use serde_json::{Value, json};

use crate::cli::error::exit;
use crate::cli::migrate::follow::Followed;
use crate::cli::output::Forms;
use crate::util::plural::counted;

#[derive(Debug, Default)]
pub struct Imported {
    pub keys: u64,
    pub(in crate::cli::migrate) skipped: u64,
    /// Keys that are left out because their deadline has passed.
    pub(in crate::cli::migrate) expired: u64,
    pub(in crate::cli::migrate) is_dry_run: bool,
    /// The existing keys that a dry run would overwrite, if that is known.
    pub(in crate::cli::migrate) overwritten: Option<u64>,
    /// Whether the source has changed during a copy that is no snapshot, or may be out of date.
    pub(in crate::cli::migrate) is_inconsistent: bool,
    pub(in crate::cli::migrate) followed: Option<Followed>,
}

impl Imported {
    fn is_equal(&self) -> bool {
        !self.is_inconsistent && self.followed.as_ref().is_none_or(Followed::is_equal)
    }
}

impl Forms for Imported {
    fn code(&self) -> u8 {
        match self.skipped {
            0 if self.is_equal() => exit::DONE,
            _ => exit::NO,
        }
    }

    fn raw(&self) -> Vec<String> {
        let name = if self.is_dry_run { "valid" } else { "imported" };
        let mut line = format!("{name}={} skipped={}", self.keys, self.skipped);
        if let Some(followed) = &self.followed {
            let changes = followed.changes;
            let differing = followed.differing;
            let is_equal = self.is_equal();
            line += &format!(" changes={changes} differing={differing} equal={is_equal}");
        }
        if self.expired > 0 {
            line += &format!(" expired={}", self.expired);
        }
        vec![line]
    }

    fn json(&self) -> Value {
        let mut fields = json!({
            "keys": self.keys, "skipped": self.skipped, "expired": self.expired,
            "dry_run": self.is_dry_run,
        });
        if self.is_dry_run {
            fields["overwritten"] = json!(self.overwritten);
        }
        if self.is_inconsistent {
            fields["inconsistent"] = json!(true);
        }
        if let Some(followed) = &self.followed {
            fields["follow"] = json!({
                "changes": followed.changes, "catch_up_ms": followed.catch_up.as_millis() as u64,
                "switch_ms": followed.switch.as_millis() as u64, "copies": followed.copies,
                "compared": followed.compared, "differing": followed.differing,
                "equal": self.is_equal(),
            });
        }
        fields
    }

    fn table(&self) -> String {
        let would = if self.is_dry_run { " would be" } else { "" };
        let keys = counted(self.keys, "key", "keys");
        let skipped = self.skipped;
        let mut text = format!("{keys}{would} imported, {skipped} skipped");
        if self.expired > 0 {
            text += &format!(", {} had expired", self.expired);
        }
        if let Some(count @ 1..) = self.overwritten {
            text += &format!(
                "; {} would be overwritten",
                counted(count, "existing key", "existing keys")
            );
        }

        if let Some(followed) = &self.followed {
            let changes = counted(followed.changes, "later change", "later changes");
            let compared = counted(followed.compared, "key", "keys");
            let differing = followed.differing;
            text += &format!("; {changes} applied\n");
            text += &match differing {
                0 if self.is_equal() => format!("both sides are equal: {compared} compared"),
                0 if self.is_inconsistent => "the source may NOT have the latest writes".into(),
                _ => format!("the sides are NOT equal: {differing} of {compared} differ"),
            };
        }
        text
    }
}
