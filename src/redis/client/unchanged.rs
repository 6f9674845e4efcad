//! Predicts which of a client's writes will change nothing, such as polls of an empty queue.
//!
//! The router sends such a write as a query first. A wrong prediction costs one read, and never
//! changes a reply.

use parking_lot::Mutex;

use crate::kv::redis::request::{EncodedCall, Job, Mode};
use crate::resp::Values;
use crate::resp::binary::Reader;

/// The most [evidence](Prediction::needed) that a prediction needs. Writes such as `HSET` reply 0
/// although they change a key, so this is the interval of their needless reads.
const MAX_NEEDED: u16 = 1024;

/// What a client's earlier jobs suggest about one that begins with this command.
struct Prediction {
    /// The command's place in the table.
    command: usize,
    /// The jobs since the last wrong prediction whose replies suggested no change.
    seen: u16,
    /// How many such jobs justify a query. A wrong prediction doubles this number, and a right
    /// prediction halves the number.
    needed: u16,
}

/// The predictions for one connection.
#[derive(Default)]
pub struct Unchanged(Mutex<Vec<Prediction>>);

/// Whether a write with this reply may have changed nothing.
fn suggests_no_change(mut reply: Reader) -> bool {
    // `BITFIELD` and `HPERSIST` reply with integers, whatever they did.
    if let Some((_, len)) = reply.head() {
        return len == 0 || reply.byte() == Some(b':');
    }
    match reply.byte() {
        Some(b':') => reply.number().is_some_and(|number| number as i64 <= 0),
        tag => matches!(tag, Some(b'_' | b'n')),
    }
}

fn first_command(job: &Job) -> Option<usize> {
    let call = job.calls().next().filter(|_| matches!(job.mode, Mode::Pipeline))?;
    Some(call.spec?.place)
}

impl Unchanged {
    /// Whether all commands of the job are writes that will probably change nothing.
    pub fn predicts(&self, job: &Job) -> bool {
        let all = self.0.lock();
        let mut likely = all.iter().filter(|prediction| prediction.seen >= prediction.needed);
        likely.any(|prediction| Some(prediction.command) == first_command(job))
            && job.calls().all(EncodedCall::may_be_tentative)
    }

    /// Learns from the replies to a job that was logged.
    pub fn was_logged(&self, job: &Job, replies: &Values) {
        if replies.len() == job.steps.len() && replies.iter().all(suggests_no_change) {
            self.update(job, |prediction| prediction.seen = prediction.seen.saturating_add(1));
        }
    }

    /// Learns whether a query has answered a job.
    pub fn was_tried(&self, job: &Job, is_answered: bool) {
        self.update(job, |prediction| {
            if is_answered {
                prediction.needed = prediction.needed.div_ceil(2);
            } else {
                prediction.seen = 0;
                prediction.needed = MAX_NEEDED.min(2 * prediction.needed);
            }
        });
    }

    fn update(&self, job: &Job, change: impl FnOnce(&mut Prediction)) {
        let Some(command) = first_command(job) else {
            return;
        };
        let mut all = self.0.lock();
        let place = all.iter().position(|prediction| prediction.command == command);
        let place = place.unwrap_or_else(|| {
            all.push(Prediction { command, seen: 0, needed: 1 });
            all.len() - 1
        });
        change(&mut all[place]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of these writes are tried as a query. Each replies 0, and `true` is a change.
    fn queries(changes: impl Iterator<Item = bool>) -> usize {
        let job = Job::single(0, ["HSET", "hash", "field", "value"].map(Into::into).into());
        let unchanged = Unchanged::default();
        let tried = changes.filter(|is_changed| {
            let is_tried = unchanged.predicts(&job);
            if is_tried {
                unchanged.was_tried(&job, !is_changed);
            }
            if !is_tried || *is_changed {
                unchanged.was_logged(&job, &Values::of(&[crate::resp::Value::Int(0)]));
            }
            is_tried
        });
        tried.count()
    }

    #[test]
    fn wrong_predictions_become_rare_and_right_ones_return() {
        let run = |is_changed, len| std::iter::repeat_n(is_changed, len);
        assert_eq!(queries(run(false, 100)), 99);
        assert!(queries(run(true, 10_000)) < 20);
        assert!(queries(run(true, 10_000).chain(run(false, 10_000))) > 8900);
        assert!(queries((0..10_000).map(|n| n % 10 == 9)) > 8000);
    }

    #[test]
    fn only_an_empty_reply_or_one_without_a_positive_count_suggests_no_change() {
        use crate::resp::Value;

        for (reply, expected) in [
            (Value::Int(-1), true),
            (Value::Int(0), true),
            (Value::Int(1), false),
            (Value::Null, true),
            (Value::OK, false),
            (Value::text(""), false),
            (Value::Array(Vec::new()), true),
            (Value::Array(vec![Value::text("job")]), false),
        ] {
            let job = Job::single(0, ["LPOP", "queue"].map(Into::into).into());
            let unchanged = Unchanged::default();
            assert!(!unchanged.predicts(&job));
            unchanged.was_logged(&job, &Values::of(std::slice::from_ref(&reply)));
            assert_eq!(unchanged.predicts(&job), expected, "{reply:?}");

            let other = Job::single(0, ["RPOP", "queue"].map(Into::into).into());
            assert!(!unchanged.predicts(&other), "another command has no evidence");
        }
    }
}
