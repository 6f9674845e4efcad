//! Generates client operations of every kind, on few keys and with unique values.
//!
//! A write with an unknown outcome may take effect at any later time, so each one doubles the
//! checker's search space. A key is therefore replaced after a few such writes, and the number of
//! concurrent writers per key is limited.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::history::{Line, Outcome, Request};
use crate::sim::Random;

/// The prefix of the append-only keys.
pub const APPENDED: &str = "shop/a";
const MIXED: &str = "shop/m";
const COUNTER: &str = "shop/c";
const LARGE: &str = "shop/l";

/// The key prefixes, each with its number of active keys.
const PREFIXES: [(&str, usize); 4] = [(APPENDED, 3), (MIXED, 3), (COUNTER, 1), (LARGE, 2)];
/// A key is retired after this many writes with unknown outcomes.
const MAX_UNKNOWN: usize = 2;
/// A key is also retired after this many writes in total, so that values stay short.
const MAX_WRITES: usize = 300;
/// The maximum number of concurrent writes to a key.
const MAX_WRITERS: usize = 3;

const LARGE_BYTES: u64 = 16 << 10;

/// A key in use.
struct ActiveKey {
    key: String,
    prefix: &'static str,
    generation: u64,
    writers: usize,
    writes: usize,
    unknown: usize,
}

/// The keys that all clients share.
pub struct Keys {
    slots: Mutex<Vec<ActiveKey>>,
    all: Mutex<Vec<String>>,
    /// Makes clients write many large values, to grow the log or fill a disk.
    pub flood: AtomicBool,
}

impl Keys {
    pub fn new() -> Self {
        let each = |(prefix, count): (&'static str, usize)| {
            (0..count).map(move |number| ActiveKey {
                key: format!("{prefix}{number}-0"),
                prefix,
                generation: 0,
                writers: 0,
                writes: 0,
                unknown: 0,
            })
        };
        let slots: Vec<_> = PREFIXES.into_iter().flat_map(each).collect();
        let all = slots.iter().map(|slot| slot.key.clone()).collect();
        Self { slots: Mutex::new(slots), all: Mutex::new(all), flood: AtomicBool::new(false) }
    }

    /// All keys that were ever in use.
    pub fn all(&self) -> Vec<String> {
        self.all.lock().clone()
    }

    fn any(&self, random: &mut Random) -> String {
        let slots = self.slots.lock();
        random.pick(&slots).key.clone()
    }

    /// Picks a key with this prefix, unless all of them have the maximum number of writers.
    fn to_write(&self, prefix: &str, random: &mut Random) -> Option<String> {
        let mut slots = self.slots.lock();
        let is_available =
            |slot: &&mut ActiveKey| slot.prefix == prefix && slot.writers < MAX_WRITERS;
        let mut available: Vec<_> = slots.iter_mut().filter(is_available).collect();
        let chosen = random.below(available.len() as u64) as usize;
        let slot = available.get_mut(chosen)?;
        slot.writers += 1;
        Some(slot.key.clone())
    }

    /// Counts a completed write, and retires the key if it has reached a limit.
    fn written(&self, line: &Line) {
        let mut slots = self.slots.lock();
        // The key may have been retired in the meantime.
        let Some(slot) = slots.iter_mut().find(|slot| slot.key == line.request.key()) else {
            return;
        };
        slot.writers -= 1;
        slot.writes += 1;
        slot.unknown += usize::from(matches!(line.outcome, Outcome::Unknown(_)));
        if slot.unknown >= MAX_UNKNOWN || slot.writes >= MAX_WRITES {
            let (number, generation) =
                (slot.key.split('-').next().unwrap_or_default(), slot.generation + 1);
            *slot = ActiveKey {
                key: format!("{number}-{generation}"),
                prefix: slot.prefix,
                generation,
                writers: 0,
                writes: 0,
                unknown: 0,
            };
            self.all.lock().push(slot.key.clone());
        }
    }
}

/// The request generator of one client.
pub struct Workload<'a> {
    keys: &'a Keys,
    random: Random,
    client: usize,
    number: u64,
    /// The last value that this client read from each key.
    seen: BTreeMap<String, Option<String>>,
    /// The counter that this client has just read and will increment next.
    counting: Option<String>,
}

impl<'a> Workload<'a> {
    pub fn new(keys: &'a Keys, client: usize, seed: u64) -> Self {
        Self {
            keys,
            random: Random::new(seed),
            client,
            number: 0,
            seen: BTreeMap::new(),
            counting: None,
        }
    }

