//! Who hears whom on a pub/sub channel.
//!
//! A channel needs the permission of a key with its name. A message passes between two clients of
//! one database if their grants hold there. It passes between databases only if the grants of both
//! clients hold in all databases. So a grant in one database reaches no other application, and
//! without such grants, channels ignore databases as in Redis.

use std::sync::LazyLock;

use super::{DATABASES, Principal, Range, Right, Users, shortened};

/// How the channels of keyspace notifications begin.
const NOTIFICATIONS: [&str; 2] = ["__keyspace@", "__keyevent@"];

/// [`NOTIFICATIONS`] up to the key or the event, for each database.
static NOTIFICATIONS_IN: LazyLock<[[String; 2]; DATABASES as usize]> = LazyLock::new(|| {
    std::array::from_fn(|number| NOTIFICATIONS.map(|prefix| format!("{prefix}{number}__:")))
});

/// Client libraries subscribe to these by themselves, for invalidations and for the events of
/// Sentinel. What a node sends there needs no grant.
#[rustfmt::skip]
const ANNOUNCEMENTS: [&str; 14] = [
    "__redis__:invalidate", "+switch-master", "switch-master", "+sentinel", "+slave", "+replica",
    "+slave-reconf-done", "+replica-reconf-done", "+sdown", "-sdown", "+odown", "-odown", "+reboot",
    "+failover-end",
];

/// Where a message was published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    /// `None` below cluster version 8, where only grants in all databases cover channels.
    pub database: Option<u8>,
    /// Whether the publisher's grant holds in all databases.
    pub is_cluster_wide: bool,
}

/// Who has made a subscription, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subscriber {
    pub principal: Principal,
    /// A bit for each database that was selected when the client subscribed to the name.
    pub databases: u16,
}

/// The channels that a subscription can match.
#[derive(Clone, Copy)]
pub(crate) struct Channels<'a> {
    pub start: &'a [u8],
    /// Whether more can follow `start`, as after the literal prefix of a pattern.
    pub is_prefix: bool,
}

impl Channels<'_> {
    /// What can follow `prefix` in these channels; `None` if none of them begins with it.
    fn after(self, prefix: &[u8]) -> Option<Self> {
        let start = if self.is_prefix && prefix.starts_with(self.start) {
            &[][..]
        } else {
            self.start.strip_prefix(prefix)?
        };
        Some(Self { start, ..self })
    }

    fn include(self, channel: &[u8]) -> bool {
        self.after(channel).is_some_and(|rest| rest.start.is_empty())
    }
}

/// Whether clients take a message on this channel for the node's. No grant in a single database
/// covers it: a forged `+switch-master` would redirect the clients of other applications.
fn is_reserved(channel: &[u8]) -> bool {
    NOTIFICATIONS.iter().any(|prefix| channel.starts_with(prefix.as_bytes()))
        || ANNOUNCEMENTS.iter().any(|name| channel == name.as_bytes())
}

impl Users {
    /// Whether `test` accepts a prefix on which the principal has the right. The database is as in
    /// [`allow_in`](Self::allow_in).
    fn has_prefix(
        &self,
        database: Option<u8>,
        principal: Principal,
        right: Right,
        test: impl Fn(&[u8]) -> bool,
    ) -> bool {
        let Some(user) = self.of(principal) else {
            return self.allow_all(principal).is_ok();
        };
        let mut grants = self.key_grants(user, database);
        grants.any(|grant| grant.right >= right && test(&grant.prefix))
            && !self.limits(user.id).is_suspended()
    }

    /// Requires a right on a channel for a client of a database.
    pub(crate) fn allow_channel(
        &self,
        database: u8,
        principal: Principal,
        right: Right,
        channel: &[u8],
    ) -> Result<Origin, String> {
        let database = self.is_v8_or_newer().then_some(database);
        let is_cluster_wide =
            self.has_prefix(None, principal, right, |prefix| channel.starts_with(prefix));
        if !is_cluster_wide {
            let place = database.filter(|_| !is_reserved(channel));
            self.allow_in(place, principal, right, Range::one(channel))?;
        }
        Ok(Origin { database, is_cluster_wide })
    }

    /// Whether a subscriber of the channel gets a message.
    pub(crate) fn hears(&self, subscriber: Subscriber, channel: &[u8], origin: Origin) -> bool {
        let shared = origin.database.filter(|number| subscriber.databases & (1 << *number) != 0);
        let place = shared.filter(|_| !is_reserved(channel));
        let covers = |prefix: &[u8]| channel.starts_with(prefix);
        (shared.is_some() || origin.is_cluster_wide)
            && self.has_prefix(place, subscriber.principal, Right::Read, covers)
    }

    /// Refuses a subscription in a database if nothing could ever be delivered to it.
    pub(crate) fn allow_subscription(
        &self,
        database: u8,
        principal: Principal,
        channels: Channels<'_>,
    ) -> Result<(), String> {
        self.authorize(principal, |user| {
            let may_read = |place: Option<u8>, names: Channels<'_>| {
                self.has_prefix(place, principal, Right::Read, |prefix| {
                    names.after(prefix).is_some()
                })
            };
            let is_notified = |number: u8| {
                let starts = NOTIFICATIONS_IN[usize::from(number)].each_ref();
                let [keys, events] = starts.map(|start| channels.after(start.as_bytes()));
                let any_key = Channels { start: b"", is_prefix: true };
                let keys = events.map(|_| any_key).or(keys);
                keys.is_some_and(|keys| may_read(Some(number), keys))
            };

            let place = (self.is_v8_or_newer() && !is_reserved(channels.start)).then_some(database);
            if may_read(place, channels)
                || ANNOUNCEMENTS.iter().any(|name| channels.include(name.as_bytes()))
                || (0..DATABASES).any(is_notified)
            {
                return Ok(());
            }

            let star = if channels.is_prefix { "*" } else { "" };
            let place = match place {
                _ if self.database_grants(user.id).is_empty() => String::new(),
                Some(number) => format!(" in database {number}"),
                None if self.is_v8_or_newer() => String::new(),
                None => ": that needs a grant for all databases, or cluster version 8".into(),
            };
            let name = shortened(channels.start);
            Err(format!("user \"{}\" may not read \"{name}{star}\"{place}", user.name))
        })
    }
}
