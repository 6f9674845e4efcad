//! A node's figures as it sends them to an administrator.

#[cfg(feature = "cli")]
mod cluster;

use std::hash::Hash;
use std::net::SocketAddr;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use super::{Figures, Rank};
use crate::users::{Principal, UserLimits, Users};
#[cfg(feature = "cli")]
pub(crate) use cluster::ClusterLoad;

/// The body of the `Ask::Replay` that asks for a [`Report`]. It ends with the version of the
/// report. A node refuses another version as a malformed replay, whereas a new kind of request
/// would cost the client its connection.
pub const REQUEST: &[u8] = b"\x02load/2";

/// The most rows of a table.
const MAX_ROWS: usize = 200;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub commands: Vec<Row<()>>,
    /// The source of a key is the one that has used it most.
    pub keys: Vec<Row<Key>>,
    pub clients: Vec<Row<Client>>,
    pub users: Vec<User>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    pub is_admin: bool,
    pub limits: UserLimits,
    pub connections: u32,
    /// The time divided by the calls is the mean latency of the user's requests.
    pub latency: Figures,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row<T> {
    pub source: Source,
    pub of: T,
    /// Per second.
    pub figures: Figures,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Source {
    /// `None` for anonymous clients and for the nodes themselves.
    pub user: Option<String>,
    pub database: u8,
    pub command: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Key {
    pub name: Vec<u8>,
    /// Whether the key may be longer than `name`.
    pub is_cut: bool,
}

/// The connections from one host that have the same protocol and source.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Client {
    /// That of the busiest connection.
    pub address: SocketAddr,
    pub protocol: String,
    /// How many connections were sampled.
    pub connections: u32,
}

/// A user who has been removed is named by id.
pub fn name_of(principal: Principal, users: &Users) -> Option<String> {
    let id = principal.user()?;
    Some(users.get(id).map_or_else(|| format!("#{id}"), |user| user.name.clone()))
}

/// Sums the rows of each group, and ranks the groups. A group comes with its highest row, and the
/// number of its rows.
pub(super) fn top<R, G: Hash + Eq>(
    rows: impl IntoIterator<Item = (R, Figures)>,
    group_of: impl Fn(&R) -> G,
    rank: Rank,
) -> impl Iterator<Item = (R, Figures, u32)> {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by(|(_, left), (_, right)| rank(right).total_cmp(&rank(left)));

    let mut places = FxHashMap::default();
    let mut groups: Vec<(R, Figures, u32)> = Vec::new();
    for (row, figures) in rows {
        let place = *places.entry(group_of(&row)).or_insert(groups.len());
        if let Some((_, total, count)) = groups.get_mut(place) {
            total.add(figures, 1.0);
            *count += 1;
        } else {
            groups.push((row, figures, 1));
        }
    }

    groups.sort_by(|(_, left, _), (_, right, _)| rank(right).total_cmp(&rank(left)));
    groups.into_iter().take(MAX_ROWS)
}
