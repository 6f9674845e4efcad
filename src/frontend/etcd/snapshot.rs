//! The `Snapshot` call, which streams a backup of this node in the form that `etcdctl` accepts.
//!
//! It makes the same requests as `kvcli backup`, so the node authorizes and audits it alike.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::caller::{Caller, Started, encode};
use super::{VERSION, large_reads, pb, status};
use crate::frontend::grpc::{Code, Status};
use crate::frontend::workers::Kind;
use crate::kv::Revision;
use crate::kv::etcd::request::Request;
use crate::net::ReplyTo;
use crate::storage::padding;
use crate::users::ConnectionIdentity;
use crate::wire::client::{self, Answer, Ask};

/// How long the call waits for a node or a client that makes no progress.
const PATIENCE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(5);
/// The next chunk is read once the client has less than this to read.
const MAX_UNREAD: usize = 2 << 20;

pub(super) fn snapshot(caller: Caller, _: Bytes) -> Started {
    // A refused user must not occupy a thread. The node decides again, with confirmed users.
    let allowed = caller.server.context.api.users().allow_backup(caller.principal);
    allowed.or(Err(status::PERMISSION_DENIED))?;
    if caller.server.frontend.is_removed() {
        // etcdctl would retry `Unavailable` for ever.
        return Err(Status::new(Code::FailedPrecondition, status::REMOVED.message));
    }

    let permits = caller.admit(|loads| &loads.reads, 0)?;
    let start = move |caller: Caller, revision| {
        let owner = large_reads::owner(&caller, Kind::Stream);
        let workers = caller.server.frontend.workers.clone();
        workers.submit(owner, move || {
            let sent = send(&caller, revision);
            caller.sink.finish(sent.err().unwrap_or(Status::OK));
            drop(permits);
        });
    };

    caller.execute(&Request::Revision, |caller, result, _| match result {
        Ok(response) => start(caller, response.revision),
        // etcdctl would retry `Unavailable` for ever.
        Err(_) if !caller.server.has_leader() => {
            let why = "raftkv: a snapshot needs a leader. Without one, run kvnode backup";
            caller.sink.finish(Status::new(Code::FailedPrecondition, why.to_string()));
        }
        Err(status) => caller.sink.finish(status),
    });
    Ok(None)
}

/// Sends a snapshot that includes `revision`.
fn send(caller: &Caller, revision: Revision) -> Result<(), Status> {
    let node = || caller.server.context.api.status();
    wait(caller, || (node().applied >= revision).then_some(()), || false)?;

    let Answer::Snapshot { up_to, .. } = ask(caller, Ask::Snapshot)? else {
        return Err(status::unexpected());
    };
    let finished = |node: client::Status| Some(node.snapshot_index).filter(|index| *index >= up_to);
    let snapshot = wait(caller, || finished(node()), || node().snapshot_pending)?;

    let header = Some(caller.server.headers.at(snapshot));
    let mut hash = Context::new(&SHA256);
    let send = |blob: Bytes, remaining_bytes| {
        caller.sink.send(encode(&pb::SnapshotResponse {
            header: header.clone(),
            remaining_bytes,
            blob,
            version: VERSION.into(),
        }));
    };

    let mut offset = 0;
    loop {
        wait(caller, || (caller.sink.queued_bytes() < MAX_UNREAD).then_some(()), || false)?;
        let Answer::Piece { bytes, length } = ask(caller, Ask::Fetch { snapshot, offset })? else {
            return Err(status::unexpected());
        };

        // After the file, `etcdctl` expects padding and then a hash of the file and the padding.
        let padding = Bytes::from(padding(length));
        let is_end = bytes.is_empty();
        offset += bytes.len() as u64;
        let (blob, remaining) = if is_end {
            (padding, 0)
        } else {
            (bytes, length.saturating_sub(offset) + padding.len() as u64)
        };
        hash.update(&blob);
        send(blob, remaining);
        if is_end {
            send(Bytes::copy_from_slice(hash.finish().as_ref()), 0);
            return Ok(());
        }
    }
}

/// Polls until `check` has a result. The time in which the node `is_working` does not count.
fn wait<T>(
    caller: &Caller,
    mut check: impl FnMut() -> Option<T>,
    is_working: impl Fn() -> bool,
) -> Result<T, Status> {
    let mut since = Instant::now();
    while !caller.sink.is_closed() && !caller.server.frontend.workers.is_stopping() {
        if let Some(result) = check() {
            return Ok(result);
        } else if is_working() {
            since = Instant::now();
        } else if since.elapsed() > PATIENCE {
            return Err(status::TIMED_OUT);
        }
        thread::sleep(POLL);
    }
    Err(status::STOPPED)
}

fn ask(caller: &Caller, ask: Ask) -> Result<Answer, Status> {
    let (sender, answers) = mpsc::sync_channel(1);
    let reply = ReplyTo::function(move |answer, _| _ = sender.try_send(answer));
    let user = caller.principal.user();
    let reply =
        reply.made_for(user.map_or(ConnectionIdentity::Anonymous, ConnectionIdentity::User));
    let frontend = &caller.server.frontend;
    let forwarder = caller.server.frontend.forwarder.clone();
    frontend.on_event_loop(move |node| forwarder.ask_node(ask, node, reply));

    match wait(caller, || answers.recv_timeout(10 * POLL).ok(), || false)? {
        Answer::Denied(_) => Err(status::PERMISSION_DENIED),
        Answer::Busy => Err(status::TOO_MANY_REQUESTS),
        Answer::NotLeader(_) => Err(status::NO_LEADER),
        Answer::Invalid(why) => Err(Status::new(Code::Unavailable, format!("raftkv: {why}"))),
        answer => Ok(answer),
    }
}
