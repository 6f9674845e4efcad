//! The blocking client, which most programs use.

use std::sync::Arc;

use bytes::Bytes;

use super::api::maintenance::{self, NodeRequestError, Piece, ServerStatus, SnapshotBegun};
use super::api::members::{self, MembersChanged};
use super::error::Error;
use super::inner::{ClerkInner, Encode};
use super::options::{Options, Stats};
use super::retry::routes::Routes;
use super::transport::Transport;
use super::transport::tcp::Tcp;
use crate::kv::{Maintenance, Op, Page, Query, Quota, Reply, Revision, Scan};
use crate::raft::{Index, NodeId};
use crate::wire::client::Status;
use crate::wire::codec;
use crate::wire::members::{ChangeRequest, MembersReport};

/// The blocking client, also exported as [`Client`](crate::client::Client).
///
/// It finds the leader, retries lost requests, and executes each write exactly once. Every call
/// ends by its [deadline](Options::deadline). Threads may share a Clerk: they use one session and
/// one connection per server, and do not wait for each other.
///
/// ```
/// use raftkv::testkit::Cluster;
///
/// // Against running nodes: Clerk::connect(["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"])
/// let cluster = Cluster::of_stores(3);
/// let clerk = cluster.clerk();
///
/// clerk.put("greeting", "hello")?;
/// clerk.append("greeting", ", world")?;
/// assert_eq!(clerk.get("greeting")?.as_deref(), Some(&b"hello, world"[..]));
/// assert_eq!(clerk.get("nothing")?, None);
/// # Ok::<(), raftkv::client::Error>(())
/// ```
///
/// # Exactly once
/// The first write opens a session, and every write has a number in it. By that number the servers
/// recognise a write that is sent again. If the session expires while the Clerk is idle, the next
/// write opens another one. If it expires while the outcome of a write is not known, that write
/// ends as [`Error::SessionExpired`]. After a call has ended as [`Error::Unknown`] or
/// [`Error::Cancelled`], its write may still be executed, at most once.
///
/// # Membership changes
/// Responses carry the member list, so an active Clerk outlives all the servers it started with. It
/// stays with the first cluster that serves it. If another cluster of the same name answers later,
/// calls fail with [`Error::MadeAnew`].
///
/// Dropping the Clerk closes the session, and waits for that at most 100 ms.
pub struct Clerk {
    pub(super) shared: Arc<ClerkInner>,
    /// `None` for database 0.
    #[cfg(feature = "cli")]
    pub(super) database: Option<super::Database>,
}

/// The outcome of a compare-and-swap that was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the value may not have been swapped; check for `CasOutcome::Mismatch`"]
pub enum CasOutcome {
    /// The current value was the expected one, and has been replaced by the new value.
    Swapped,
    /// The value was not the expected one, and remains. It is returned here; `None`: the key is
    /// missing.
    Mismatch(Option<Bytes>),
}

/// Cancels the calls of a [`Clerk`] from another thread, such as one that handles Ctrl-C.
#[derive(Clone)]
pub struct Canceller {
    shared: Arc<ClerkInner>,
}

impl Canceller {
    /// Fails all calls in flight with [`Error::Cancelled`]: at once during a backoff, within 50 ms
    /// while waiting for an answer, within 500 ms while connecting. Later calls are unaffected.
    pub fn cancel(&self) {
        self.shared.cancel();
    }
}

impl Clerk {
    /// Creates a Clerk for the cluster of these servers, host:port each. One server is enough: the
    /// Clerk learns the others from its answers. Nothing is sent before the first call.
    ///
    /// # Errors
    /// [`Error::Servers`] if the list cannot be used.
    pub fn connect<I, S>(servers: I) -> Result<Clerk, Error>
    where
        I: IntoIterator<Item = S>,
        S: Into<String>,
    {
        Clerk::with_options(servers, Options::default())
    }

    /// Like [`connect`](Self::connect), with options.
    ///
    /// # Errors
    /// [`Error::Servers`] if the list cannot be used.
    pub fn with_options<I, S>(servers: I, options: Options) -> Result<Clerk, Error>
    where
        I: IntoIterator<Item = S>,
        S: Into<String>,
    {
        let transport = Tcp::new(options.cluster.clone())
            .speaking(options.tls.clone())
            .as_user(options.login.clone());
        let transport = Arc::new(transport);
        Clerk::over(transport, servers, options)
    }

