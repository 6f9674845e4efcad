//! Requests to one server, leader or not: status, taking a snapshot, and fetching one.

use std::collections::BTreeSet;
use std::fmt;
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use crate::client::error::{Error, shortened};
use crate::client::inner::ClerkInner;
use crate::client::transport::CallError;
use crate::raft::{Index, NodeId};
use crate::wire::client::{Answer, Ask, Status};

/// The status of one server, or why it gave none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerStatus {
    /// The server's address, host:port.
    pub address: String,
    /// The server's status, or why there is none.
    pub result: Result<Status, NodeRequestError>,
}

/// Why a request to one particular server failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeRequestError {
    /// The answer is missing or unexpected.
    #[error(transparent)]
    NoAnswer(#[from] CallError),
    /// Authentication failed, or the user lacks a permission.
    #[error("denied: {0}")]
    Denied(String),
}

impl NodeRequestError {
    /// A refusal, or an answer that does not fit the request.
    pub(crate) fn unexpected(answer: &Answer, what: &str) -> Self {
        if let Answer::Invalid(why) = answer {
            return CallError::Lost(why.clone()).into();
        }
        CallError::Lost(format!("{} instead of {what}", shortened(answer))).into()
    }
}

/// The answer of a server that was asked to take a snapshot. The server answers before it has
/// written the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotBegun {
    /// The snapshot will contain the effect of all entries up to this index, inclusive, and perhaps
    /// of later ones.
    pub up_to: Index,
    /// Whether the newest snapshot already contains every entry that the server has applied. If so,
    /// the server does not take another snapshot.
    pub is_there: bool,
}

/// A chunk of a snapshot file.
#[derive(Clone, PartialEq, Eq)]
pub struct Piece {
    /// The bytes of the chunk; at least one.
    pub bytes: Bytes,
    /// The length of the whole file in bytes.
    pub length: u64,
}

/// Omits the bytes, because a snapshot holds password hashes.
impl fmt::Debug for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Piece").field("length", &self.length).finish_non_exhaustive()
    }
}

/// Asks one server for its status.
pub(crate) fn of_one(shared: &ClerkInner, address: &str) -> Result<Status, NodeRequestError> {
    match call(shared, address, &Ask::Status)? {
        Answer::Status(status) => Ok(*status),
        other => Err(NodeRequestError::unexpected(&other, "a status")),
    }
}

/// Like [`of_one`], but accepts the status of another cluster of the same name.
#[cfg(feature = "cli")]
fn of_any_cluster(shared: &ClerkInner, address: &str) -> Result<Status, NodeRequestError> {
    let (answer, _is_other_cluster) =
        exchange(shared, address, &Ask::Status, shared.options.deadline)?;
    match answer {
        Answer::Status(status) => Ok(*status),
        Answer::Denied(why) => Err(NodeRequestError::Denied(why)),
        other => Err(NodeRequestError::unexpected(&other, "a status")),
    }
}

/// Asks one server to take a snapshot.
pub(crate) fn take_snapshot(
    shared: &ClerkInner,
    address: &str,
) -> Result<SnapshotBegun, NodeRequestError> {
    match call(shared, address, &Ask::Snapshot)? {
        Answer::Snapshot { up_to, is_there } => Ok(SnapshotBegun { up_to, is_there }),
        other => Err(NodeRequestError::unexpected(&other, "a snapshot")),
    }
}

/// Asks one server for a chunk of a snapshot file; `None` at the end of the file.
pub(crate) fn fetch(
    shared: &ClerkInner,
    address: &str,
    snapshot: Index,
    offset: u64,
) -> Result<Option<Piece>, NodeRequestError> {
    match call(shared, address, &Ask::Fetch { snapshot, offset })? {
        Answer::Piece { bytes, length } => {
            Ok((!bytes.is_empty()).then_some(Piece { bytes, length }))
        }
        other => Err(NodeRequestError::unexpected(&other, "a piece of a snapshot")),
    }
}

/// Sends one request without retries, and adopts a newer member list from the response.
pub(crate) fn call(
    shared: &ClerkInner,
    address: &str,
    ask: &Ask,
) -> Result<Answer, NodeRequestError> {
    call_within(shared, address, ask, shared.options.deadline)
}

/// As [`call`], with what is left of the deadline.
pub(super) fn call_within(
    shared: &ClerkInner,
    address: &str,
    ask: &Ask,
    left: Duration,
) -> Result<Answer, NodeRequestError> {
    let (answer, is_other_cluster) = exchange(shared, address, ask, left)?;
    if is_other_cluster {
        let error = Error::MadeAnew { server: address.to_string(), maybe_executed: false };
        return Err(CallError::Lost(error.to_string()).into());
    }

    match answer {
        Answer::Denied(why) => Err(NodeRequestError::Denied(why)),
        answer => Ok(answer),
    }
}

/// Sends one request to `address`, and updates the routes from the answer's member list. Returns
/// the answer, and whether it comes from another cluster. A caller that acts on this cluster
/// must then discard the answer.
fn exchange(
    shared: &ClerkInner,
    address: &str,
    ask: &Ask,
    left: Duration,
) -> Result<(Answer, bool), CallError> {
    let timeout = shared.attempt_timeout().min(left);
    let stop = shared.cancel_token().with_slack(left - timeout);
    let known = shared.state.lock().routes.known();
    let answered = shared.transport.call(address, ask, known, timeout, &stop)?;

    let routes = &mut shared.state.lock().routes;
    let is_other_cluster = routes.heard(routes.index_of(address), &answered).is_err();
    Ok((answered.answer, is_other_cluster))
}

