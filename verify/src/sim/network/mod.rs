//! The simulated network: delays, duplicates and drops packets between nodes and clients.
//!
//! The quality of each direction of each link is drawn separately, so that a run may have one bad
//! direction. A cut link drops every packet. A clogged link buffers all packets, and delivers them
//! together when it clears.

mod bandwidth;
pub(crate) mod delivery;
pub(crate) mod handshake;

use std::collections::BTreeSet;

use super::Time;
use super::scenarios::lab::NetworkRules;
use super::world::capacity::Pipe;
use super::world::random::Random;

/// A network endpoint: the nodes from 0, then the clients.
pub(super) type Place = usize;

/// The kind of a packet. The course's network treats the two differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Request,
    Reply,
}

/// The loss rate of a link that stays lossy after the fault phase.
const LOSSY: f64 = 0.2;

/// The error rates and delays of a link.
#[derive(Clone, Debug)]
pub(super) struct Quality {
    pub loss: f64,
    /// The probability that a bit of a peer message flips in transit.
    pub corruption: f64,
    pub duplicate: f64,
    pub min_delay: Time,
    pub mean_delay: Time,
    /// Whether packets may overtake each other.
    pub reorder: bool,
}

impl Quality {
    /// Fast links without loss.
    pub fn good() -> Self {
        Self {
            loss: 0.0,
            corruption: 0.0,
            duplicate: 0.0,
            min_delay: 500,
            mean_delay: 2000,
            reorder: false,
        }
    }
}

struct Link {
    quality: Quality,
    /// Unless packets may be reordered, none arrives before this time.
    last_arrival: Time,
    cut_until: Time,
    clogged_until: Time,
    /// The control connection, and the bulk connection for entries and snapshots.
    connections: [Pipe; 2],
}

/// All links.
pub(super) struct Network {
    places: usize,
    links: Vec<Link>,
    /// The endpoints that stay isolated after the fault phase.
    severed: BTreeSet<Place>,
    /// If set, these rules replace the quality of every link.
    pub rules: Option<NetworkRules>,
}

impl Network {
    pub fn new(places: usize, quality: &Quality, random: &mut Random) -> Self {
        let mut link = || {
            let mut quality = quality.clone();
            // Most links are alike, some are perfect and some are much worse.
            match random.below(8) {
                0 => quality.loss = 0.0,
                1 => quality.loss = (quality.loss * 4.0).min(0.6),
                2 => quality.mean_delay *= 4,
                _ => {}
            }
            Link {
                quality,
                last_arrival: 0,
                cut_until: 0,
                clogged_until: 0,
                connections: Default::default(),
            }
        };
        Self {
            places,
            links: (0..places * places).map(|_| link()).collect(),
            severed: BTreeSet::new(),
            rules: None,
        }
    }

    fn link(&mut self, from: Place, to: Place) -> &mut Link {
        &mut self.links[from * self.places + to]
    }

    pub fn cut(&mut self, from: Place, to: Place, until: Time) {
        let link = self.link(from, to);
        link.cut_until = link.cut_until.max(until);
    }

    /// Ends a cut.
    pub fn mend(&mut self, from: Place, to: Place) {
        self.link(from, to).cut_until = 0;
    }

    pub fn clog(&mut self, from: Place, to: Place, until: Time) {
        self.link(from, to).clogged_until = until;
    }

    /// Ends all faults: every link is fast and loses nothing.
    pub fn heal(&mut self) {
        for link in &mut self.links {
            link.quality = Quality {
                loss: 0.0,
                corruption: 0.0,
                duplicate: 0.0,
                min_delay: 200,
                mean_delay: 300,
                reorder: false,
            };
            link.cut_until = 0;
            link.clogged_until = 0;
            link.last_arrival = 0;
        }
    }

    /// Makes a link permanently lossy.
    pub fn make_lossy(&mut self, from: Place, to: Place) {
        self.link(from, to).quality.loss = LOSSY;
    }

    /// The links that lose packets.
    pub fn lossy(&self) -> Vec<(Place, Place)> {
        let links = self.links.iter().enumerate();
        let lossy = links.filter(|(_, link)| link.quality.loss > 0.0);
        lossy.map(|(at, _)| (at / self.places, at % self.places)).collect()
    }

    /// Draws whether a packet is corrupted in transit.
    pub fn corrupts(&mut self, from: Place, to: Place, random: &mut Random) -> bool {
        let corruption = self.link(from, to).quality.corruption;
        corruption > 0.0 && random.chance(corruption)
    }

    /// Isolates an endpoint permanently.
    pub fn sever(&mut self, place: Place) {
        self.severed.insert(place);
    }

    pub fn is_cut(&mut self, from: Place, to: Place, now: Time) -> bool {
        let severed = self.severed.contains(&from) || self.severed.contains(&to);
        severed || self.link(from, to).cut_until > now
    }

    /// The arrival time of a packet sent at the future time `at`; `None` if it is lost. It is not
    /// ordered with other packets.
    pub fn stray(
        &mut self,
        (from, to): (Place, Place),
        at: Time,
        random: &mut Random,
    ) -> Option<Time> {
        let quality = &self.link(from, to).quality;
        let delay = quality.min_delay + random.exponential(quality.mean_delay);
        let lost = random.chance(quality.loss) || self.is_cut(from, to, at);
        (!lost).then_some(at + delay)
    }

    /// The arrival times of a packet sent now: none if it is lost, two if it is duplicated.
    pub fn arrivals(
        &mut self,
        (from, to, kind): (Place, Place, Kind),
        now: Time,
        random: &mut Random,
    ) -> Vec<Time> {
        if self.is_cut(from, to, now) {
            return Vec::new();
        }
        if let Some(rules) = &mut self.rules {
            return rules.arrival((from, to, kind), now, random).into_iter().collect();
        }
        let link = self.link(from, to);
        if random.chance(link.quality.loss) {
            return Vec::new();
        }
        let copies = 1 + usize::from(random.chance(link.quality.duplicate));
        let mut arrivals = Vec::with_capacity(copies);
        for copy in 0..copies {
            let quality = &link.quality;
            // A duplicate may arrive much later than the original.
            let mean = quality.mean_delay * if copy == 0 { 1 } else { 10 };
            let delay = quality.min_delay + random.exponential(mean);
            let mut at = now.max(link.clogged_until) + delay;
            if !quality.reorder && copy == 0 {
                at = at.max(link.last_arrival);
                link.last_arrival = at;
            }
            arrivals.push(at);
        }
        arrivals
    }
}
