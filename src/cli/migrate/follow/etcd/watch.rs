//! Watches all keys of etcd on a thread, and resumes the watch after a lost connection.

use std::{io, thread};

use crossbeam::channel::{Receiver, Sender, bounded};
use prost::Message;

use crate::cli::migrate::etcd::client::{COMPACTED, Client, Error};
use crate::cli::migrate::etcd::pages::OPEN;
use crate::cli::migrate::etcd::server::KeyValue;
use crate::cli::migrate::retry::{Outage, Transient};
use crate::frontend::etcd::pb::{EventType, WatchCreateRequest, WatchResponse};
use crate::kv::Revision;

/// The bytes of a response that count as one place in the queue.
const RESPONSE_BYTES: usize = 64 << 10;
/// The places in the queue. etcd keeps the rest for a slow watcher.
const QUEUED_RESPONSES: usize = 1024;

pub struct Change {
    pub is_deletion: bool,
    pub found: KeyValue,
}

/// The changes of whole revisions, or why there are no more.
pub type Changes = Result<Vec<Change>, Error>;

/// Watches from the revision after `last` on. With a prefix, a watch would not show how far the
/// source has come when other keys change.
pub fn start(mut etcd: Client, last: Revision) -> io::Result<Receiver<Changes>> {
    let (sender, receiver) = bounded(QUEUED_RESPONSES);
    let mut watch = Watch { last, outage: Outage::default(), sender };
    thread::Builder::new().name("watch".into()).spawn(move || {
        let error = watch.run(&mut etcd);
        // The receiver may have finished.
        let _ = watch.sender.send(Err(error));
    })?;
    Ok(receiver)
}

struct Watch {
    last: Revision,
    outage: Outage,
    sender: Sender<Changes>,
}

impl Watch {
    fn run(&mut self, etcd: &mut Client) -> Error {
        loop {
            // This also renews the token, whose expiry a watch reports as a missing permission.
            if let Err(error) = etcd.head(b"", self.last) {
                return error;
            }

            let request = WatchCreateRequest {
                key: OPEN,
                range_end: OPEN,
                // A watch that starts exactly at a compaction can silently lack the deletions of
                // that revision. So it starts one early.
                start_revision: self.last as i64,
                ..WatchCreateRequest::default()
            };
            let ended = etcd.watch(request, &mut |response| self.take(response));

            let error = ended.err().unwrap_or_else(Error::closed);
            match error {
                Error::TooLarge => return Error::Lost("etcd has too many changes to send at once"),
                // An idle watch times out too, and is created again.
                Error::TimedOut => {}
                _ if error.is_transient() => etcd.count_outage(),
                _ => return error,
            }

            if !self.outage.pause() {
                return error;
            }
        }
    }

    fn take(&mut self, response: WatchResponse) -> Result<(), Error> {
        if response.compact_revision != 0 {
            return Err(Error::Lost(COMPACTED));
        } else if response.canceled {
            let why = format!("--follow must watch all keys: {}", response.cancel_reason);
            return Err(Error::Refused(why));
        }

        let places = (response.encoded_len() / RESPONSE_BYTES).min(QUEUED_RESPONSES);
        let mut changes = Vec::new();
        for event in response.events {
            let is_deletion = event.r#type == EventType::Delete as i32;
            let found = KeyValue::of(event.kv.ok_or(Error::Malformed)?, true);
            if found.modified > self.last {
                changes.push(Change { is_deletion, found });
            }
        }

        self.last = changes.last().map_or(self.last, |change| change.found.modified);
        self.outage = Outage::default();

        // Each connection sends at least one response, so the thread notices the receiver's end.
        self.send(changes)?;
        // Empty responses fill the queue in proportion to this one's size, which bounds its memory.
        (0..places).try_for_each(|_| self.send(Vec::new()))
    }

    fn send(&self, changes: Vec<Change>) -> Result<(), Error> {
        self.sender.send(Ok(changes)).map_err(|_| Error::Refused("the import has ended".into()))
    }
}
