//! docs/operate/day-one.md, command by command.
//!
//! The three machines are directories, and addresses of this machine. What would go there by `scp`
//! and `ssh` is done in the directory, and systemd is a function that starts and stops the node.

mod recovery;

use std::path::Path;

use raftkv::testkit::free_addresses;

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
"#,
    include_str!("day_one/machines.sh")
);

#[test]
#[ignore = "needs curl"]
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
    check("bash", MACHINES, &examples.collect::<Vec<_>>(), |shell| {
        shell.current_dir(dir.path());
        // Other tests load the machine. scripts/checks/tutorials.sh follows the page without this.
        shell.env("RAFTKV_TIMEOUT", "60s");
    });
}
