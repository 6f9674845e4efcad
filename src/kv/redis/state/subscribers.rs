//! How many clients of each node subscribe to each channel and pattern.
//!
//! `PUBLISH` and `PUBSUB` count over the cluster. Nodes report their counts under a lease, so those
//! of a node that has died stop counting.
//!
//! Besides the total of a name, a node reports how many of them belong to each [`Subscriber`] that
//! has logged in. From cluster version 8, these counts tell how many clients may hear a message.
//! Earlier releases store them like the names of an unknown topic, so all replicas agree.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::kv::data::key::Key;
use crate::kv::data::tree::Tree;
use crate::kv::policy::budget;
use crate::resp::binary::{Reader, put_number, put_string};
use crate::resp::glob::Pattern;
use crate::resp::glob::index::{Anchor, PatternIndex};
use crate::users::Principal;
use crate::users::channels::Subscriber;

/// How long a node's report stays valid, in milliseconds of cluster time.
pub(crate) const LEASE_MS: u64 = 6000;
/// The maximum total size of one node's channel names and patterns. Subscriptions beyond it get
/// messages, but are not counted.
pub(crate) const MAX_BYTES: usize = 16 << 20;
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

impl Topic {
    /// What a name of this length counts against [`MAX_BYTES`].
    pub fn weight(self, len: usize) -> usize {
        let factor = if self == Self::Pattern { PATTERN_FACTOR } else { 1 };
        OVERHEAD + (1 + len) * factor
    }

    /// The key of a name's total in a report.
    pub fn total_key(self, name: &[u8]) -> Vec<u8> {
        [&[self as u8], name].concat()
    }

    /// The key of a subscriber's count in a report; `None` for an anonymous one.
    pub fn subscriber_key(self, name: &[u8], subscriber: Subscriber) -> Option<Vec<u8>> {
        let user = subscriber.principal.user()?;
        let mut key = self.subscriber_prefix(name);
        put_number(&mut key, user);
        put_number(&mut key, subscriber.databases.into());
        Some(key)
    }

    fn subscriber_prefix(self, name: &[u8]) -> Vec<u8> {
        let mut prefix = vec![Self::Shard as u8 + 1 + self as u8];
        put_string(&mut prefix, name);
        prefix
    }
}

/// The number of subscriptions of each subscriber.
pub(in crate::kv) type Audience = BTreeMap<Subscriber, u64>;

/// A pattern and its place in [`Node::patterns`]; `None` for a channel or an invalid pattern.
type Indexed = Option<(Arc<Pattern>, Anchor)>;

#[derive(Clone, Default)]
struct Node {
    /// The number of its last report. A delayed earlier one is ignored.
    report: u64,
    ends_ms: u64,
    /// Subscriber counts, by [total](Topic::total_key) and by [subscriber](Topic::subscriber_key).
    counts: Tree<Key, (u64, Indexed)>,
    /// The keys and totals of the patterns again, to find those that match a channel.
    patterns: PatternIndex<(Key, u64)>,
    bytes: usize,
}

/// The reports of all nodes, keyed by a random id that a node chooses when it starts.
#[derive(Clone, Default)]
pub(in crate::kv) struct Subscribers(Tree<u64, Node>);

impl Node {
    fn set(&mut self, key: &[u8], count: u64) {
        let text = key.strip_prefix(&[Topic::Pattern as u8]);
        // Compiling and indexing a pattern take far longer than storing a name.
        budget::work(1000 + text.map_or(0, |text| 2000 + 200 * text.len()));
        let weight = OVERHEAD + key.len() * text.map_or(1, |_| PATTERN_FACTOR);

        let old = self.counts.remove(key);
        self.bytes -= old.as_ref().map_or(0, |_| weight);
        let old = old.and_then(|(_, (_, indexed))| indexed);
        if let Some((pattern, anchor)) = &old {
            self.patterns.remove(pattern, *anchor);
        }

        if count > 0 && self.bytes + weight <= MAX_BYTES {
            let count = count.min(u32::MAX.into());
            let compile = || Pattern::new(text?).ok().map(Arc::new);
            let pattern = old.map(|(pattern, _)| pattern).or_else(compile);
            let key = Key::new(key);
            let indexed = pattern.map(|pattern| {
                (pattern.clone(), self.patterns.insert(pattern, (key.clone(), count)))
            });
            self.counts.insert(key, (count, indexed));
            self.bytes += weight;
        }
    }