    /// Creates a Clerk whose requests go over the given transport instead of TCP.
    ///
    /// # Errors
    /// [`Error::Servers`] if the list cannot be used.
    pub fn over<I, S>(
        transport: Arc<dyn Transport>,
        servers: I,
        options: Options,
    ) -> Result<Clerk, Error>
    where
        I: IntoIterator<Item = S>,
        S: Into<String>,
    {
        let routes = Routes::new(servers, options.seed)?;
        Ok(Clerk {
            shared: Arc::new(ClerkInner::new(transport, routes, options)),
            #[cfg(feature = "cli")]
            database: None,
        })
    }

    /// Sends reads to all members in turn, instead of only to the leader. They stay linearizable.
    /// A follower asks the leader for one read index for many reads. If a follower cannot answer,
    /// the leader does.
    #[must_use]
    pub fn with_follower_reads(self) -> Self {
        let spreads = &self.shared.spreads_reads;
        spreads.store(true, std::sync::atomic::Ordering::Relaxed);
        self
    }

    /// Reads the value of a key; `None` if the key is missing. Linearizable.
    ///
    /// # Errors
    /// [`Error::Unavailable`], [`Error::Refused`], [`Error::No`] or [`Error::Cancelled`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        match self.query(&Query::Get { key: own(key) })? {
            Reply::Value(value) => Ok(value),
            other => Err(Error::bad_answer(&other, "a get")),
        }
    }

    /// Sets a value.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the value may have been set.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let (key, value) = (own(key), own(value));
        match self.execute(Op::Put { key, value })? {
            Reply::Done => Ok(()),
            other => Err(Error::bad_answer(&other, "a put")),
        }
    }

    /// Appends to a value and returns its new length in bytes. A missing key counts as empty.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the append may have been executed.
    pub fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        let (key, value) = (own(key), own(value));
        match self.execute(Op::Append { key, value })? {
            Reply::Appended(len) => Ok(len),
            other => Err(Error::bad_answer(&other, "an append")),
        }
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the key may have been removed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        match self.execute(Op::Delete { key: own(key) })? {
            Reply::Deleted(was_there) => Ok(was_there),
            other => Err(Error::bad_answer(&other, "a delete")),
        }
    }

    /// Sets a value if the current one is `expected`; `None`: if the key is missing.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the value may have been set.
    pub fn cas(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<CasOutcome, Error> {
        let (key, value) = (own(key), own(value));
        let expected = expected.map(own);
        let op = Op::Cas { key, expected, value };
        match self.execute(op)? {
            Reply::Swapped(Ok(())) => Ok(CasOutcome::Swapped),
            Reply::Swapped(Err(present)) => Ok(CasOutcome::Mismatch(present)),
            other => Err(Error::bad_answer(&other, "a compare-and-swap")),
        }
    }

    /// Reads one page of a range, linearizably. [`Page::next`] is the key where the next page
    /// starts.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn scan(&self, scan: Scan) -> Result<Page, Error> {
        match self.query(&Query::Scan(scan))? {
            Reply::Page(page) => Ok(page),
            other => Err(Error::bad_answer(&other, "a scan")),
        }
    }

    /// Reads a whole range page by page. Each page is linearizable, but the pages are not one
    /// snapshot: each shows the state at its own time. The limits of `scan` apply to each page.
    pub fn pages(&self, scan: Scan) -> Pages<'_> {
        Pages { clerk: self, rest: Some(scan) }
    }

    /// Executes an operation through the log. The session makes repeating safe: the operation is
    /// never executed twice. Replies which say that it was not executed are returned as errors. A
    /// get is allowed, but [`get`](Self::get) is faster.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the operation was not executed, or may have
    /// been.
    pub fn execute(&self, op: Op) -> Result<Reply, Error> {
        #[cfg(feature = "cli")]
        if let Some(database) = self.database
            && !matches!(op, Op::ChangeUsers(_))
        {
            return self.execute_in(database, &op);
        }
        self.shared.execute(&op)
    }

    /// Executes a command that is not an [`Op`], exactly once. `encode` must put the session's
    /// numbers into the command, because the state machine recognises a retry by those numbers.
    pub(crate) fn execute_encoded(&self, encode: Encode) -> Result<Reply, Error> {
        self.shared.execute_encoded(encode)
    }

    pub(crate) fn query_encoded(&self, query: Bytes) -> Result<Reply, Error> {
        self.shared.query(query)
    }

    /// Asks all known servers at once for their status. Then asks the members that their answers
    /// name and that the Clerk did not know. Works without a leader or a quorum.
    pub fn status(&self) -> Vec<ServerStatus> {
        maintenance::of_all(&self.shared)
    }

    /// Asks one server for its status.
    ///
    /// # Errors
    /// [`NodeRequestError`] if it does not answer within [one attempt](Options::attempt_timeout),
    /// or denies it.
    pub fn status_of(&self, server: &str) -> Result<Status, NodeRequestError> {
        maintenance::of_one(&self.shared, server)
    }

    /// Asks one server to take a snapshot of its state. Returns before the snapshot is written;
    /// [`status_of`](Self::status_of) tells when it is durable.
    ///
    /// # Errors
    /// [`NodeRequestError`] if it does not answer within [one attempt](Options::attempt_timeout),
    /// or denies it.
    pub fn take_snapshot(&self, server: &str) -> Result<SnapshotBegun, NodeRequestError> {
        maintenance::take_snapshot(&self.shared, server)
    }

    /// Fetches the chunk at `offset` of a server's snapshot with the last index `snapshot`; `None`
    /// at the end of the file. The concatenated chunks are what `kvcli backup` writes.
    ///
    /// # Errors
    /// [`NodeRequestError`] if it does not answer within [one attempt](Options::attempt_timeout),
    /// denies it, or has no such snapshot any more.
    pub fn fetch_snapshot(
        &self,
        server: &str,
        snapshot: Index,
        offset: u64,
    ) -> Result<Option<Piece>, NodeRequestError> {
        maintenance::fetch(&self.shared, server, snapshot, offset)
    }

    /// Reports the members, their progress, and what a membership change waits for. Without a
    /// leader, the most up-to-date node reports, and [`MembersReport::members`] is empty. Tries
    /// each known server at most once.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no server answers, [`Error::Denied`], [`Error::Cancelled`].
    pub fn members(&self) -> Result<MembersReport, Error> {
        members::report(&self.shared)
    }

    /// Requests one server's membership report.
    ///
    /// # Errors
    /// [`NodeRequestError`] if it does not answer within [one attempt](Options::attempt_timeout),
    /// or denies it.
    pub fn members_of(&self, server: &str) -> Result<MembersReport, NodeRequestError> {
        members::of_one(&self.shared, server, self.shared.options.deadline)
    }

    /// Starts a membership change, and returns when it is in the leader's log. The cluster
    /// completes it under any leader, once a new member has caught up; [`members`](Self::members)
    /// shows the progress.
    ///
    /// The request is idempotent. `force` skips the check that enough of the resulting voters are
    /// reachable.
    ///
    /// ```
    /// use std::{thread, time::Duration};
    ///
    /// use raftkv::testkit::Cluster;
    /// use raftkv::wire::members::ChangeRequest;
    ///
    /// // Against running nodes: Clerk::connect(["10.0.0.1:7000"])
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    ///
    /// let changed = clerk.change_members(ChangeRequest::Remove(3), false)?;
    /// let is_done = || {
    ///     let report = clerk.members()?;
    ///     let newest = &report.configuration;
    ///     let is_committed = report.committed == newest.index && newest.index >= changed.index;
    ///     let is_stable = !newest.configuration.is_joint();
    ///     let mut members = newest.configuration.members().iter();
    ///     let is_gone = members.all(|member| member.id != 3);
    ///     Ok::<_, raftkv::client::Error>(is_committed && is_stable && is_gone)
    /// };
    /// while !is_done()? {
    ///     thread::sleep(Duration::from_millis(10));
    /// }
    /// assert!(clerk.change_members(ChangeRequest::Promote(3), false).is_err());
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::No`] has the reason why the cluster refuses; then nothing was
    /// changed. [`Error::kind`] tells whether the change may have been made.
    pub fn change_members(
        &self,
        change: ChangeRequest,
        force: bool,
    ) -> Result<MembersChanged, Error> {
        members::change(&self.shared, change, force)
    }

    /// The options that this Clerk was made with.
    pub fn options(&self) -> &Options {
        &self.shared.options
    }

    /// Asks the leader to transfer its leadership to the given node, or without one to the node
    /// whose log is most up to date. Returns when the transfer has begun, not when it has
    /// succeeded.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::Unknown`] if the answer got lost.
    pub fn transfer(&self, to: Option<NodeId>) -> Result<(), Error> {
        self.shared.transfer(to)
    }

    /// Makes all replicas hash their state at one revision and compare the results. Returns that
    /// revision; each [`status`](Self::status) shows the node's
    /// [`StateDigest`](crate::wire::replica::StateDigest) when it is ready. Needs an administrator.
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn checkpoint(&self) -> Result<Revision, Error> {
        self.shared.checkpoint()
    }

    /// Sets the cluster's memory quota, and returns the revision from which it applies. If the
    /// store is above it, only an eviction policy deletes keys. Needs an administrator.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the quota may have been set.
    pub fn set_quota(&self, quota: Quota) -> Result<Revision, Error> {
        self.shared.maintain(Maintenance::Quota(quota))
    }

    /// Sets the size of the watch history, and returns the revision from which it applies. `None`
    /// returns to [`Limits::history_bytes`](crate::kv::Limits::history_bytes). A smaller size
    /// drops the oldest changes. Needs an administrator.
    ///
    /// # Errors
    /// [`Error::No`] for less than 1 MiB, and for more than 4 GiB or an eighth of the smallest
    /// member's memory. [`Error::kind`] tells whether the size may have been set.
    pub fn set_history_size(&self, bytes: Option<u64>) -> Result<Revision, Error> {
        self.shared.maintain(Maintenance::HistorySize { bytes })
    }

    /// Has the cluster record that a restore of keys begins. See [`Maintenance::Restore`].
    #[cfg(feature = "cli")]
    pub(crate) fn announce_restore(
        &self,
        database: u8,
        keys: u64,
        revision: Revision,
    ) -> Result<Revision, Error> {
        self.shared.maintain(Maintenance::Restore { database, keys, revision })
    }

    /// Returns a handle by which another thread can cancel this Clerk's calls.
    pub fn canceller(&self) -> Canceller {
        Canceller { shared: Arc::clone(&self.shared) }
    }

    #[cfg(feature = "cli")]
    pub(crate) fn transport(&self) -> Arc<dyn Transport> {
        self.shared.transport.clone()
    }

    /// Another Clerk over the same transport.
    #[cfg(all(test, feature = "cli"))]
    pub(crate) fn sibling(&self) -> Self {
        let transport = self.shared.transport.clone();
        Self::over(transport, self.servers(), self.options().clone())
            .expect("the servers are valid")
    }

    /// The counters of this Clerk since it was created.
    pub fn stats(&self) -> Stats {
        let state = self.shared.state.lock();
        Stats { leader_changes: state.routes.leader_changes(), ..state.stats }
    }

    /// The addresses of all servers that the Clerk knows: first those that its user named, then
    /// those that it learned from answers.
    pub fn servers(&self) -> Vec<String> {
        self.shared.state.lock().routes.servers().to_vec()
    }

    /// The address of the last known leader.
    pub fn leader(&self) -> Option<String> {
        let state = self.shared.state.lock();
        let leader = state.routes.leader()?;
        Some(state.routes.address(leader).to_string())
    }

    pub(super) fn query(&self, query: &Query) -> Result<Reply, Error> {
        #[cfg(feature = "cli")]
        if let Some(database) = self.database
            && *query != Query::Users
        {
            return self.query_in(database, query);
        }
        self.shared.query(codec::to_bytes(query))
    }
}

impl Drop for Clerk {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// An iterator over the pages of a range. Each step makes one request. Ends after the first error.
pub struct Pages<'a> {
    clerk: &'a Clerk,
    rest: Option<Scan>,
}

impl Iterator for Pages<'_> {
    type Item = Result<Page, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let scan = self.rest.take()?;
        let page = self.clerk.scan(scan.clone());
        if let Ok(Page { next: Some(start), .. }) = &page {
            let start = start.clone();
            self.rest = Some(Scan { start, ..scan });
        }
        Some(page)
    }
}

pub(super) fn own(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
