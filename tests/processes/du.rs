//! `kvcli du` finds a large key that it is told nothing about.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde_json::{Value, json};

use crate::common::processes::{Cluster, kvcli, text};

const TYPES: [&str; 6] = ["list", "hash", "set", "zset", "stream", "string"];
const PREFIXES: [&str; 6] = ["user:", "cache/", "jobs:", "/registry/", "a", "z:"];

#[test]
fn du_ranks_a_planted_key_first_in_a_cluster_and_in_its_backup() {
    let seed = std::env::var("RAFTKV_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut below = |bound: usize| random.next_u32() as usize % bound;
    let cluster = Cluster::start_newest(3, &[]);
    let mut redis = cluster.redis(1);
    let mut run = |line: &str| assert!(!redis.ask(line).starts_with('-'), "{line}");
    let report = |output: std::process::Output| -> Value {
        assert!(output.status.success(), "{}", text(&output.stderr));
        assert_eq!(text(&output.stderr), "", "only a terminal shows progress");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let du = |words: &[&str]| report(cluster.run(&[&["du", "-o", "json"], words].concat()));

    for database in 0..16 {
        let pairs = (0..400).map(|n| format!(" {}{n}:name value", PREFIXES[below(6)]));
        run(&format!("SELECT {database}"));
        run(&format!("MSET{}", pairs.collect::<String>()));
        run("HSET user:settings colour green size 7");
    }

    for kind in TYPES {
        let (database, prefix) = (below(16), PREFIXES[below(6)]);
        let key = format!("{prefix}{}:inbox", below(400));
        let element = |n| format!("{n:0100}");
        let single: String = (0..600).map(|n| format!(" {}", element(n))).collect();
        let pairs: String = (0..600).map(|n| format!(" {n} {}", element(n))).collect();
        run(&format!("SELECT {database}"));
        run(&match kind {
            "list" => format!("RPUSH {key}{single}"),
            "hash" => format!("HSET {key}{pairs}"),
            "set" => format!("SADD {key}{single}"),
            "zset" => format!("ZADD {key}{pairs}"),
            "stream" => format!("XADD {key} *{pairs}"),
            _ => format!("SETRANGE {key} 60000 x"),
        });

        let all = du(&[]);
        let first = &all["largest_keys"][0];
        let found = json!([first["db"], first["key"], first["type"]]);
        assert_eq!(found, json!([database, key, kind]), "seed {seed}");
        assert_eq!(all["bytes"], all["used_bytes"]);

        // Following the first prefix each time leads to the key.
        let mut group = all["groups"][0].clone();
        while let Some(prefix) = group["prefix"].as_str() {
            assert!(key.starts_with(prefix) && group["db"] == database, "seed {seed}: {group}");
            group = du(&[prefix])["groups"][0].clone();
        }
        let other = ((database + 1) % 16).to_string();
        assert_eq!(du(&["--db", &other])["keys"], 401);

        if kind == "stream" {
            let mut offline = kvcli();
            offline.arg("--backup").arg(cluster.back_up("backup")).args(["du", "-o", "json"]);
            assert_eq!(report(offline.output().unwrap()), all);
        }
        run(&format!("DEL {key}"));
    }
}
