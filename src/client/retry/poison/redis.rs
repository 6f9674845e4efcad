//! Finds the scripts and expensive reads in a Redis request.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::{Fingerprints, KnownGood};
use crate::client::transport::LARGE_REQUEST;
use crate::kv::Reply;
use crate::kv::redis::request::{self, Body, EncodedCall, Envelope, Traits};
use crate::kv::redis::response;
use crate::kv::redis::table::{INTERNAL, SCRIPT, SLOW};
use crate::resp::Value;
use crate::users::Principal;
use crate::wire::client::Ask;

/// How many scripts and commands are remembered.
const MAX_KNOWN_GOOD: usize = 4096;

/// The fingerprints of a Redis request that needs the check; `None` for any other request.
pub(super) fn checked(ask: &Ask) -> Option<Fingerprints> {
    match ask {
        Ask::Submit(command) => {
            let envelope =
                Envelope::open(command).filter(|envelope| envelope.traits.are(SCRIPT))?;
            fingerprints(envelope.body, false)
        }
        Ask::Query(query) => match Principal::read(query).ok()?.1 {
            [request::PREFIX, body @ ..] if Traits(*body.first()?).are(SLOW) => {
                let found = fingerprints(body, true)?;
                let is_any = found.iter().flatten().any(Option::is_some);
                (is_any || body.len() > LARGE_REQUEST).then_some(found)
            }
            _ => None,
        },
        _ => None,
    }
}

pub(super) fn remember_successes(jobs: &Fingerprints, reply: &Reply, known_good: &mut KnownGood) {
    let succeeded = &mut known_good.succeeded;
    // Usually all are known, and the reply need not be decoded.
    if jobs.iter().flatten().flatten().all(|fingerprint| succeeded.contains(fingerprint)) {
        return;
    }

    let results = response::decode(reply).unwrap_or_default();
    for (job, result) in jobs.iter().zip(results) {
        for (fingerprint, reply) in job.iter().zip(result.replies) {
            if let Some(fingerprint) = fingerprint
                && !matches!(reply, Value::Error(_))
            {
                if succeeded.len() >= MAX_KNOWN_GOOD {
                    succeeded.pop_first();
                }
                succeeded.insert(*fingerprint);
            }
        }
    }
}

fn fingerprints(body: &[u8], is_read: bool) -> Option<Fingerprints> {
    let of_job =
        |job: &request::Job<_>| job.calls().map(|call| fingerprint(call, is_read)).collect();
    Some(Body::open(body)?.decode()?.jobs.iter().map(of_job).collect())
}

/// A script is identified by its text or its SHA-1, a read by its command.
fn fingerprint(call: &EncodedCall<&[u8]>, is_read: bool) -> Option<u64> {
    let flags = call.flags;
    let words = if flags & SCRIPT == SCRIPT {
        let is_load = call.first_argument()?.eq_ignore_ascii_case(b"load");
        2 + usize::from(is_load)
    } else if is_read && flags & (SLOW | INTERNAL) == SLOW {
        // The internal reads return one page.
        1
    } else {
        return None;
    };

    let mut hasher = DefaultHasher::new();
    call.words().get(..words)?.hash(&mut hasher);
    Some(hasher.finish())
}
