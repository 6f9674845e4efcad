//! docs/operate/day-one.md, command by command.
//!
//! The three machines are directories, and addresses of this machine. What would go there by `scp`
//! and `ssh` is done in the directory, and systemd is a function that starts and stops the node.

mod recovery;

use std::path::Path;

use raftkv::testkit::free_addresses;

use super::examples::{Example, blocks, check};

const PAGE: &str = include_str!("../../docs/operate/day-one.md");

/// What the machines lack here.
const MACHINES: &str = r#"
set -u
kvcli() { command kvcli -o table "$@"; }
folder() { echo "$PWD/machines/${1#root@}"; }
scp() { # FILE... root@HOST:PATH
    local to=${!#}
    local folder; folder=$(folder "${to%%:*}")
    mkdir -p "$folder/etc/raftkv" "$folder/root"
    case ${to#*:} in
        /*) cp "${@:1:$#-1}" "$folder${to#*:}" ;;
        *) ;; # The package: the programs are here.
    esac
}
ssh() { # root@HOST COMMAND...
    local folder; folder=$(folder "$1")
    shift
    local command=$*
    eval "${command//\/etc\/raftkv/$folder\/etc\/raftkv}"
}
apt-get() { :; }
chown() { :; }
systemctl() { # ... uses the folder of the machine on which ssh runs it.
    case " $* " in
        *" stop "*)
            kill "$(cat "$folder/pid")"
            while kill -0 "$(cat "$folder/pid")" 2>/dev/null; do :; done ;;
        *)
            sed -e "s#/etc/raftkv#$folder/etc/raftkv#; s#\"/var/#\"$folder/var/#" \
                "$folder/etc/raftkv/kvnode.toml" >"$folder/kvnode.toml"
            mkdir -p "$folder/var/lib/raftkv" "$folder/var/backups"
            kvnode --config "$folder/kvnode.toml" >>"$folder/log" 2>&1 &
            echo $! >"$folder/pid" ;;
    esac
}
trap 'kill $(cat machines/*/pid) 2>/dev/null' EXIT
"#;

#[test]
#[ignore = "needs curl"]
fn the_day_one_guide_works_as_written() {
    // In memory: with other tests beside this one, kvcli doctor would find the disk slow.
    let memory = Path::new("/dev/shm");
    let folder = match memory.is_dir() {
        true => tempfile::tempdir_in(memory),
        false => tempfile::tempdir(),
    };
    let folder = folder.unwrap();
    let address = free_addresses(1).unwrap()[0];
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    let (network, _) = host.rsplit_once('.').unwrap();
    let here = |text: &str| text.replace("10.0.0", network).replace("7000", &port);
    let examples = blocks(PAGE).into_iter().flatten().map(|example| Example {
        command: here(&example.command),
        shown: here(&example.shown),
    });
    check("bash", MACHINES, &examples.collect::<Vec<_>>(), |shell| {
        shell.current_dir(folder.path());
        // The guide starts the nodes without waiting, so its first command waits for them.
        shell.env("RAFTKV_TIMEOUT", "60s");
    });
}
