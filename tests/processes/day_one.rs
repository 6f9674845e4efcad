//! docs/operate/day-one.md, command by command.
//!
//! The three machines are directories, and addresses of this machine. What would go there by `scp`
//! and `ssh` is done in the directory, and systemd is a function that starts and stops the node.

mod recovery;

use std::path::Path;

use raftkv::testkit::{free_addresses, program};

use super::examples::{Example, blocks, check};

const PAGE: &str = include_str!("../../docs/operate/day-one.md");

/// The page shows a terminal, where `kvcli` prints tables. Into a pipe or a file, it does not.
const MACHINES: &str = concat!(
    r#"
set -eu
exec 3>&1
kvcli() {
    if [ /dev/fd/1 -ef /dev/fd/3 ]; then set -- -o table "$@"; fi
    command kvcli "$@"
}
redis-cli() { "$(type -P redis-cli || type -P valkey-cli)" --no-raw "$@"; }
"#,
    include_str!("day_one/machines.sh")
);

#[test]
#[ignore = "needs curl redis-cli"]
fn the_day_one_guide_works_as_written() {
    // In memory: with other tests beside this one, kvcli doctor would find the disk slow.
    let memory = Path::new("/dev/shm");
    let dir = match memory.is_dir() {
        true => tempfile::tempdir_in(memory),
        false => tempfile::tempdir(),
    };
    let dir = dir.unwrap();
    let address = free_addresses(1).unwrap()[0];
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    let (network, _) = host.rsplit_once('.').unwrap();
    let here = |text: &str| text.replace("10.0.0", network).replace("7000", &port);
    let examples = blocks(PAGE)
        .into_iter()
        .flatten()
        .map(|example| Example { command: here(&example.command), shown: here(&example.shown) });
    // A key that is left would keep `kvcli import --follow` from succeeding.
    let no_key_is_left = ["kvcli count", "kvcli --db 3 count"]
        .map(|count| Example { command: format!("command {count}\n"), shown: "0\n".into() });
    check("bash", MACHINES, &Vec::from_iter(examples.chain(no_key_is_left)), |shell| {
        shell.current_dir(dir.path());
        // Other tests load the machine. scripts/checks/tutorials.sh follows the page without this.
        shell.env("RAFTKV_TIMEOUT", "60s");
    });
}

#[test]
fn the_generated_passwords_need_no_escaping_in_a_url() {
    let examples = blocks(PAGE).into_iter().flatten();
    let generators = Vec::from_iter(examples.filter(|it| it.command.contains("/dev/urandom")));
    assert_eq!(generators.len(), 3);

    for Example { command, .. } in generators {
        let directory = tempfile::tempdir().unwrap();
        let script = format!("for n in $(seq 50); do {command} echo $(cat *); rm *; done");
        let output = program("bash").args(["-ec", &script]).current_dir(&directory).output();
        let passwords = String::from_utf8(output.unwrap().stdout).unwrap();
        assert_eq!(passwords.lines().count(), 50, "{command}");
        for password in passwords.lines() {
            let is_plain = password.chars().all(|c| c.is_ascii_alphanumeric());
            assert!(is_plain && password.len() >= 20, "{command} made {password}");
        }
    }
}
