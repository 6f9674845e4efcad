//! Keeps the reservations within the cluster's quota, from cluster version 8.
//!
//! Every setting that concerns a quota passes [`Keyspace::change_settings`], which divides the
//! cluster's quota again. No write does, so no database can take the room of another. The limits of
//! all [shares](super::shares) add up to at most the cluster's quota, and writes that are exempt
//! from a limit end at its [`ceiling`](crate::kv::policy::quota::ceiling).
//!
//! An administrator's setting is refused if the reservations would no longer fit. A fall of the
//! automatic quota cannot be refused, so it lowers them, those of caches first. They return when
//! the quota rises, or with a step of the leader once deletions have made room for all of them.

use super::Keyspace;
use super::evict::unevictable_bytes;
use super::shares::Share;
use crate::kv::policy::quota::quota_for;
use crate::users::DATABASES;

const UNLIMITED: u64 = u64::MAX;

/// Fractions of the cluster's quota. A reservation keeps this much before any other gets more, so
/// a small database stays writable beside an overfull one. A cache keeps less.
const FLOOR: u64 = 16;
const CACHE_FLOOR: u64 = 64;
/// Caches give way until the databases without a quota can grow by this fraction.
const HEADROOM: u64 = 8;

const ROUNDS: usize = 5;

#[derive(Clone, Copy)]
pub(in crate::kv) struct Division {
    /// The cluster's quota unless `maxmemory` overrides it.
    base: u64,
    /// The room that the administrator's settings have left to the databases without a quota. They
    /// never get more than that at the expense of a reservation.
    unreserved: u64,
    /// The limit of each database whose reservation is lowered, and else [`UNLIMITED`].
    lowered: [u64; DATABASES as usize],
}

impl Division {
    /// The part of a database's quota that is in force.
    pub(super) fn limit(&self, database: u8, quota: u64) -> u64 {
        quota.min(self.lowered[usize::from(database)])
    }

    fn is_lowered(&self) -> bool {
        self.lowered != [UNLIMITED; DATABASES as usize]
    }

    /// Lists the fields for snapshots and digests, since replicas must agree on every limit.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        [self.base, self.unreserved].into_iter().chain(self.lowered)
    }

    pub fn from_numbers<E>(mut next: impl FnMut() -> Result<u64, E>) -> Result<Self, E> {
        let mut division =
            Self { base: next()?, unreserved: next()?, lowered: [UNLIMITED; DATABASES as usize] };
        for limit in &mut division.lowered {
            *limit = next()?;
        }
        Ok(division)
    }
}

/// What a share asks for in each round of a division, and what it has got.
struct Claim {
    share: Share,
    targets: [u64; ROUNDS],
    granted: u64,
}

/// Serves the rounds in order. If one cannot be served in full, its claims get equal parts, and
/// small claims are met.
fn grant(claims: &mut [Claim], mut remaining: u64) {
    for round in 0..ROUNDS {
        let lack = |claim: &Claim| claim.targets[round].saturating_sub(claim.granted);
        claims.sort_by_key(lack);
        for (waiting, claim) in (1..=claims.len() as u64).rev().zip(claims.iter_mut()) {
            let part = lack(claim).min(remaining / waiting);
            claim.granted += part;
            remaining -= part;
        }
    }
}

impl Keyspace {
    /// The cluster's quota. `None` if there is none, and below cluster version 8.
    pub(super) fn divided_quota(&self) -> Option<u64> {
        let base = self.division.as_ref()?.base;
        Some(self.eviction.maxmemory.unwrap_or(base)).filter(|bytes| *bytes < UNLIMITED)
    }

    /// Sets the cluster's quota that `maxmemory` may override, as part of a
    /// [change](Self::change_settings).
    pub fn set_base_quota(&mut self, bytes: Option<u64>) {
        if let Some(division) = &mut self.division {
            division.base = bytes.unwrap_or(UNLIMITED);
        }
    }

    /// Begins the division at the raise to cluster version 8, or follows the automatic quota.
    pub fn follow_base_quota(&mut self, bytes: Option<u64>) {
        let base = bytes.unwrap_or(UNLIMITED);
        match &mut self.division {
            Some(division) if division.base == base => return,
            Some(division) => division.base = base,
            None => {
                self.division = Some(Division {
                    base,
                    unreserved: UNLIMITED,
                    lowered: [UNLIMITED; DATABASES as usize],
                });
                self.note_unreserved();
            }
        }
        self.divide();
    }