    /// Generates the next request. The caller must report its outcome to [`ended`](Self::ended).
    pub fn next(&mut self) -> Request {
        if let Some(request) = self.increment() {
            return request;
        }
        let flood = self.keys.flood.load(Ordering::Relaxed);
        let request = match self.random.below(100) {
            _ if flood && self.random.chance(0.3) => self.put(LARGE),
            0..30 => None,
            30..35 => {
                let key = self.keys.any(&mut self.random);
                return Request::LoggedGet { key };
            }
            35..60 => self.append(APPENDED),
            60..65 => self.append(MIXED),
            65..80 => self.put(MIXED),
            80..84 => self.delete(),
            84..92 => self.cas(),
            92..99 => {
                self.counting = self.keys.to_write(COUNTER, &mut self.random);
                let key = self.counting.clone();
                key.map(|key| Request::Get { key })
            }
            _ => self.put(LARGE),
        };
        request.unwrap_or_else(|| Request::Get { key: self.keys.any(&mut self.random) })
    }

    /// Records the outcome of the last request.
    pub fn ended(&mut self, line: &Line) {
        let key = line.request.key().to_string();
        if let Outcome::Value(value) | Outcome::Differs(value) = &line.outcome {
            // Bound the map, which would otherwise accumulate retired keys.
            if self.seen.len() > 100 {
                self.seen.clear();
            }
            self.seen.insert(key, value.clone());
        }
        if !line.request.is_read() {
            self.keys.written(line);
        }
    }

    fn value(&mut self, max_len: u64) -> String {
        self.number += 1;
        let filler = "x".repeat(self.random.below(max_len) as usize);
        format!("<{}.{}{filler}>", self.client, self.number)
    }

    fn append(&mut self, prefix: &str) -> Option<Request> {
        let key = self.keys.to_write(prefix, &mut self.random)?;
        let value = self.value(20);
        Some(Request::Append { key, value })
    }

    fn put(&mut self, prefix: &str) -> Option<Request> {
        let key = self.keys.to_write(prefix, &mut self.random)?;
        let value = self.value(if prefix == LARGE { LARGE_BYTES } else { 20 });
        Some(Request::Put { key, value })
    }

    fn delete(&mut self) -> Option<Request> {
        let key = self.keys.to_write(MIXED, &mut self.random)?;
        Some(Request::Delete { key })
    }

    fn cas(&mut self) -> Option<Request> {
        let key = self.keys.to_write(MIXED, &mut self.random)?;
        let expected = self.seen.get(&key).cloned().unwrap_or_default();
        let value = self.value(20);
        Some(Request::Cas { key, expected, value })
    }

    /// The second step of an increment: a compare-and-swap of the value that was read.
    fn increment(&mut self) -> Option<Request> {
        let key = self.counting.take()?;
        let expected = self.seen.get(&key).cloned().unwrap_or_default();
        let number: u64 = expected.as_deref().and_then(|text| text.parse().ok()).unwrap_or(0);
        let value = (number + 1).to_string();
        Some(Request::Cas { key, expected, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(workload: &mut Workload, request: Request, outcome: Outcome) {
        workload.ended(&Line { client: 1, called_us: 1, returned_us: 2, request, outcome });
    }

    #[test]
    fn a_key_is_retired_after_writes_with_unknown_outcomes() {
        let keys = Keys::new();
        let mut workload = Workload::new(&keys, 1, 1);
        let mut unknown: BTreeMap<String, usize> = BTreeMap::new();
        for _ in 0..1000 {
            let request = workload.next();
            if !request.is_read() {
                *unknown.entry(request.key().to_string()).or_default() += 1;
            }
            end(&mut workload, request, Outcome::Unknown("late".into()));
        }
        assert!(unknown.values().all(|count| *count <= MAX_UNKNOWN));
        assert!(unknown.keys().all(|key| keys.all().contains(key)));
    }

    #[test]
    fn concurrent_writers_per_key_are_limited() {
        let keys = Keys::new();
        let mut in_flight: BTreeMap<String, usize> = BTreeMap::new();
        for client in 0..100 {
            let mut workload = Workload::new(&keys, client, client as u64);
            let request = workload.next();
            if !request.is_read() {
                *in_flight.entry(request.key().to_string()).or_default() += 1;
            }
        }
        assert!(in_flight.values().all(|count| *count <= MAX_WRITERS));
    }

    #[test]
    fn the_same_seed_generates_the_same_requests() {
        let run = || {
            let keys = Keys::new();
            let mut workload = Workload::new(&keys, 1, 7);
            let mut asked = Vec::new();
            for _ in 0..200 {
                let request = workload.next();
                asked.push(request.clone());
                end(&mut workload, request, Outcome::NotExecuted("no".into()));
            }
            asked
        };
        assert_eq!(run(), run());
    }
}
