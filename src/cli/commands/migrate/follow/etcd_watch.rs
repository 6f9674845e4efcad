//! Watches all keys of etcd on a thread, and resumes the watch after a lost connection.

use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam::channel::{Receiver, Sender, bounded};
use serde::Deserialize;
use serde_json::{Value, json};

use super::MAX_OUTAGE;
use crate::cli::commands::migrate::etcd_gateway::{Error, Gateway, Url};
use crate::cli::commands::migrate::etcd_server::{Entry, Integer, KeyValue};
use crate::kv::Revision;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The bytes of a response that count as one place in the queue.
const RESPONSE_BYTES: usize = 64 << 10;
/// The places in the queue. etcd keeps the rest for a slow watcher.
const QUEUED_RESPONSES: usize = 1024;

pub struct Change {
    pub is_deletion: bool,
    pub found: KeyValue,
}

/// The changes of whole revisions, or why there are no more.
type Changes = Result<Vec<Change>, Error>;

#[derive(Deserialize)]
struct Line {
    result: Option<Response>,
    #[serde(default)]
    error: Value,
}

#[derive(Deserialize)]
struct Response {
    #[serde(default)]
    events: Vec<Event>,
    #[serde(default)]
    canceled: bool,
    #[serde(default)]
    compact_revision: Integer,
    #[serde(default)]
    cancel_reason: String,
}

#[derive(Deserialize)]
struct Event {
    /// Absent for a put.
    #[serde(rename = "type")]
    kind: Option<String>,
    kv: Entry,
}

/// Watches from the revision after `last` on. With a prefix, a watch would not show how far the
/// source has come when other keys change.
pub fn start(url: &Url, timeout: Duration, last: Revision) -> io::Result<Receiver<Changes>> {
    let (sender, receiver) = bounded(QUEUED_RESPONSES);
    let mut watch = Watch {
        url: url.clone(),
        timeout,
        last,
        heard: Instant::now(),
        sender,
    };
    thread::Builder::new().name("watch".into()).spawn(move || {
        let error = watch.run();
        // The receiver may have finished.
        let _ = watch.sender.send(Err(error));
    })?;
    Ok(receiver)
}

struct Watch {
    url: Url,
    timeout: Duration,
    last: Revision,
    heard: Instant,
    sender: Sender<Changes>,
}

impl Watch {
    fn run(&mut self) -> Error {
        loop {
            let (url, mut end) = (self.url.clone(), None);
            let start = (self.last + 1).to_string();
            let all_keys = json!({"key": "AA==", "range_end": "AA==", "start_revision": start});
            let request = json!({"create_request": all_keys});
            let watched = Gateway::open(&url, self.timeout).and_then(|etcd| {
                etcd.stream("watch", &request, |line| {
                    end = self.take(line)?;
                    Ok(end.is_none())
                })
            });
            match (end, watched) {
                (Some(error), _) => return error,
                // An idle watch times out too, and is created again.
                (_, Err(error)) if self.heard.elapsed() > MAX_OUTAGE + self.timeout => {
                    return error;
                }
                _ => thread::sleep(RETRY_DELAY),
            }
        }
    }

    /// Returns the reason if the watch has ended for good.
    fn take(&mut self, line: &[u8]) -> Result<Option<Error>, Error> {
        let Line { result, error } = serde_json::from_slice(line).or(Err(Error::Malformed))?;
        let response = result.ok_or_else(|| Error::Refused(error["message"].to_string()))?;
        if response.compact_revision.0 != 0 {
            return Ok(Some(Error::Refused(
                "the next revision has been compacted".into(),
            )));
        } else if response.canceled {
            let why = format!("--follow must watch all keys: {}", response.cancel_reason);
            return Ok(Some(Error::Refused(why)));
        }
        let changes = response.events.iter().map(|event| {
            let is_deletion = event.kind.as_deref() == Some("DELETE");
            (event.kv.decode(true)).map(|found| Change { is_deletion, found })
        });
        let changes: Vec<Change> = changes.collect::<Result<_, _>>()?;
        self.last = changes.last().map_or(self.last, |it| it.found.modified);
        // Each connection sends at least one response, so the thread notices the receiver's end.
        let mut is_received = self.sender.send(Ok(changes)).is_ok();
        // Empty responses fill the queue in proportion to this one's size, which bounds its memory.
        for _ in 0..(line.len() / RESPONSE_BYTES).min(QUEUED_RESPONSES) {
            is_received &= self.sender.send(Ok(Vec::new())).is_ok();
        }
        self.heard = Instant::now();
        Ok((!is_received).then(|| io::Error::from(io::ErrorKind::Interrupted).into()))
    }
}
