//! Sends typed commands and queries through a Clerk.

use std::fmt;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;

use super::{State, encoding};
use crate::client::{Clerk, Error, Options};
use crate::kv::Reply;

/// The blocking client of a cluster that replicates `S`. Threads may share it.
///
/// Like a [`Clerk`], it finds the leader, follows membership changes, and retries until its
/// [deadline](Options::deadline).
pub struct Client<S> {
    clerk: Clerk,
    state: PhantomData<fn() -> S>,
}

impl<S> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("clerk", &self.clerk).finish_non_exhaustive()
    }
}

impl<S: State> Client<S> {
    /// Creates a client for the cluster of these servers, `host:port` each. One is enough.
    ///
    /// # Errors
    /// [`Error::Servers`] if the list cannot be used.
    pub fn connect(servers: impl IntoIterator<Item: Into<String>>) -> Result<Self, Error> {
        Self::with_options(servers, Options::default())
    }

    /// Like [`connect`](Self::connect), with timeouts or TLS.
    ///
    /// # Errors
    /// [`Error::Servers`] if the list cannot be used.
    pub fn with_options(
        servers: impl IntoIterator<Item: Into<String>>,
        options: Options,
    ) -> Result<Self, Error> {
        Clerk::with_options(servers, options).map(Self::from)
    }

    /// Executes a command exactly once, however often it must be sent.
    ///
    /// # Errors
    /// Any [`Error`]. Check [`Error::kind`] before you call again: if the outcome is unknown, the
    /// cluster may have executed the command, and a new call would execute it a second time.
    pub fn apply(&self, command: &S::Command) -> Result<S::Reply, Error> {
        let value = encoding::encode_checked("command", command).map_err(unsent)?;
        let version = S::version_of(command);
        let encode = |ticket| encoding::versioned(version, encoding::command::<S>(ticket, &value));
        decoded(self.clerk.execute_encoded(&encode)?)
    }

    /// Reads the state, linearizably.
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn query(&self, query: &S::Query) -> Result<S::Answer, Error> {
        let value = encoding::encode_checked("query", query).map_err(unsent)?;
        decoded(self.clerk.query_encoded(encoding::query::<S>(&value))?)
    }

    /// For the status, membership changes and leadership transfers. The nodes refuse its requests
    /// on keys.
    pub fn clerk(&self) -> &Clerk {
        &self.clerk
    }
}

impl<S: State> From<Clerk> for Client<S> {
    fn from(clerk: Clerk) -> Self {
        Self { clerk, state: PhantomData }
    }
}

fn unsent(reason: String) -> Error {
    let server = "this client".into();
    Error::No { server, reason }
}

fn decoded<T: DeserializeOwned>(reply: Reply) -> Result<T, Error> {
    match reply {
        Reply::Value(bytes) => encoding::decode_reply(bytes.as_deref()),
        other => Err(Error::bad_answer(&other, "a request of an embedded state")),
    }
}
