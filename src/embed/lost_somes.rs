//! Finds a `Some` that arrives as `None`, in a request, a result or a state.
//!
//! MessagePack encodes `Some(None)`, `Some(())` and `None` alike, as nil. A field's own
//! `deserialize_with` may read nil as `Some(None)`, so only the decoded value shows a loss.
//!
//! The check compares nothing else, because a correct type may drop a cache or normalize a value.

use serde::Serialize;

use super::digest::count_nil_somes;

/// The advice that ends each refusal.
pub const ADVICE: &str = "use an enum or a bool in place of Some(None) or Some(())";

/// How many `Some`s of a value are encoded as nil.
pub struct NilSomes(usize);

impl NilSomes {
    /// `None` if `value` has no such `Some`, and so needs no check.
    pub fn of(value: &impl Serialize) -> Option<Self> {
        let count = count_nil_somes(value);
        (count > 0).then_some(Self(count))
    }

    /// Fails unless the `decoded` value still has them all.
    pub fn check(&self, what: &str, decoded: &impl Serialize) -> Result<(), String> {
        if count_nil_somes(decoded) < self.0 {
            return Err(format!("the {what} has a Some that would arrive as None: {ADVICE}"));
        }
        Ok(())
    }
}
