use super::*;
use crate::raft::{Configuration, Member, MemberRole};
use crate::wire::handshake::VERSION;

const MACHINE: &str = "a machine";

fn who(id: NodeId, dir: DirectoryId) -> MemberId {
    MemberId { id, dir }
}

fn founding() -> LoggedConfiguration {
    let members = (1..=3).map(|id| (id, format!("host{id}:1")));
    LoggedConfiguration::founding(Configuration::founding(members))
}

/// A configuration of the log with these members; a directory 0 stands for an empty seat.
fn logged(index: Index, members: &[(NodeId, DirectoryId)]) -> LoggedConfiguration {
    let member = |&(id, dir): &(NodeId, DirectoryId)| Member {
        id,
        dir: (dir != 0).then_some(dir),
        address: format!("host{id}:1"),
        role: MemberRole::Voter,
    };
    let configuration = Configuration::of(7, members.iter().map(member).collect(), Vec::new());
    LoggedConfiguration { index, configuration }
}

fn view<'a>(newest: &'a LoggedConfiguration, committed: &'a LoggedConfiguration) -> View<'a> {
    View {
        cluster: "test",
        machine: MACHINE,
        max_version: 1,
        own: who(1, 10),
        newest,
        committed,
        founding: match newest.index {
            0 => founding_digest([1, 2, 3]),
            _ => 0,
        },
        is_blank: false,
    }
}

/// The hello of node 2 with its directory 20, while it founds the cluster.
fn peer() -> PeerHello {
    PeerHello {
        from: 2,
        to: 1,
        machine: MACHINE.into(),
        dir: 20,
        to_dir: None,
        address: "host2:1".into(),
        lineage: 0,
        configuration: 0,
        founding: founding_digest([1, 2, 3]),
        admitted: false,
    }
}

fn hello(caller: Caller) -> Hello {
    Hello { version: VERSION, cluster: "test".into(), caller }
}

fn judged(peer: PeerHello, view: &View<'_>) -> HelloVerdict {
    judge(&hello(Caller::Peer(peer)), view)
}

/// What a peer is told if the register says this of it, and knows the directory 20 of its id.
fn told(peer: PeerHello, view: &View<'_>, registry: WitnessStatus) -> Standing {
    let HelloVerdict::Peer { welcome, address, .. } = judged(peer, view) else {
        panic!("it is not let in");
    };
    match let_in(registry, welcome, Some(20).zip(address)) {
        Some(Welcome::Peer(welcome)) => welcome.standing,
        other => panic!("{other:?}"),
    }
}