    /// Makes an administrator's change of a quota or a policy. After an error nothing has changed.
    pub fn change_settings(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut changed = self.clone();
        change(&mut changed)?;

        let lacking = changed.shortfall();
        let quota = changed.divided_quota().unwrap_or(UNLIMITED);
        let was_lowered = self.division.as_ref().is_some_and(Division::is_lowered);
        // Reservations that do not fit already must not prevent the settings that repair them.
        let is_cause = quota < self.divided_quota().unwrap_or(UNLIMITED)
            || self.shortfall() == 0 && changed.reserved() > self.reserved()
            || !was_lowered && changed.reserved() > quota;
        if lacking > 0 && is_cause && changed.reserved() > 0 {
            return Err(format!(
                "with this setting the cluster's quota is {quota} bytes, and the quotas of single \
                 databases and the keys of the others need {lacking} more; lower their quotas \
                 first (kvcli --db N quota)"
            ));
        }

        if lacking == 0 || !was_lowered {
            changed.note_unreserved();
        }
        changed.divide();
        *self = changed;
        Ok(())
    }

    /// The least limit that covers what a share cannot evict.
    pub(super) fn needed_by(&self, share: Share) -> u64 {
        quota_for(unevictable_bytes(self, share))
    }

    /// The sum of the databases' quotas. An overfull database counts with what it needs.
    fn claimed(&self) -> u64 {
        let claim = |(database, quota): (u8, u64)| quota.max(self.needed_by(Share::Own(database)));
        self.own_quotas().map(claim).fold(0, u64::saturating_add)
    }

    /// By how many bytes the cluster's quota is too small for the reservations.
    fn shortfall(&self) -> u64 {
        let needed = self.claimed().saturating_add(self.needed_by(Share::Shared));
        needed.saturating_sub(self.divided_quota().unwrap_or(UNLIMITED))
    }

    fn note_unreserved(&mut self) {
        let room = self.divided_quota().and_then(|quota| quota.checked_sub(self.reserved()));
        if let Some(division) = &mut self.division {
            division.unreserved = room.unwrap_or(UNLIMITED);
        }
    }

    /// Whether a reservation is lowered although all of them fit again. They return together,
    /// because a division after every deletion would move the limits with each write.
    pub fn can_restore_reservations(&self) -> bool {
        self.division.as_ref().is_some_and(Division::is_lowered)
            && self.divided().is_some_and(|division| !division.is_lowered())
    }

    pub fn restore_reservations(&mut self) {
        if self.can_restore_reservations() {
            self.divide();
        }
    }

    fn divide(&mut self) {
        self.division = self.divided();
    }

    /// The division for the current settings and keys.
    fn divided(&self) -> Option<Division> {
        let mut division = self.division?;
        division.lowered.fill(UNLIMITED);

        if let Some(cluster) = self.divided_quota() {
            let mut claims = self.claims(cluster, division.unreserved);
            grant(&mut claims, cluster);
            for claim in claims {
                if let Share::Own(database) = claim.share
                    && Some(claim.granted) < self.eviction_of(database).maxmemory
                {
                    division.lowered[usize::from(database)] = claim.granted;
                }
            }
        }
        Some(division)
    }

    /// The rounds serve: a floor for each reservation; data that cannot be evicted; the
    /// reservations without eviction; headroom for the databases without a quota; the caches.
    ///
    /// No share claims more than the settings gave it. The excess of a database that the raise has
    /// put above its quota therefore lowers no reservation.
    fn claims(&self, cluster: u64, unreserved: u64) -> Vec<Claim> {
        let mut claims = Vec::new();
        let shared = self.needed_by(Share::Shared).min(unreserved);
        let mut without_caches = shared;

        for (database, quota) in self.own_quotas() {
            let share = Share::Own(database);
            let needed = self.needed_by(share).min(quota);
            let targets = if self.may_evict_in(share) {
                [quota.min(cluster / CACHE_FLOOR), needed, 0, 0, quota]
            } else {
                [quota.min(cluster / FLOOR), needed, quota, 0, 0]
            };
            without_caches = without_caches.saturating_add(needed.max(targets[2]));
            claims.push(Claim { share, targets, granted: 0 });
        }

        let room = unreserved.min(unevictable_bytes(self, Share::Shared) + cluster / HEADROOM);
        // Reservations that cannot be met anyway must not stop the databases without a quota.
        let early = if without_caches > cluster { room } else { 0 };
        claims.push(Claim {
            share: Share::Shared,
            targets: [0, shared, early, room, 0],
            granted: 0,
        });
        claims
    }
}
