//! Answers a read of any size from a copy of the state, through the [spool].

use std::collections::BTreeMap;

use super::{Executor, with_words};
use crate::kv::data::digest::mix;
use crate::kv::describe::sampled;
use crate::kv::policy::budget;
use crate::kv::redis::context::{Outcome, Overdue, Stop};
use crate::kv::redis::request::{EncodedCall, Job, Mode, Request};
use crate::kv::redis::room::Room;
use crate::kv::redis::spool::{self, Head, Sender};
use crate::load::sampler;
use crate::resp::{Value, Version};

/// A streamed read holds up no other request, so it gets this multiple of the budget's work.
const WORK_FACTOR: u64 = 4;

/// Where a streamed reply goes.
pub struct Stream<'a> {
    pub version: Version,
    /// The replies of a transaction that do not come from the store, each with the number of the
    /// store's replies before it.
    pub known: &'a [(usize, Value)],
    pub send: Sender,
}

pub enum Streamed {
    Sent,
    /// Nothing was sent, and this is the reply.
    Refused(Value),
    /// Only a part was sent, so the connection must close.
    Interrupted,
}

/// The heads of the replies that are diverted, by the place of their command.
type Heads = BTreeMap<usize, Head>;

impl Executor<'_> {
    /// Runs the first job of a request that only reads: one command, or a transaction. The cluster
    /// time must be that of a log entry, so that later reads agree on which keys have expired.
    pub fn stream(mut self, request: &Request<&[u8]>, stream: Stream) -> Streamed {
        self.on_overdue(Overdue::IsMissing);
        self.begin(request.unix_us);
        self.seed = request.seed;
        if let Some(budget) = &mut self.costs.budget {
            budget.work = budget.work.saturating_mul(WORK_FACTOR);
        }
        self.lift_work_limit_of_keys(request);

        request.jobs.first().map_or(Streamed::Interrupted, |job| self.stream_job(job, stream))
    }

    fn stream_job(&mut self, job: &Job<&[u8]>, stream: Stream) -> Streamed {
        if let Mode::Transaction(watched) = &job.mode
            && watched.iter().any(|key| self.has_changed(key))
        {
            return Streamed::Refused(Value::NullArray);
        }

        let Stream { version, known, send } = stream;
        let heads = match spool::run(version, None, || self.measure(job, version)) {
            Ok(heads) => heads,
            Err(stop) => return Streamed::Refused(self.error_of(stop)),
        };
        match spool::run(version, Some(send), || self.emit(job, &heads, known)) {
            Ok(()) => Streamed::Sent,
            Err(_) => Streamed::Interrupted,
        }
    }

    /// Runs a command. An error that concerns only this command is its reply.
    fn reply_to(&mut self, call: &EncodedCall<&[u8]>, place: usize, is_sent: bool) -> Outcome {
        self.cx.room = Room::new(spool::room_for(call));
        let seed = mix(self.seed.wrapping_add(place as u64));
        let mark = budget::Mark::now();
        let result = with_words(call, |call| self.call(call, seed));
        // Each command runs twice.
        sampler::note(mark.work(), || sampled::redis(call).counted_if(is_sent));
        match result {
            Err(Stop::Error(text)) => Ok(Value::Error(text)),
            result => result,
        }
    }

    /// Meets every limit that [`emit`](Self::emit) would meet, before a byte is sent.
    fn measure(&mut self, job: &Job<&[u8]>, version: Version) -> Outcome<Heads> {
        let _unit = self.begin_unit(true, None);
        let mut heads = Heads::new();
        for (place, call) in job.calls().enumerate() {
            if !spool::can_stream(call) {
                spool::write(&self.reply_to(call, place, false)?)?;
                continue;
            }

            let (reply, elements) = spool::divert(None, || self.reply_to(call, place, false));
            let reply = reply?;
            if elements == 0 {
                spool::write(&reply)?;
            } else {
                let head = Head::of(&reply, elements, version);
                heads.insert(place, head.ok_or_else(Room::exceeded)?);
            }
        }
        Ok(heads)
    }

    fn emit(&mut self, job: &Job<&[u8]>, heads: &Heads, known: &[(usize, Value)]) -> Outcome<()> {
        let _unit = self.begin_unit(true, None);
        if matches!(job.mode, Mode::Transaction(_)) {
            let head = format!("*{}\r\n", job.steps.len() + known.len());
            spool::write(&Value::Encoded(head.into()))?;
        }

        let mut known = known.iter().peekable();
        for (place, call) in job.calls().enumerate() {
            while let Some((_, value)) = known.next_if(|(before, _)| *before <= place) {
                spool::write(value)?;
            }
            match heads.get(&place) {
                Some(head) => {
                    drop(spool::divert(Some(head), || self.reply_to(call, place, true)).0?)
                }
                None => spool::write(&self.reply_to(call, place, true)?)?,
            }
        }

        known.try_for_each(|(_, value)| spool::write(value))
    }
}