/// Requests the status of all known members, then of members learned from their answers. Former
/// members are asked only if no member answers.
pub(crate) fn of_all(shared: &ClerkInner) -> Vec<ServerStatus> {
    let mut all = of_members(shared, of_one);
    let why = "it was not asked, because no node that names it has had a leader";
    all.extend(unasked_members(&all).into_iter().map(|address| ServerStatus {
        address,
        result: Err(CallError::NotSent(why.into()).into()),
    }));
    all
}

/// The members' addresses that [`of_members`] has left out, because clients must not use them.
fn unasked_members(all: &[ServerStatus]) -> Vec<String> {
    let shown = unheard_members(all, |status| &status.members);
    shown.into_iter().take(crate::client::retry::routes::MAX_SERVERS).collect()
}

/// The statuses for a diagnosis, which may come from several clusters of the same name.
#[cfg(feature = "cli")]
pub(crate) struct Survey {
    /// The servers that [`of_all`] asks.
    pub members: Vec<ServerStatus>,
    /// The other known servers, and the members that they name.
    pub outsiders: Vec<ServerStatus>,
}

#[cfg(feature = "cli")]
impl crate::client::Clerk {
    /// Sends one request to one server.
    pub(crate) fn ask_server(&self, address: &str, ask: &Ask) -> Result<Answer, NodeRequestError> {
        call(&self.shared, address, ask)
    }

    /// Asks every known server for its status, whichever cluster it belongs to.
    pub(crate) fn survey(&self) -> Survey {
        let mut all = of_members(&self.shared, of_any_cluster);
        // These are asked too, but do not become routes.
        all.extend(ask(&self.shared, unasked_members(&all), of_any_cluster));
        let members = all.len();

        let mut addresses = self.servers();
        // The second round asks the members that the first has revealed.
        for _ in 0..2 {
            addresses.retain(|address| all.iter().all(|server| server.address != *address));
            addresses.truncate(crate::client::retry::routes::MAX_SERVERS);
            all.extend(ask(&self.shared, addresses, of_any_cluster));
            addresses = unheard_members(&all, |status| &status.members).into_iter().collect();
        }

        let outsiders = all.split_off(members);
        Survey { members: all, outsiders }
    }
}

/// A way to ask one server for its status.
type StatusRequest = fn(&ClerkInner, &str) -> Result<Status, NodeRequestError>;

fn of_members(shared: &ClerkInner, request: StatusRequest) -> Vec<ServerStatus> {
    let known_addresses = |is_gone: bool| {
        let routes = &shared.state.lock().routes;
        let servers = (0..routes.servers().len()).filter(|at| routes.is_gone(*at) == is_gone);
        let addresses = servers.map(|at| routes.address(at).to_string());
        addresses.collect::<Vec<_>>()
    };

    let mut all = ask(shared, known_addresses(false), request);
    if all.iter().all(|server| server.result.is_err()) {
        all.extend(ask(shared, known_addresses(true), request));
    }

    let unheard = unheard_members(&all, Status::routes);
    let learned: Vec<String> = {
        let routes = &mut shared.state.lock().routes;
        unheard.into_iter().filter(|address| routes.learn(address).is_some()).collect()
    };
    all.extend(ask(shared, learned, request));

    all
}

/// The addresses of those members that have not answered under any address, as the answers of other
/// servers name them. Addresses that were asked already are left out.
fn unheard_members(
    heard: &[ServerStatus],
    named: fn(&Status) -> &[(NodeId, String)],
) -> BTreeSet<String> {
    let statuses = || heard.iter().filter_map(|server| server.result.as_ref().ok());
    let ids: BTreeSet<_> = statuses().map(|status| status.id).collect();
    statuses()
        .flat_map(named)
        .filter(|(id, address)| !ids.contains(id) && !address.is_empty())
        .filter(|(_, address)| heard.iter().all(|server| server.address != *address))
        .map(|(_, address)| address.clone())
        .collect()
}

/// Asks all these servers for their status at once, each from a thread of its own. There are at
/// most [`MAX_SERVERS`](crate::client::retry::routes::MAX_SERVERS) of them.
fn ask(shared: &ClerkInner, addresses: Vec<String>, request: StatusRequest) -> Vec<ServerStatus> {
    let ask_one = |address: &str| request(shared, address);
    thread::scope(|scope| {
        let asked: Vec<_> = addresses
            .iter()
            .map(|address| {
                thread::Builder::new()
                    .name("status".into())
                    .spawn_scoped(scope, || ask_one(address))
            })
            .collect();

        let results = asked.into_iter().map(|thread| match thread {
            Ok(thread) => thread
                .join()
                .unwrap_or_else(|_| panic!("a transport panicked while it asked for a status")),
            Err(error) => {
                Err(CallError::NotSent(format!("cannot start a thread that asks it: {error}"))
                    .into())
            }
        });

        addresses
            .iter()
            .zip(results)
            .map(|(address, result)| ServerStatus { address: address.clone(), result })
            .collect()
    })
}
