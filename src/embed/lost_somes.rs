//! Finds a `Some` that arrives as `None`, in a request, a result or a state.
//!
//! MessagePack encodes `Some(None)`, `Some(())`, `Some` of a JSON null and `None` alike, as nil. A
//! field's own `deserialize_with` may read nil as `Some`, so only the decoded value shows a loss.
//!
//! The check compares nothing else, because a correct type may drop a cache or normalize a value.

use std::collections::BTreeMap;

use serde::Serialize;

use super::digest::count_nil_somes;

/// The advice that ends each refusal.
pub const ADVICE: &str =
    "use an enum or a bool in place of Some(None), Some(()) or Some(Value::Null)";

/// How many `Some`s of a value are encoded as nil, in each field.
pub struct NilSomes(BTreeMap<&'static str, usize>);

impl NilSomes {
    /// `None` if `value` has no such `Some`, and so needs no check.
    pub fn of(value: &impl Serialize) -> Option<Self> {
        let counts = count_nil_somes(value);
        (!counts.is_empty()).then_some(Self(counts))
    }

    /// Fails unless the `decoded` value still has them all.
    pub fn check(&self, what: &str, decoded: &impl Serialize) -> Result<(), String> {
        let kept = count_nil_somes(decoded);
        let lost = self.0.iter().find(|(field, count)| kept.get(*field).unwrap_or(&0) < count);
        let place = match lost {
            None => return Ok(()),
            Some((&"", _)) => String::new(),
            Some((field, _)) => format!(", in {field:?}"),
        };
        Err(format!("the {what} has a Some that would arrive as None{place}: {ADVICE}"))
    }
}
