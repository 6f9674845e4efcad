//! A member gets all data, so becoming one must not lead past a login.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use raftkv::raft::NodeId;
use raftkv::testkit::{Process, free_addresses};

use super::{add, as_user, assert_done, run, start};
use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::common::{http, resp, wait_for};

const FINDING: &str = "no proof from other nodes";

fn members(cluster: &Cluster) -> String {
    text(&run(cluster, "root", "member list").stdout).to_string()
}

fn await_role(cluster: &Cluster, id: NodeId, role: &str) {
    wait_for(|| {
        let (list, address) = (members(cluster), cluster.address(id).to_string());
        let start = format!("id={id} role={role} ");
        let is_there = list.lines().any(|line| line.starts_with(&start) && line.contains(&address));
        is_there.then_some(()).ok_or(list)
    });
}

fn join(cluster: &mut Cluster, id: NodeId, options: &[&str]) {
    cluster.lay_out_joiner(id, &[1]).unwrap();
    cluster.give(id, options);
    cluster.restart([id]).unwrap();
}

/// The advised command, which the joining node logs.
fn advice(cluster: &Cluster, id: NodeId) -> String {
    let line = cluster.node(id).line("an administrator must add this one");
    line.split('`').nth(1).unwrap().strip_prefix("kvcli ").unwrap().to_string()
}

#[test]
fn with_users_and_no_secret_only_an_administrator_adds_or_replaces_a_node() {
    let mut cluster = start(3);
    assert_done(&run(&cluster, "root", "put card number"));
    assert!(text(&run(&cluster, "root", "doctor").stdout).contains(FINDING));

    cluster.kill([3]).unwrap();
    join(&mut cluster, 3, &[]);
    let replace = advice(&cluster, 3);
    let address = cluster.address(3).to_string();
    assert_eq!(replace, format!("member replace 3={address}"));
    assert!(!members(&cluster).contains(&address), "a replacement has joined without a login");
    wait_for(|| {
        let output = run(&cluster, "root", &replace);
        output.status.success().then_some(()).ok_or(format!("{output:?}"))
    });
    await_role(&cluster, 3, "voter");

    let roles = [(4, "voter", &[][..]), (5, "learner", &["--learner"])];
    roles.iter().for_each(|(id, _, options)| join(&mut cluster, *id, options));
    for (id, role, _) in roles {
        let command = advice(&cluster, id);
        assert!(!members(&cluster).contains(&format!("id={id} ")));
        // Nor does the waiting node lend its clients the rights of a node.
        let mut redis = resp::Client::connect(cluster.address(id));
        assert!(!redis.ask("GET card").contains("number"));
        assert!(!http::get(cluster.address(id), "/keys/card").text().contains("number"));

        // A client reports a denial only if all its nodes deny, and a waiting one cannot tell.
        let mut by_ann = as_user(cluster.cli_by(&[1, 2, 3]), "ann");
        assert_eq!(by_ann.args(command.split(' ')).output().unwrap().status.code(), Some(1));
        assert_done(&run(&cluster, "root", &command));
        await_role(&cluster, id, role);
    }
}

#[test]
fn with_users_a_node_joins_by_itself_only_if_the_secret_is_required() {
    for is_optional in [false, true] {
        let mut cluster = Cluster::not_started(1);
        let file = cluster.dir().join("secret");
        fs::write(&file, "kM0xJbO4Zr5dQm1cY7s0Wv3u8nTf2hLq").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        let mut options = vec!["--cluster-secret-file", file.to_str().unwrap()];
        options.extend(is_optional.then_some("--tls-optional"));
        cluster.give(1, &options);
        cluster.restart([1]).unwrap();
        assert_done(&add(&cluster, "root", &["--admin"]));
        let findings = run(&cluster, "root", "doctor").stdout;
        assert_eq!(text(&findings).contains(FINDING), is_optional, "{}", text(&findings));

        join(&mut cluster, 2, if is_optional { &[] } else { &options });
        if is_optional {
            assert_done(&run(&cluster, "root", &advice(&cluster, 2)));
        }
        await_role(&cluster, 2, "voter");
    }
}

#[test]
fn doctor_asks_for_no_secret_without_users_or_on_a_development_node() {
    let cluster = Cluster::start_settled(1);
    let findings = cluster.doctor();
    assert!(findings.contains("one voter") && !findings.contains(FINDING), "{findings}");

    let address = free_addresses(1).unwrap()[0].to_string();
    fs::write(cluster.dir().join("password"), "admin's").unwrap();
    let mut dev = kvnode();
    dev.current_dir(cluster.dir());
    dev.args(["--dev", "--listen", &address, "--admin-password-file", "password"]);
    let _node = Process::spawn(&mut dev).unwrap();
    let findings = wait_for(|| {
        let doctor = as_user(kvcli(), "admin").args(["--cluster", &address, "doctor"]).output();
        let findings = text(&doctor.unwrap().stdout).to_string();
        if findings.contains("one voter") { Ok(findings) } else { Err(findings) }
    });
    assert!(!findings.contains(FINDING), "{findings}");
}
