//! Applies the [`handshake_rules`](super::handshake_rules), and records and logs their results.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::handshake_rules::{
    Exclusion, HandshakeConfig, HelloVerdict, OwnMembership, View, WelcomeVerdict, judge, learn,
    let_in, short,
};
use super::registry::PeerRegistry;
use crate::net::Advertised;
use crate::node::runtime::sync::Mutex;
use crate::raft::{DirectoryId, NodeId, Raft};
use crate::wire::handshake::{Hello, PeerWelcome, Standing, Welcome};

/// Handles a running node's incoming hellos and the welcomes from its peers.
pub struct HandshakeHandler {
    config: HandshakeConfig,
    registry: Arc<PeerRegistry>,
    announced: Arc<Advertised>,
    on_excluded: Box<dyn Fn(&Exclusion) + Send>,
    /// The verdicts that were logged already.
    logged: Mutex<Vec<WelcomeVerdict>>,
    /// The data directories of the founders that have answered as witnesses of this node's.
    witnesses: Mutex<BTreeMap<NodeId, DirectoryId>>,
}

impl HandshakeHandler {
    /// `on_excluded` runs on the event loop whenever a peer reports that this node is not a member.
    /// It must not block.
    pub fn new(
        config: HandshakeConfig,
        registry: Arc<PeerRegistry>,
        announced: Arc<Advertised>,
        on_excluded: Box<dyn Fn(&Exclusion) + Send>,
    ) -> Self {
        let handshake = Self {
            config,
            registry,
            announced,
            on_excluded,
            logged: Mutex::new(Vec::new()),
            witnesses: Mutex::new(BTreeMap::new()),
        };
        handshake.announce_admission();
        handshake
    }

    fn announce_admission(&self) {
        if self.registry.is_admitted() {
            self.announced.admit();
        }
    }

    /// Checks a hello against the core's state.
    pub fn judge(&self, hello: &Hello, raft: &Raft) -> HelloVerdict {
        self.notice(raft);
        self.announce_admission();
        judge(hello, &View::of(raft, &self.config, &self.registry))
    }

    /// The data directory with which this node first met another founder, whichever of them called.
    pub(crate) fn witnessed(&self, id: NodeId) -> Option<DirectoryId> {
        let recorded = self.registry.dir_of(id);
        recorded.or_else(|| self.witnesses.lock().get(&id).copied())
    }

    /// Stops announcing that this node founds its cluster, if the core's log has a configuration.
    pub fn notice(&self, raft: &Raft) {
        if self.config.founding != 0 && raft.configuration().index > 0 {
            self.announced.found_no_more();
        }
    }

    /// The welcome for a verdict; `None` until the caller is on disk, which wakes the event loop.
    pub fn answer(&self, verdict: HelloVerdict) -> Option<Welcome> {
        match verdict {
            HelloVerdict::Answered(welcome) => Some(welcome),
            HelloVerdict::Peer { who, address, greeted, welcome } => {
                if welcome.lineage != 0 {
                    self.registry.settled();
                }
                let witness_status = self.registry.meet(who.id, who.dir, greeted);
                let recorded_dir = self.registry.dir_of(who.id);
                let_in(witness_status, welcome, recorded_dir.zip(address))
            }
        }
    }

    /// Evaluates a welcome. Has no side effects, because it runs under the replica lock.
    pub fn learn(&self, welcome: &PeerWelcome, raft: &Raft) -> WelcomeVerdict {
        let own = OwnMembership {
            me: raft.member(),
            newest: raft.configuration(),
            committed: raft.committed_configuration(),
            member_index: self.config.member_index,
            is_admitted: self.registry.is_admitted() && !self.config.is_join_pending,
        };
        learn(welcome, &own)
    }

    /// Defers this founder's admission until `peer` welcomes it.
    pub(crate) fn note_objection(&self, peer: NodeId) {
        self.registry.set_objection(peer, true);
    }

    /// Acts on the verdict for a welcome from `address`.
    pub fn conclude(&self, verdict: WelcomeVerdict, welcome: &PeerWelcome, address: &str) {
        self.registry.set_objection(welcome.id, false);
        match verdict {
            WelcomeVerdict::Nothing => return,
            WelcomeVerdict::Witness => {
                self.witnesses.lock().entry(welcome.id).or_insert(welcome.dir);
                return self.registry.welcomed_by(welcome.id);
            }
            WelcomeVerdict::OtherDirectory | WelcomeVerdict::Outside | WelcomeVerdict::Removed => {}
        }

        self.log_once(verdict, welcome, address);
        let Standing::Stranger { configuration, known } = &welcome.standing else {
            return;
        };
        if verdict == WelcomeVerdict::OtherDirectory {
            return;
        }
        self.note_exclusion(&Exclusion {
            by: (welcome.id, address.to_string()),
            configuration: *configuration,
            known: known.clone(),
            was_member: verdict == WelcomeVerdict::Removed,
        });
    }

    fn note_exclusion(&self, exclusion: &Exclusion) {
        if !exclusion.was_member {
            self.registry.note_excluded_at(exclusion.configuration);
            self.announced.found_no_more();
        }
        (self.on_excluded)(exclusion);
    }

    fn log_once(&self, verdict: WelcomeVerdict, welcome: &PeerWelcome, address: &str) {
        let mut logged = self.logged.lock();
        if logged.contains(&verdict) {
            return;
        }
        logged.push(verdict);

        let by = welcome.id;
        let own = &self.config.address;
        let how = match &welcome.standing {
            Standing::Stranger { known: Some((Some(dir), at)), .. } => {
                format!("with another data directory, {} at {at}", short(*dir))
            }
            _ => "as a non-member".to_string(),
        };

        match verdict {
            WelcomeVerdict::Nothing | WelcomeVerdict::Witness => {}
            WelcomeVerdict::OtherDirectory => log::warn!(
                "node {by} at {address} knows this node, at {own}, {how}. A node that lost its \
                 directory has lost its votes and acknowledged entries, so it can rejoin only \
                 through a majority of the others. Start them, or bring the old directory back"
            ),
            WelcomeVerdict::Outside => log::warn!(
                "node {by} at {address} knows this node, at {own}, {how}: the cluster exists, and \
                 this node must join it"
            ),
            WelcomeVerdict::Removed => log::warn!(
                "node {by} at {address} knows this node, at {own}, {how} since a later membership \
                 change: this data directory was removed or replaced. Stop this node"
            ),
        }
    }
}
