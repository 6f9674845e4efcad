//! docs/operate/recovery.md, command by command, on the cluster that docs/operate/day-one.md sets
//! up.
//!
//! The nodes run with the packaged settings file, under a supervisor that has the unit's command
//! line and restart policy. If the test runs as root, so do the operator's commands, and the nodes
//! run as an unprivileged user. Every command must succeed; its output is compared where the page
//! shows one.

use raftkv::testkit::free_addresses;

use crate::processes::examples::{Example, blocks, check};

const PAGE: &str = include_str!("../../../docs/operate/recovery.md");

/// Three machines as directories, with `scp`, `ssh`, `apt-get` and `systemctl` for them.
const MACHINES: &str = r#"
set -eu
umask 022
chmod 755 .
export RAFTKV_TIMEOUT=60s
service=$(id -u):$(id -g) as_service=
if [ "$(id -u)" = 0 ]; then
    service=64123:64123 as_service="setpriv --reuid 64123 --regid 64123 --clear-groups"
fi
install -m 755 "$(command -v kvnode)" kvnode # The build directory may be private.
top=$PWD
kvcli() { command kvcli -o table "$@"; }
rooted() { sed -E "s#/(etc/raftkv|var/lib/raftkv|var/backups)#$machine&#g"; }
ssh() {
    local machine=$top/machines/${1#root@}
    shift
    (unset "${!RAFTKV_@}"; eval "$(rooted <<<"$*")")
}
scp() {
    if [[ $1 == *.deb ]]; then return; fi
    local words=("${@/root@/machines/}")
    cp "${words[@]/:/}"
    if [ "$1" = kvnode.toml ]; then
        ssh "${words[-1]//[a-z:\/]/}" 'configure /etc/raftkv/kvnode.toml'
    fi
}
configure() { cat "$PACKAGING/kvnode.toml" kvnode.toml | sort -u | rooted >"$1"; }
chown() { command chown "$service" "${@:2}"; }
apt-get() {
    mkdir -p "$machine"/{etc/raftkv,var/backups/raftkv}
    chown raftkv: "$machine/var/backups/raftkv"
    eval "$(grep ' /var/lib/raftkv$' "$PACKAGING/debian/postinst" | rooted)"
    if [ "$LAYOUT" = volume ]; then
        mkdir "$machine/var/lib/raftkv/node"
        mkdir -m 0 "$machine/var/lib/raftkv/node/lost+found"
        chown raftkv: "$machine/var/lib/raftkv/node"
        chmod 500 "$machine/var/lib/raftkv"
    fi
}
unit() { sed -n "s#^$1=##p" "$PACKAGING/raftkv.service"; }
supervise() {
    [ "$(unit Restart)" = on-failure ]
    until [ -e "$machine/stopping" ]; do
        $as_service $(unit ExecStart | sed 's#^/usr/bin#.#' | rooted) >>"$machine/log" 2>&1 &
        echo $! >"$machine/pid"
        if [ -e "$machine/stopping" ]; then kill $!; fi
        local code=0
        wait $! || code=$?
        if [[ " 0 $(unit RestartPreventExitStatus) " == *" $code "* ]]; then break; fi
        [ -e "$machine/stopping" ] || sleep "$(unit RestartSec)"
    done
    rm "$machine/active"
}
systemctl() {
    if [ -e "$machine/active" ]; then
        if [ "$1" = start ]; then return; fi
        touch "$machine/stopping"
        kill "$(cat "$machine/pid")" || true
        eventually test ! -e "$machine/active"
    fi
    if [ "$1" = stop ]; then return; fi
    rm -f "$machine/stopping"
    : >"$machine/log" >"$machine/active"
    supervise >/dev/null 2>&1 &
    eventually grep -q 'starts in term' "$machine/log"
}
eventually() {
    local end=$((SECONDS + 60))
    until "$@"; do [ $SECONDS -lt $end ]; sleep 0.2; done
}
on() { ssh "root@10.0.0.$1" "${@:2}"; }
lose() { on "$1" 'systemctl stop; find /var/lib/raftkv/node -maxdepth 1 -type f -delete'; }
lose_running() {
    local pid
    pid=$(cat "machines/10.0.0.$1/pid")
    on "$1" 'find /var/lib/raftkv/node -maxdepth 1 -type f -delete'
    eventually test ! -e "/proc/$pid"
    eventually on "$1" "test ! -e machines/10.0.0.$1/active || ! grep -qx $pid machines/10.0.0.$1/pid"
}
votes() {
    local own members
    own=$(on "$1" kvnode inspect /var/lib/raftkv/node | sed -n 's/^folder *//p')
    members=$(command kvcli -o raw member list)
    [[ -n $own && $members != *becomes=* ]] && grep "$own" <<<"$members" | grep role=voter
}
healthy() { # The value of config/colour.
    for id in 1 2 3; do eventually votes $id; done
    [ "$(kvcli get config/colour)" = "$1" ]
}
finish() {
    set +e
    for machine in machines/*; do touch "$machine/stopping"; done
    kill $(cat machines/*/pid)
    tail -n 8 machines/*/log >&2
    chmod -R u+rwx machines
}
trap finish EXIT
"#;

/// A section of the page, what has happened before it, and what must hold after it.
const PROCEDURES: [[&str; 3]; 9] = [
    ["Backups", "kvcli put config/colour green; healthy green", "test -s monday.backup"],
    ["Restoring keys", "kvcli put config/colour red", "healthy green"],
    [
        "Point-in-time recovery",
        "listed() { on 3 kvnode inspect /var/lib/raftkv/node --tail 100 | grep \"$1\"; }
         kvcli put mistake yes; kvcli delete config/colour
         eventually listed 'Z .*delete .config/colour'
         db=0 prefix=config/ index=$(listed mistake | cut -d ' ' -f 1)",
        "healthy green",
    ],
    [
        "Recovery from the log archive",
        "archived() { on 3 kvnode inspect /var/backups/raftkv --key accident | grep accident; }
         kvcli put config/colour yellow; sleep 0.2; kvcli put accident yes
         kvcli put config/colour red
         eventually archived
         time=$(archived | awk '{ print $3 }')",
        "[ $(kvcli --backup archived.backup get config/colour) = yellow ]",
    ],
    [
        "Restoring a cluster",
        "kvcli put config/colour red; lose 3
         if [ $LAYOUT = plain ]; then on 3 rmdir /var/lib/raftkv/node; fi",
        "healthy green",
    ],
    ["A lost data directory", "lose_running 2", "healthy green"],
    [
        "A damaged data directory",
        "on 2 'systemctl stop; echo damage >/var/lib/raftkv/node/vote'",
        "healthy green; on 2 'test -d /var/lib/raftkv/node.damaged-1 -o \
         -d /var/lib/raftkv/node/damaged-1'",
    ],
    [
        "A backup without a quorum",
        "lose 1; kvcli put config/colour blue; lose 2",
        "[ $(kvcli --backup last.backup get config/colour) = blue ]
         on 3 $as_service test -r /var/backups/last.backup",
    ],
    [
        "A lost majority",
        "on 1 systemctl start; on 2 systemctl start",
        "healthy blue; kvcli put config/colour red",
    ],
];

fn hidden(command: &str) -> Example {
    Example { command: format!("{{\n{command}\n}} >&2\n"), shown: String::new() }
}

fn follow_the_page(layout: &str) {
    let setup = super::PAGE.split("$ kvcli doctor").next().unwrap();
    let setup = blocks(setup).into_iter().flatten();
    let mut steps: Vec<_> = setup.map(|step| hidden(&step.command)).collect();
    let mut sections: Vec<_> = PAGE.split("\n## ").collect();
    sections.retain(|section| section.contains("```console"));
    assert_eq!(sections.len(), PROCEDURES.len(), "a procedure is not run");
    for [title, before, after] in PROCEDURES {
        let section = sections.iter().find(|it| it.lines().next() == Some(title));
        steps.push(hidden(&format!("echo == {title}; {before}")));
        for step in blocks(section.expect(title)).into_iter().flatten() {
            steps.push(if step.shown.is_empty() { hidden(&step.command) } else { step });
        }
        steps.push(hidden(after));
    }
    let address = free_addresses(1).unwrap()[0];
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    let (network, _) = host.rsplit_once('.').unwrap();
    let here = |text: &str| text.replace("10.0.0", network).replace("7000", &port);
    for step in &mut steps {
        step.command = here(&step.command);
    }
    let folder = tempfile::tempdir().unwrap();
    check("bash", &here(MACHINES), &steps, |shell| {
        shell.current_dir(folder.path()).env("LAYOUT", layout);
        shell.env("PACKAGING", concat!(env!("CARGO_MANIFEST_DIR"), "/packaging"));
    });
}

#[test]
fn every_recovery_procedure_works_as_written() {
    follow_the_page("plain");
}

/// The data directory has an unreadable `lost+found`, and its parent is not writable.
#[test]
fn every_recovery_procedure_works_on_a_volume() {
    follow_the_page("volume");
}
