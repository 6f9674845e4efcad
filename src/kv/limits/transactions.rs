//! Stateless validation of transactions.

use std::ops::Deref;

use super::Limits;
use crate::kv::transaction::{ConditionOf, Life, MAX_STEPS, StepOf, TestOf, TransactionOf};

impl Limits {
    /// Checks a transaction that came as a query.
    pub(in crate::kv) fn check_reading<B: Deref<Target = [u8]>>(
        &self,
        transaction: &TransactionOf<B>,
    ) -> Result<(), String> {
        let mut steps = transaction.then.iter().chain(&transaction.otherwise);
        match steps.all(StepOf::only_reads) {
            true => self.check_transaction(transaction),
            false => Err("a query changes nothing: send this transaction as a command".into()),
        }
    }

    pub(in crate::kv) fn check_transaction<B: Deref<Target = [u8]>>(
        &self,
        transaction: &TransactionOf<B>,
    ) -> Result<(), String> {
        let TransactionOf {
            conditions,
            then,
            otherwise,
            ..
        } = transaction;
        let count = conditions.len() + then.len() + otherwise.len();
        if count > MAX_STEPS {
            return Err(format!(
                "the transaction has {count} conditions and steps; the limit is {MAX_STEPS}"
            ));
        }
        for (number, condition) in (1..).zip(conditions) {
            self.check_condition(condition)
                .map_err(|reason| format!("condition {number}: {reason}"))?;
        }
        for steps in [then, otherwise] {
            for (number, step) in (1..).zip(steps) {
                self.check_step(step)
                    .map_err(|reason| format!("step {number}: {reason}"))?;
            }
            let count = |is: fn(&&StepOf<B>) -> bool| steps.iter().filter(is).count();
            if count(|step| matches!(step, StepOf::Grant { .. })) > 1 {
                return Err("a transaction makes one lease at the most".into());
            }
            if count(|step| matches!(step, StepOf::Revoke { .. })) > 1 {
                return Err("a transaction ends one lease at the most".into());
            }
        }
        Ok(())
    }

    fn check_condition<B: Deref<Target = [u8]>>(
        &self,
        condition: &ConditionOf<B>,
    ) -> Result<(), String> {
        self.check_key(&condition.key)?;
        match &condition.test {
            TestOf::Value(value) => self.check_value("the value to compare with", value.len()),
            TestOf::Version(_) | TestOf::Modified(_) | TestOf::Created(_) | TestOf::TimeLeft(_) => {
                Ok(())
            }
        }
    }

    fn check_step<B: Deref<Target = [u8]>>(&self, step: &StepOf<B>) -> Result<(), String> {
        match step {
            StepOf::Get { key } | StepOf::Delete { key } | StepOf::Add { key, .. } => {
                self.check_key(key)
            }
            StepOf::Put { key, value, life } => {
                self.check_key(key)?;
                self.check_value("the value", value.len())?;
                check_life(*life)
            }
            StepOf::Append { key, value } => {
                self.check_key(key)?;
                self.check_value("the value to append", value.len())
            }
            StepOf::Expire { key, life } => {
                self.check_key(key)?;
                check_life(*life)
            }
            StepOf::Grant { ttl_ms } => check_life(Life::For(*ttl_ms)),
            StepOf::Overwrite { key, offset, value } => {
                self.check_key(key)?;
                let offset = usize::try_from(*offset).unwrap_or(usize::MAX);
                match value.is_empty() {
                    true => Ok(()),
                    false => self.check_value("the new value", offset.saturating_add(value.len())),
                }
            }
            StepOf::AddDecimal { key, amount } => {
                self.check_key(key)?;
                self.check_value("the amount", amount.len())
            }
            StepOf::Copy { from, to } | StepOf::Rename { from, to } => {
                self.check_key(from)?;
                self.check_key(to)
            }
            StepOf::Range { .. }
            | StepOf::DeleteRange { .. }
            | StepOf::Renew { .. }
            | StepOf::Revoke { .. } => Ok(()),
        }
    }
}

fn check_life(life: Life) -> Result<(), String> {
    match life {
        Life::For(0) => Err("the time to live is 0; it is at least 1 millisecond".into()),
        _ => Ok(()),
    }
}
