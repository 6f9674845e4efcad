//! How many clients of each node subscribe to each channel and pattern.
//!
//! `PUBLISH` and `PUBSUB` count over the cluster. Nodes report their counts under a lease, so those
//! of a node that has died stop counting.

use std::sync::Arc;

use crate::kv::key::Key;
use crate::kv::tree::Tree;
use crate::resp::binary::{Reader, put_number, put_string};
use crate::resp::glob::Pattern;

/// How long a node's report stays valid, in milliseconds of cluster time.
pub(crate) const LEASE_MS: u64 = 6000;
/// The maximum total size of one node's channel names and patterns. Subscriptions beyond it get
/// messages, but are not counted.
const MAX_BYTES: usize = 16 << 20;
/// The bytes charged per name in addition to its length. The length of a pattern is multiplied by
/// [`PATTERN_FACTOR`], because a compiled pattern is larger than its text.
const OVERHEAD: usize = 128;
const PATTERN_FACTOR: usize = 32;
const MAX_NODES: usize = 256;

/// The kind of a subscription. The numbers are stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Channel = 0,
    Pattern = 1,
    Shard = 2,
}

#[derive(Clone, Default)]
struct Node {
    /// The number of its last report. A delayed earlier one is ignored.
    report: u64,
    ends_ms: u64,
    /// Subscriber counts, keyed by the topic's number followed by the name.
    counts: Tree<Key, (u64, Option<Arc<Pattern>>)>,
    bytes: usize,
}

/// The reports of all nodes, keyed by a random id that a node chooses when it starts.
#[derive(Clone, Default)]
pub(in crate::kv) struct Subscribers(Tree<u64, Node>);

impl Node {
    fn set(&mut self, key: &[u8], count: u64) {
        let text = key.strip_prefix(&[Topic::Pattern as u8]);
        let weight = OVERHEAD + key.len() * text.map_or(1, |_| PATTERN_FACTOR);
        let old = self.counts.remove(key);
        self.bytes -= old.as_ref().map_or(0, |_| weight);
        if count > 0 && self.bytes + weight <= MAX_BYTES {
            let compile = || Pattern::new(text?).ok().map(Arc::new);
            let pattern = old.and_then(|(_, (_, pattern))| pattern).or_else(compile);
            self.counts
                .insert(Key::new(key), (count.min(u32::MAX.into()), pattern));
            self.bytes += weight;
        }
    }

    fn of_topic(
        &self,
        topic: Topic,
    ) -> impl Iterator<Item = (&[u8], &(u64, Option<Arc<Pattern>>))> {
        let all = self.counts.iter_from(self.counts.rank(&[topic as u8][..]));
        all.map_while(move |(key, count)| Some((key.strip_prefix(&[topic as u8])?, count)))
    }
}

impl Subscribers {
    /// Applies a report: changed counts, each with its topic's number before its name. Returns
    /// false if the node's earlier reports are gone, so that it must start afresh.
    pub fn report<'a>(
        &mut self,
        (id, report): (u64, u64),
        is_first: bool,
        counts: impl Iterator<Item = (&'a [u8], u64)>,
        now_ms: u64,
    ) -> bool {
        let over = self.0.iter().filter(|(_, node)| node.ends_ms < now_ms);
        for id in over.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.0.remove(&id);
        }
        let mut node = match self.0.get(&id) {
            Some(node) if node.report >= report => return true,
            None if !is_first || self.0.len() >= MAX_NODES => return false,
            _ => self
                .0
                .remove(&id)
                .filter(|_| !is_first)
                .map(|it| it.1)
                .unwrap_or_default(),
        };
        (node.report, node.ends_ms) = (report, now_ms.saturating_add(LEASE_MS));
        counts.for_each(|(key, count)| node.set(key, count));
        self.0.insert(id, node);
        true
    }

    fn live(&self, now_ms: u64) -> impl Iterator<Item = &Node> {
        self.0
            .iter()
            .map(|(_, node)| node)
            .filter(move |node| node.ends_ms >= now_ms)
    }

    pub fn count(&self, topic: Topic, name: &[u8], now_ms: u64) -> u64 {
        let key = [&[topic as u8], name].concat();
        self.live(now_ms)
            .filter_map(|node| Some(node.counts.get(&key[..])?.0))
            .sum()
    }

    /// The subscriptions to patterns that match a channel.
    pub fn count_matching(&self, channel: &[u8], now_ms: u64) -> u64 {
        let patterns = self
            .live(now_ms)
            .flat_map(|node| node.of_topic(Topic::Pattern));
        let matches =
            |pattern: &Option<Arc<Pattern>>| pattern.as_ref().is_some_and(|it| it.matches(channel));
        patterns
            .filter(|(_, (_, pattern))| matches(pattern))
            .map(|(_, (count, _))| count)
            .sum()
    }

    /// The names with subscribers, once for each node.
    pub fn names(&self, topic: Topic, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        self.live(now_ms)
            .flat_map(move |node| node.of_topic(topic).map(|(name, _)| name))
    }

    pub(super) fn size(&self) -> usize {
        10 + self
            .0
            .iter()
            .map(|(_, node)| 40 + node.bytes)
            .sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.0.len() as u64);
        for (id, node) in self.0.iter() {
            for number in [*id, node.report, node.ends_ms, node.counts.len() as u64] {
                put_number(out, number);
            }
            for (key, (count, _)) in node.counts.iter() {
                put_string(out, key);
                put_number(out, *count);
            }
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Option<Self> {
        let mut nodes = Tree::default();
        for _ in 0..input.count().filter(|count| *count <= MAX_NODES)? {
            let (id, report, ends_ms) = (input.number()?, input.number()?, input.number()?);
            let mut node = Node {
                report,
                ends_ms,
                ..Node::default()
            };
            for _ in 0..input.count()? {
                node.set(input.string()?, input.number()?);
            }
            nodes.insert(id, node);
        }
        Some(Self(nodes))
    }
}
