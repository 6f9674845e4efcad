//! Searches for positions. `collections.txt` compares the commands with Redis.

use proptest::prelude::*;

use super::socketless::Socketless;
use crate::common::{Nodes, add_users};

const MAX_LATITUDE: f64 = 85.051_128_78;

/// Often at a pole or at the date line.
fn position() -> impl Strategy<Value = (f64, f64)> {
    let coordinate = |max: f64| prop_oneof![-max..max, Just(-max), Just(max), max - 1.0..max];
    (coordinate(180.0), coordinate(MAX_LATITUDE))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 100,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// `GEODIST` does not use cells, so it shows what a search must find.
    #[test]
    fn a_search_finds_exactly_the_members_in_its_circle(
        (longitude, latitude) in position(),
        offsets in prop::collection::vec((-1.0..1.0_f64, -1.0..1.0_f64), 20),
        scale in -5.0..2.6_f64,
    ) {
        let (mut node, degrees) = (Socketless::new(), 10_f64.powf(scale));
        node.run(&[&format!("GEOADD k {longitude} {latitude} centre")]);
        let mut members = vec![(0.0, "centre".to_string())];
        for (name, (east, north)) in offsets.iter().enumerate() {
            let longitude = (longitude + east * degrees + 180.0).rem_euclid(360.0) - 180.0;
            let latitude = (latitude + north * degrees).clamp(-MAX_LATITUDE, MAX_LATITUDE);
            node.run(&[&format!("GEOADD k {longitude} {latitude} {name}")]);
            let distance: f64 = node.ask(&format!("GEODIST k centre {name}")).parse().unwrap();
            members.push((distance, name.to_string()));
        }
        for (distance, _) in &members {
            // Distances are rounded to a tenth of a millimetre.
            let line = format!("GEOSEARCH k FROMMEMBER centre BYRADIUS {} m", distance + 0.00005);
            let reply = node.ask(&line);
            let mut found: Vec<&str> = reply.split(' ').collect();
            let near = members.iter().filter(|member| member.0 <= *distance);
            let mut expected: Vec<&str> = near.map(|member| &member.1[..]).collect();
            found.sort_unstable();
            expected.sort_unstable();
            prop_assert_eq!(found, expected, "{}", line);
        }
    }
}

#[test]
fn any_score_and_any_size_is_accepted() {
    let mut node = Socketless::new();
    node.run(&["ZADD k -inf a inf b 1e300 c 0.5 d", "GEOADD k 180 0 e"]);
    for member in ["a", "b", "c", "d", "e"] {
        node.run(&[
            &format!("GEOPOS k {member}"),
            &format!("GEOHASH k {member}"),
            &format!("GEORADIUSBYMEMBER k {member} inf m WITHDIST WITHHASH DESC"),
            &format!("GEOSEARCHSTORE n k FROMMEMBER {member} BYBOX 1e308 0 km STOREDIST"),
        ]);
    }
    assert_eq!(node.ask("GEOSEARCH k FROMLONLAT -180 0 BYBOX 2 2 m"), "e");
}

#[test]
fn a_search_without_a_destination_needs_no_log_entry() {
    let mut node = Socketless::new();
    node.run(&["GEOADD k 1 1 store"]);
    let before = node.log_len();
    assert_eq!(node.ask("GEORADIUS k 1 1 1 km"), "store");
    assert_eq!(node.ask("GEORADIUSBYMEMBER k store 1 km"), "store");
    assert_eq!(node.log_len(), before);
}

#[test]
fn sources_need_the_right_to_read_and_destinations_the_right_to_write() {
    let nodes = Nodes::start(1);
    add_users(nodes.address(0));
    let [mut ann, mut eve] = ["ann", "eve"].map(|user| {
        let mut client = nodes.client(0);
        assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
        client
    });
    assert_eq!(ann.ask("GEOADD a/k 1 1 m"), ":1\r\n");
    assert_eq!(eve.ask("GEORADIUS a/k 1 1 1 km"), "*1\r\n$1\r\nm\r\n");
    for line in [
        "GEORADIUS FROM 1 1 1 km STORE TO",
        "GEORADIUSBYMEMBER FROM m 1 km STOREDIST TO",
        "GEOSEARCHSTORE TO FROM FROMMEMBER m BYRADIUS 1 km",
        "PFMERGE TO/h FROM/h",
    ] {
        let with = |from: &str, to: &str| {
            let line = line.replace(" FROM ", &format!(" {from} "));
            line.replace(" FROM/", &format!(" {from}/")).replace(" TO", &format!(" {to}"))
        };
        assert!(!ann.ask(&with("a/k", "a/n")).starts_with('-'), "{line}");
        assert!(ann.ask(&with("a/k", "b")).starts_with("-NOPERM"), "{line}");
        assert!(ann.ask(&with("b", "a/n")).starts_with("-NOPERM"), "{line}");
        assert!(eve.ask(&with("a/k", "a/n")).starts_with("-NOPERM"), "{line}");
    }
}
