//! Steps that derive a value from stored ones: sums, overwrites and copies.

use bytes::Bytes;

use super::Store;
use super::allowance::Allowance;
use super::steps::check_len;
use crate::kv::api::transaction::Failure;
use crate::kv::data::decimal;
use crate::kv::data::stamp::Until;
use crate::kv::data::value::Value;
use crate::kv::history::Now;
use crate::kv::policy::limits::Limits;
use crate::machine::At;

impl Store {
    /// Adds to a whole number.
    pub(super) fn add(
        &mut self,
        at: At,
        key: &[u8],
        amount: i64,
        limits: &Limits,
    ) -> Result<i64, Failure> {
        let present = match self.map.get(key) {
            Some(value) => number(value).ok_or(Failure::NotANumber)?,
            None => 0,
        };
        let sum = present.checked_add(amount).ok_or(Failure::Overflow)?;
        self.put_number(at, key, &sum.to_string().into(), limits)?;
        Ok(sum)
    }

    /// Adds to a decimal number.
    pub(super) fn add_decimal(
        &mut self,
        at: At,
        key: &[u8],
        amount: &[u8],
        allowance: &mut Allowance,
        limits: &Limits,
    ) -> Result<Bytes, Failure> {
        let present = match self.map.get(key) {
            // Avoid flattening a value that is too long to be a number.
            Some(value) if value.len() > decimal::LONGEST => return Err(Failure::NotADecimal),
            Some(value) => value.to_bytes(),
            None => Bytes::from_static(b"0"),
        };

        // The step pays for the number before the addition can fail. If failed steps were free, one
        // short transaction could make every replica parse a long number 10,000 times.
        allowance.copy(present.len())?;
        let sum = Bytes::from(decimal::add(&present, amount)?);
        allowance.take(sum.len())?;
        self.put_number(at, key, &sum, limits)?;
        Ok(sum)
    }

    fn put_number(
        &mut self,
        at: At,
        key: &[u8],
        digits: &Bytes,
        limits: &Limits,
    ) -> Result<(), Failure> {
        check_len(digits.len(), limits)?;
        self.put(at, digits, key, digits, None);
        Ok(())
    }

    /// Writes `part` over the bytes of a value from `start` on. The gate has checked that a value
    /// may reach so far. Returns how long the value is then.
    pub(super) fn overwrite(
        &mut self,
        at: At,
        key: &[u8],
        start: usize,
        part: &[u8],
        allowance: &mut Allowance,
        limits: &Limits,
    ) -> Result<u64, Failure> {
        let len = self.map.get(key).map_or(0, Value::len);
        if part.is_empty() {
            return Ok(len as u64);
        }
        let len = len.max(start + part.len());
        allowance.copy(len)?;
        self.overwrite_parts(at, key, len, &[(start, part)], limits);
        Ok(len as u64)
    }

    /// Copies a key. Returns whether it exists.
    pub(super) fn copy(
        &mut self,
        at: At,
        from: &[u8],
        to: &[u8],
        allowance: &mut Allowance,
    ) -> Result<bool, Failure> {
        let Some((value, until)) = self.copied(from) else {
            return Ok(false);
        };
        if from != to {
            if let Until::Lease(id) = until {
                self.details_mut().check_room(id, to)?;
            }
            allowance.copy(value.len())?;
            // Sharing the bytes would hide their cost until a restart from a snapshot, which might
            // then run out of memory.
            let bytes = value.pieces().collect::<Vec<_>>().concat().into();
            self.put(at, &bytes, to, &bytes, Some(until));
        }
        Ok(true)
    }

    /// Renames a key. Returns whether it exists. Unlike a copy and a delete, this cannot fail: the
    /// store does not grow, and the key leaves its lease before the new name comes into it.
    pub(super) fn rename(&mut self, at: At, from: &[u8], to: &[u8]) -> bool {
        let Some((value, until)) = self.copied(from) else {
            return false;
        };
        if from != to {
            self.remove(at, from, Now::Deleted);
            self.set(at, to, Some(until), |_, stamp| {
                let mut value = value;
                value.restamp(stamp);
                value
            });
        }
        true
    }

    /// A key's value and expiry.
    fn copied(&self, key: &[u8]) -> Option<(Value, Until)> {
        let value = self.map.get(key)?;
        Some((value.clone(), self.until(key)?))
    }
}

/// Parses a canonical integer (no space, plus or leading zero), so adding 0 never changes a value.
fn number(value: &Value) -> Option<i64> {
    const LONGEST: usize = "-9223372036854775808".len();
    if value.len() > LONGEST {
        return None;
    }
    let bytes = value.to_bytes();
    let number: i64 = std::str::from_utf8(&bytes).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == &bytes[..]).then_some(number)
}