    fn add_audience(&self, topic: Topic, name: &[u8], audience: &mut Audience) {
        let prefix = topic.subscriber_prefix(name);
        budget::search(self.counts.len(), prefix.len());
        for (key, (count, _)) in self.counts.iter_from(self.counts.rank(&prefix[..])) {
            let Some(mut rest) = key.strip_prefix(&prefix[..]).map(Reader) else {
                break;
            };
            budget::work(200 + prefix.len() / 16);
            if let (Some(user), Some(databases)) = (rest.number(), rest.number()) {
                let subscriber =
                    Subscriber { principal: Principal::NodeFor(user), databases: databases as u16 };
                *audience.entry(subscriber).or_default() += *count;
            }
        }
    }

    /// The rank of the first name of the topic with this number.
    fn start(&self, topic: u8) -> usize {
        self.counts.rank(&[topic][..])
    }

    fn names(&self, topic: Topic) -> impl Iterator<Item = &[u8]> {
        let all = self.counts.iter_from(self.start(topic as u8));
        all.map_while(move |(key, _)| key.strip_prefix(&[topic as u8]))
    }
}

impl Subscribers {
    /// Applies a report: changed counts, each with its key. Returns false if the node's earlier
    /// reports are gone, so that it must start afresh.
    pub fn report<'a>(
        &mut self,
        id: u64,
        report: u64,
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
            _ => self.0.remove(&id).filter(|_| !is_first).map(|(_, node)| node).unwrap_or_default(),
        };

        node.report = report;
        node.ends_ms = now_ms.saturating_add(LEASE_MS);
        counts.for_each(|(key, count)| node.set(key, count));
        self.0.insert(id, node);
        true
    }

    fn live(&self, now_ms: u64) -> impl Iterator<Item = &Node> {
        self.0.iter().map(|(_, node)| node).filter(move |node| node.ends_ms >= now_ms)
    }

    pub fn count(&self, topic: Topic, name: &[u8], now_ms: u64) -> u64 {
        let key = topic.total_key(name);
        self.live(now_ms).filter_map(|node| Some(node.counts.get(&key[..])?.0)).sum()
    }

    /// The subscriptions to patterns that match a channel.
    pub fn count_matching(&self, channel: &[u8], now_ms: u64) -> u64 {
        let counts =
            |node: &Node| node.patterns.matching(channel).map(|(_, count)| count).sum::<u64>();
        self.live(now_ms).map(counts).sum()
    }

    /// Who has the subscriptions of [`count`](Self::count), and with `has_patterns` also those of
    /// [`count_matching`](Self::count_matching).
    pub fn audience(
        &self,
        topic: Topic,
        channel: &[u8],
        has_patterns: bool,
        now_ms: u64,
    ) -> Audience {
        let mut audience = Audience::new();
        for node in self.live(now_ms) {
            node.add_audience(topic, channel, &mut audience);
            if has_patterns {
                for (key, _) in node.patterns.matching(channel) {
                    node.add_audience(Topic::Pattern, &key[1..], &mut audience);
                }
            }
        }
        audience
    }

    /// What [`count_matching`](Self::count_matching) charges to the budget. The patterns that it
    /// tries differ between replicas, so this counts as many as a node's limits on subscriptions
    /// make likely.
    pub fn matching_work(&self, channel: &[u8], now_ms: u64) -> usize {
        let work = |node: &Node| {
            let patterns = node.start(Topic::Shard as u8) - node.start(Topic::Pattern as u8);
            300 + patterns.min(1024 + 16 * channel.len()) * (20 + 3 * channel.len())
        };
        self.live(now_ms).map(work).sum()
    }

    /// How many [`names`](Self::names) there are, in O(log n).
    pub fn name_count(&self, topic: Topic, now_ms: u64) -> usize {
        let count = |node: &Node| node.start(topic as u8 + 1) - node.start(topic as u8);
        self.live(now_ms).map(count).sum()
    }

    /// The names with subscribers, once for each node.
    pub fn names(&self, topic: Topic, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        self.live(now_ms).flat_map(move |node| node.names(topic))
    }

    pub(super) fn size(&self) -> usize {
        10 + self.0.iter().map(|(_, node)| 40 + node.bytes).sum::<usize>()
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
            let id = input.number()?;
            let report = input.number()?;
            let ends_ms = input.number()?;
            let mut node = Node { report, ends_ms, ..Node::default() };
            for _ in 0..input.count()? {
                node.set(input.string()?, input.number()?);
            }
            nodes.insert(id, node);
        }
        Some(Self(nodes))
    }
}