fn refusal(judged: HelloVerdict) -> String {
    match judged {
        HelloVerdict::Answered(Welcome::Refused(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_caller_that_expects_another_cluster_node_directory_or_machine_is_refused() {
    let log = logged(5, &[(1, 10), (2, 20)]);
    let (founds, runs) = (founding(), view(&log, &log));
    let founds = view(&founds, &founds);
    let changed = |change: &dyn Fn(&mut PeerHello)| {
        let mut peer = peer();
        change(&mut peer);
        peer
    };
    let cases = [
        (changed(&|peer| peer.to = 3), &runs, "this is node 1, not node 3"),
        (changed(&|peer| peer.from = 1), &runs, "an id of its own"),
        (changed(&|peer| peer.from = 0), &runs, "an id of its own"),
        (changed(&|peer| peer.machine.push('2')), &runs, "same limits"),
        (changed(&|peer| peer.to_dir = Some(11)), &runs, "lost its directory"),
        (changed(&|peer| peer.lineage = 8), &runs, "another cluster"),
        (changed(&|peer| peer.founding = 9), &founds, "the same list"),
    ];
    for (peer, view, part) in cases {
        let why = refusal(judged(peer, view));
        assert!(why.contains(part), "{why}");
    }
    let mut elsewhere = hello(Caller::Peer(peer()));
    elsewhere.cluster = "other".into();
    assert!(refusal(judge(&elsewhere, &runs)).contains("\"test\", not of \"other\""));
    let probe = hello(Caller::Probe { to: 4 });
    assert!(refusal(judge(&probe, &runs)).contains("this is node 1, not node 4"));
}

/// Its cluster had no lineage yet, so that tells nothing.
#[test]
fn a_recovered_cluster_refuses_a_founder_of_the_original_one() {
    let mut rejoin = logged(5, &[(1, 10)]);
    let members = rejoin.configuration.members().to_vec();
    let lineage = Configuration::lineage_made_anew(8);
    rejoin.configuration = Configuration::of(lineage, members, Vec::new());
    let founder = |admitted| PeerHello { admitted, ..peer() };
    let why = refusal(judged(founder(true), &view(&rejoin, &rejoin)));
    assert!(why.contains("kvnode recover"), "{why}");
    // Where the cluster was founded, a founder may have missed how that ended. One that is not
    // admitted may have lost its directory, and has to hear where it stands.
    let mut founded = rejoin.clone();
    let members = rejoin.configuration.members().to_vec();
    let lineage = Configuration::lineage_founded(9);
    founded.configuration = Configuration::of(lineage, members, Vec::new());
    for (logged, admitted) in [(&founded, true), (&rejoin, false)] {
        let standing = told(founder(admitted), &view(logged, logged), WitnessStatus::NoWitness);
        assert!(matches!(standing, Standing::Stranger { .. }), "{standing:?}");
    }
}

/// A lineage is compared only if both nodes know one, and so are the founders.
#[test]
fn a_node_that_does_not_know_the_configuration_yet_is_accepted() {
    let log = logged(5, &[(1, 10), (2, 20)]);
    let founds = founding();
    let joins = PeerHello { founding: 0, ..peer() };
    let is_in = |peer, view: &View<'_>| matches!(judged(peer, view), HelloVerdict::Peer { .. });
    assert!(is_in(joins.clone(), &view(&log, &log)));
    assert!(is_in(joins, &view(&founds, &founds)));
    assert!(is_in(peer(), &view(&log, &log)));
    let leads = PeerHello { lineage: 7, configuration: 5, founding: 0, to_dir: Some(10), ..peer() };
    assert!(is_in(leads.clone(), &view(&log, &log)));
    assert!(is_in(leads, &view(&founds, &founds)));
}

#[test]
fn only_a_founder_with_the_same_founder_list_is_recorded() {
    let (founds, log) = (founding(), logged(5, &[(1, 10), (2, 20)]));
    let asked = |peer, view: &View<'_>| match judged(peer, view) {
        HelloVerdict::Peer { greeted, .. } => greeted,
        other => panic!("{other:?}"),
    };
    let greeted = |logged_here, same_founders| HelloFacts { logged_here, same_founders };
    assert_eq!(asked(peer(), &view(&founds, &founds)), greeted(false, true));
    let joins = PeerHello { founding: 0, ..peer() };
    assert_eq!(asked(joins.clone(), &view(&founds, &founds)), greeted(false, false));
    // Neither founds: that both say so does not make them founders of the same cluster.
    assert_eq!(asked(joins, &view(&log, &log)), greeted(true, false));
    // An entry that is not committed is enough to be no witness any more.
    assert_eq!(asked(peer(), &view(&log, &founds)), greeted(true, false));
}

#[test]
fn a_caller_is_a_member_only_with_the_directory_in_the_configuration() {
    let log = logged(5, &[(1, 10), (2, 20), (3, 0)]);
    let view = view(&log, &log);
    let stands = |id, dir| {
        let caller = PeerHello { from: id, dir, ..peer() };
        told(caller, &view, WitnessStatus::NoWitness)
    };
    let non_member = |known| Standing::Stranger { configuration: 5, known };
    assert_eq!(stands(2, 20), Standing::Member);
    assert_eq!(stands(2, 21), non_member(Some((Some(20), "host2:1".into()))));
    let empty = Some((None, "host3:1".into()));
    assert_eq!(stands(3, 30), non_member(empty), "its seat is empty");
    assert_eq!(stands(4, 40), non_member(None));
}

#[test]
fn a_caller_excluded_only_by_an_uncommitted_configuration_is_told_index_0() {
    let (old, new) = (logged(5, &[(1, 10), (2, 20)]), logged(9, &[(1, 10), (2, 21)]));
    let pending = view(&new, &old);
    let with = |dir| PeerHello { dir, ..peer() };
    let no_witness = WitnessStatus::NoWitness;
    assert_eq!(told(with(20), &pending, no_witness), Standing::Member);
    assert_eq!(told(with(21), &pending, no_witness), Standing::Member);
    let after = view(&new, &new);
    let non_member =
        Standing::Stranger { configuration: 9, known: Some((Some(21), "host2:1".into())) };
    assert_eq!(told(with(20), &after, no_witness), non_member);
    let founds = founding();
    let settling = view(&old, &founds);
    let non_member =
        Standing::Stranger { configuration: 0, known: Some((Some(20), "host2:1".into())) };
    assert_eq!(told(with(22), &settling, no_witness), non_member);
}

#[test]
fn during_bootstrap_the_peer_registry_decides_a_callers_standing() {
    let founds = founding();
    let view = view(&founds, &founds);
    let non_member =
        Standing::Stranger { configuration: 0, known: Some((Some(20), "host2:1".into())) };
    assert_eq!(told(peer(), &view, WitnessStatus::Known), Standing::Witness);
    assert_eq!(told(peer(), &view, WitnessStatus::OtherDirectory), non_member);
    assert_eq!(told(peer(), &view, WitnessStatus::NoWitness), Standing::Member);
    let HelloVerdict::Peer { welcome, .. } = judged(peer(), &view) else {
        panic!("it is not let in");
    };
    assert_eq!(let_in(WitnessStatus::NotYet, welcome, None), None);
}

#[test]
fn a_probe_gets_the_node_identity_and_a_client_needs_no_cluster_name() {
    let log = logged(5, &[(1, 10)]);
    let view = view(&log, &log);
    match judge(&hello(Caller::Probe { to: 1 }), &view) {
        HelloVerdict::Answered(Welcome::Peer(welcome)) => {
            assert_eq!((welcome.id, welcome.dir, welcome.lineage), (1, 10, 7));
            assert_eq!((welcome.machine.as_str(), welcome.is_blank), (MACHINE, false));
        }
        other => panic!("{other:?}"),
    }
    let mut client = hello(Caller::Client);
    client.cluster = String::new();
    let accepted = HelloVerdict::Answered(Welcome::Accepted { cluster: "test".into(), id: 1 });
    assert_eq!(judge(&client, &view), accepted);
    let mut probe = hello(Caller::Probe { to: 1 });
    probe.cluster = String::new();
    assert!(refusal(judge(&probe, &view)).contains("not of \"\""));
}

/// What node 2 with directory 20 learns from this member status.
fn learned(
    standing: Standing,
    committed: &LoggedConfiguration,
    is_admitted: bool,
) -> WelcomeVerdict {
    learned_with(standing, (committed, committed), (0, is_admitted))
}

/// As above, with a newest configuration before a committed one, and the index of one that has the
/// directory and was known to be committed before the start.
fn learned_with(
    standing: Standing,
    (newest, committed): (&LoggedConfiguration, &LoggedConfiguration),
    (member_index, is_admitted): (Index, bool),
) -> WelcomeVerdict {
    let own = OwnMembership { me: who(2, 20), newest, committed, member_index, is_admitted };
    let welcome = PeerWelcome {
        cluster: "test".into(),
        id: 1,
        machine: MACHINE.into(),
        max_version: 1,
        dir: 10,
        lineage: 7,
        is_blank: false,
        standing,
    };
    learn(&welcome, &own)
}

#[test]
fn a_node_trusts_only_a_committed_configuration_newer_than_its_own() {
    use WelcomeVerdict::*;
    let (founds, log) = (founding(), logged(5, &[(1, 10), (2, 20)]));
    let non_member = |configuration, known: Option<DirectoryId>| Standing::Stranger {
        configuration,
        known: known.map(|dir| (Some(dir), "host2:1".into())),
    };
    assert_eq!(learned(Standing::Witness, &founds, false), Witness);
    assert_eq!(learned(Standing::Member, &founds, false), Nothing);
    // It founds, and the other one knows another directory of it, or has the log already.
    assert_eq!(learned(non_member(0, None), &founds, false), Nothing);
    assert_eq!(learned(non_member(0, Some(21)), &founds, false), OtherDirectory);
    assert_eq!(learned(non_member(0, Some(21)), &founds, true), Nothing);
    assert_eq!(learned(non_member(5, None), &founds, false), Outside);
    assert_eq!(learned(non_member(5, Some(21)), &founds, false), Outside);
    // It is admitted: its seat may be empty, or somebody else's.
    assert_eq!(learned(non_member(5, None), &founds, true), Nothing);
    assert_eq!(learned(non_member(5, Some(21)), &founds, true), Removed);
    // It has the log. The other one has less of it, or more.
    assert_eq!(learned(non_member(0, None), &log, false), Nothing);
    assert_eq!(learned(non_member(4, None), &log, false), Nothing);
    assert_eq!(learned(non_member(6, None), &log, true), Removed);
    assert_eq!(learned(non_member(6, Some(21)), &log, false), Removed);
    // It has started again, and does not know yet that its log is committed.
    let restarted = |standing| learned_with(standing, (&log, &founds), (5, false));
    assert_eq!(restarted(non_member(0, Some(21))), Nothing);
    assert_eq!(restarted(non_member(5, Some(21))), Nothing);
    assert_eq!(restarted(non_member(6, Some(21))), Removed);
    // No node ever knew that the entries in its log are committed: they may have been lost, and
    // others may have been committed since, or none.
    let unsure = |standing| learned_with(standing, (&log, &founds), (0, false));
    assert_eq!(unsure(non_member(5, Some(21))), Nothing);
    assert_eq!(unsure(non_member(6, Some(21))), Outside);
    assert_eq!(unsure(non_member(6, None)), Outside);
    // A joining node replays configurations that lack it.
    let before = logged(5, &[(1, 10)]);
    assert_eq!(learned(non_member(6, None), &before, false), Outside);
}

#[test]
fn a_node_of_another_lineage_cannot_say_that_this_one_was_replaced() {
    let (founds, log) = (founding(), logged(5, &[(1, 10), (2, 20)]));
    let own = OwnMembership {
        me: who(2, 20),
        newest: &log,
        committed: &founds,
        member_index: 5,
        is_admitted: true,
    };
    let replaced = logged(9, &[(1, 10), (2, 21)]);
    let mut welcome = view(&replaced, &replaced).welcome(Some(own.me));
    assert_eq!(learn(&welcome, &own), WelcomeVerdict::Removed);
    welcome.lineage += 1;
    assert_eq!(learn(&welcome, &own), WelcomeVerdict::Nothing);
}

/// A leader that knows the node's id alone has sent it the log.
#[test]
fn a_founder_with_a_new_directory_that_has_read_the_log_learns_it_is_not_a_member() {
    for dir in [0, 21] {
        let log = logged(5, &[(1, 10), (2, dir), (3, 30)]);
        let known = (dir > 0).then_some(dir);
        let non_member = |configuration| Standing::Stranger {
            configuration,
            known: Some((known, "host2:1".into())),
        };
        for configuration in [4, 5] {
            let told = non_member(configuration);
            assert_eq!(learned(told.clone(), &log, false), WelcomeVerdict::Outside);
            let verdict = learned_with(told, (&log, &log), (3, false));
            assert_eq!(verdict, WelcomeVerdict::Nothing, "it was a member before");
        }
    }
    // The leader fills the seat of an admitted one.
    let empty = logged(5, &[(1, 10), (2, 0)]);
    let told = Standing::Stranger { configuration: 5, known: Some((None, "host2:1".into())) };
    assert_eq!(learned(told, &empty, true), WelcomeVerdict::Nothing);
}

#[test]
fn a_joining_node_ignores_what_a_founder_says_about_its_directory() {
    let nothing = LoggedConfiguration::default();
    let own = OwnMembership {
        me: who(4, 40),
        newest: &nothing,
        committed: &nothing,
        member_index: 0,
        is_admitted: false,
    };
    let founds = founding();
    let caller = PeerHello { from: 4, dir: 40, founding: 0, ..peer() };
    let HelloVerdict::Peer { welcome, .. } = judged(caller, &view(&founds, &founds)) else {
        panic!("it is not let in");
    };
    assert_eq!(learn(&welcome, &own), WelcomeVerdict::Nothing);
}

#[test]
fn the_digest_of_founders_depends_on_their_ids_and_not_on_their_order() {
    let digests = [
        founding_digest([]),
        founding_digest([1, 2]),
        founding_digest([1, 2, 3]),
        founding_digest([1, 2, 4]),
    ];
    assert_eq!(digests[0], 0);
    assert_eq!(founding_digest([3, 1, 2]), digests[2]);
    for (place, digest) in digests.iter().enumerate() {
        assert!(!digests[..place].contains(digest));
    }
}
