//! Writes many keys in batched transactions, for `restore` and `import`.

use std::mem;

use bytes::Bytes;

use super::error::Failure;
use super::interrupt::Interrupt;
use crate::client::{Clerk, Error};
use crate::kv::{Life, MAX_STEPS, Step, Transaction};

/// The maximum size of a batch of puts. A larger value is sent alone.
const BATCH_BYTES: usize = 256 << 10;

/// Is told of a key that the cluster refuses, and how many were written so far. May end the load.
pub type OnRefusal<'a> = &'a mut dyn FnMut(Bytes, Error, u64) -> Result<(), Failure>;

/// Writes keys in the order given. An error says how many were written before it.
pub struct Loader<'a> {
    clerk: &'a Clerk,
    interrupt: &'a Interrupt,
    on_refusal: OnRefusal<'a>,
    /// `restored` or `imported`, for messages.
    verb: &'static str,
    steps: Vec<Step>,
    bytes: usize,
    pub written: u64,
}

impl<'a> Loader<'a> {
    pub fn new(
        clerk: &'a Clerk,
        interrupt: &'a Interrupt,
        verb: &'static str,
        on_refusal: OnRefusal<'a>,
    ) -> Self {
        Self {
            clerk,
            interrupt,
            on_refusal,
            verb,
            steps: Vec::new(),
            bytes: 0,
            written: 0,
        }
    }

    pub fn put(&mut self, key: Bytes, value: Bytes, life: Life) -> Result<(), Failure> {
        let bytes = key.len() + value.len();
        if self.steps.len() == MAX_STEPS || self.bytes + bytes > BATCH_BYTES {
            self.flush()?;
        }
        self.steps.push(Step::Put { key, value, life });
        self.bytes += bytes;
        Ok(())
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        let steps = mem::take(&mut self.steps);
        self.bytes = 0;
        self.write(&steps)
    }

    /// Executes the puts as one transaction. A refused one is split, to isolate the keys at fault.
    fn write(&mut self, steps: &[Step]) -> Result<(), Failure> {
        if steps.is_empty() {
            return Ok(());
        }
        let done = if self.interrupt.is_set() {
            Err(Error::Cancelled {
                maybe_executed: false,
            })
        } else {
            self.clerk.transact(Transaction {
                then: steps.to_vec(),
                ..Transaction::default()
            })
        };
        let is_about_keys = |it: &Error| matches!(it, Error::No { .. }) && !it.is_store_full();
        match (done, steps) {
            (Ok(_), _) => self.written += steps.len() as u64,
            (Err(error), [Step::Put { key, .. }]) if is_about_keys(&error) => {
                (self.on_refusal)(key.clone(), error, self.written)?;
            }
            (Err(error), [_, _, ..]) if is_about_keys(&error) => {
                let (first, second) = steps.split_at(steps.len() / 2);
                self.write(first)?;
                self.write(second)?;
            }
            (Err(error), _) => {
                let done = format!("{} keys were {} before the error", self.written, self.verb);
                return Err(Failure::Partly { done, error });
            }
        }
        Ok(())
    }
}
