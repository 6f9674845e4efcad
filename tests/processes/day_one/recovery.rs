//! The manual's procedures for backups, recovery and upgrades, command by command, on the cluster
//! that docs/operate/day-one.md sets up. Each starts with the variables of a new terminal.
//!
//! The nodes run with the packaged settings file, under a supervisor that has the unit's command
//! line and restart policy. If the test runs as root, so do the operator's commands, and the nodes
//! run as an unprivileged user. Every command must succeed; its output is compared where the page
//! shows one.

use std::fs;
use std::path::Path;

use raftkv::testkit::free_addresses;

use crate::processes::examples::{Example, blocks, check};

const PAGES: [&str; 3] = ["backup.md", "recovery.md", "upgrading.md"];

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
kvcli() {
    if [ "$1 $#" = "undo 2" ]; then set -- "$@" --yes; fi # The test has no terminal.
    # In most recoveries this check must time out, so it is shortened.
    if [ "${4:-}" = 5s ]; then set -- "${@:1:3}" "${check_timeout:-1s}" "${@:5}"; fi
    command kvcli -o table "$@"
}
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
    if [ -e "$machine/active" ]; then systemctl restart; return; fi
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
    eventually grep -q 'listens on' "$machine/log"
}
eventually() {
    local end=$((SECONDS + 60))
    until "$@"; do [ $SECONDS -lt $end ]; sleep 0.2; done
}
new_terminal() {
    unset "${!RAFTKV_@}"
    export RAFTKV_TIMEOUT=60s
    source raftkv.env
    sleep 1 # The names of files have the time in seconds.
}
listed() { on 3 kvnode inspect /var/lib/raftkv/node --tail 100 | grep "$1"; }
archived() { on 3 kvnode inspect /var/backups/raftkv --key "$1" | grep "$1"; }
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

/// The procedures that refuse a repetition, which `guards.sh` tests. All others run twice.
const GUARDED: [&str; 2] = ["Restoring a cluster", "A lost majority"];

/// A section of a page, what has happened before it, and what must hold after it. `$round` counts
/// the repetitions. `@1` and `@2` run the first and second command of recovery.md's table of
/// mistakes, which is outside any code block. `@refused` runs the section's first block and
/// requires a failure, because that block must not discard data after an operator's error.
const PROCEDURES: [[&str; 3]; 11] = [
    [
        "Backups",
        "kvcli put config/colour green; kvcli put round $round; healthy green",
        "[ $(kvcli --backup $backup get round) = $round ]; first=$backup
         [ $(stat -c %a $compressed) = 600 ]",
    ],
    [
        "Rolling upgrade",
        "cat machines/*/pid >before",
        "healthy green; [ -z \"$(grep -xFf before machines/*/pid)\" ]",
    ],
    ["Restoring keys", "file=$first; kvcli put config/colour red", "healthy green"],
    [
        "Undoing a deletion",
        "kvcli put config/colour tint$round; kvcli delete --prefix config/
         id=$(command kvcli -o raw undo | sed -n '$s/^id=\\([0-9]*\\).*/\\1/p')",
        "healthy tint$round",
    ],
    [
        "Point-in-time recovery",
        "kvcli put config/colour shade$round; sleep 0.2
         kvcli put mistake$round yes; kvcli delete config/colour; kvcli put later$round yes
         eventually listed later$round
         db=0 prefix=config/ time=$(listed mistake$round | awk '{ print $3 }')",
        "@1; healthy shade$round
         kvcli put config/colour red; @2; healthy shade$round",
    ],
    [
        "Recovery from the log archive",
        "kvcli put config/colour yellow$round; sleep 0.2; kvcli put accident$round yes
         kvcli put config/colour red
         eventually archived accident$round
         time=$(archived accident$round | awk '{ print $3 }')",
        "[ $(kvcli --backup $file get config/colour) = yellow$round ]
         [ $(stat -c %a $file) = 600 ]",
    ],
    [
        "Restoring a cluster",
        "kvcli put config/colour red; echo damage >damaged.backup
         for file in '' missing.backup damaged.backup; do @refused; healthy red; done
         file=$first; lose 3
         if [ $LAYOUT = plain ]; then on 3 rmdir /var/lib/raftkv/node; fi",
        "healthy green; kvcli put later yes; @refused; healthy green; kvcli get later",
    ],
    ["A lost data directory", "lose_running 2", "healthy green"],
    [
        "A damaged data directory",
        "on 2 'systemctl stop; echo damage >/var/lib/raftkv/node/vote'",
        "healthy green; on 2 'test -d /var/lib/raftkv/node/damaged-1'",
    ],
    [
        "A backup without a quorum",
        "if [ $round = 1 ]; then lose 1; kvcli put config/colour blue; lose 2; fi",
        "[ $(kvcli --backup $backup get config/colour) = blue ]
         on 3 $as_service test -r /var/backups/$backup",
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

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path)
}

fn page(name: &str) -> String {
    read(&format!("docs/operate/{name}"))
}

fn last_step(mistake: &str) -> String {
    let page = page("recovery.md");
    let (_, row) = page.split_once(&format!("| {mistake} | `")).expect(mistake);
    row.split_once('`').unwrap().0.into()
}

fn follow_the_page(layout: &str) {
    let mut steps = Vec::new();
    let pages = PAGES.map(page);
    let sections = pages.iter().flat_map(|page| page.split("\n## "));
    let sections = Vec::from_iter(sections.filter(|section| !blocks(section).is_empty()));
    assert_eq!(sections.len(), PROCEDURES.len(), "a procedure is not run");
    for [title, before, after] in PROCEDURES {
        let has_title = |section: &&&str| section.trim_start_matches("# ").starts_with(title);
        let section = sections.iter().find(has_title).expect(title);
        let first = &blocks(section)[0][0].command;
        let expand = |text: &str| {
            text.replace("@1", &last_step("keys were deleted by name, as with `SCAN` and `UNLINK`"))
                .replace("@2", &last_step("keys were swapped or overwritten"))
                // Under `!`, bash would ignore a `set -e` within the command.
                .replace("@refused", &format!("set +e\n{first}code=$?; set -e; [ $code != 0 ]"))
        };
        let (before, after) = (expand(before), expand(after));
        for round in 1..=if GUARDED.contains(&title) { 1 } else { 2 } {
            steps.push(hidden(&format!("echo == {title}; new_terminal; round={round}; {before}")));
            for step in blocks(section).into_iter().flatten() {
                steps.push(if step.shown.is_empty() { hidden(&step.command) } else { step });
            }
            steps.push(hidden(&after));
        }
    }
    run_after_day_one(layout, steps);
}

/// Runs a function of `guards.sh`.
fn play(scenario: &str) {
    let functions = read("tests/processes/day_one/guards.sh");
    run_after_day_one("plain", vec![hidden(&functions), hidden(scenario)]);
}

/// Sets up the cluster and runs the steps. They find each block in the file `blocks/TITLE/NUMBER`.
fn run_after_day_one(layout: &str, later: Vec<Example>) {
    let day_one = page("day-one.md");
    let setup = blocks(day_one.split("$ kvcli doctor").next().unwrap()).into_iter().flatten();
    let mut steps = Vec::from_iter(setup.map(|step| hidden(&step.command)).chain(later));

    let address = free_addresses(1).unwrap()[0];
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    let (network, _) = host.rsplit_once('.').unwrap();
    let here = |text: &str| text.replace("10.0.0", network).replace("7000", &port);
    for step in &mut steps {
        step.command = here(&step.command);
    }

    let dir = tempfile::tempdir().unwrap();
    let pages = PAGES.map(page).concat() + &day_one;
    for section in pages.split("\n## ") {
        let directory = dir.path().join("blocks").join(section.lines().next().unwrap());
        for (number, block) in (1..).zip(blocks(section)) {
            let commands = String::from_iter(block.iter().map(|step| here(&step.command)));
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join(number.to_string()), commands).unwrap();
        }
    }

    check("bash", &here(MACHINES), &steps, |shell| {
        shell.current_dir(dir.path()).env("LAYOUT", layout);
        shell.env("PACKAGING", concat!(env!("CARGO_MANIFEST_DIR"), "/packaging"));
    });
}

#[test]
#[ignore = "needs curl"]
fn every_recovery_procedure_works_as_written() {
    follow_the_page("plain");
}

/// The data directory has an unreadable `lost+found`, and its parent is not writable.
#[test]
#[ignore = "needs curl"]
fn every_recovery_procedure_works_on_a_volume() {
    follow_the_page("volume");
}

#[test]
#[ignore = "needs curl"]
fn a_lost_majority_pasted_again_loses_no_acknowledged_write() {
    play("repeat_the_recovery_under_writes");
}

#[test]
#[ignore = "needs curl"]
fn a_lost_majority_is_recovered_in_every_state_that_needs_it() {
    play("recover_from_every_state");
}

#[test]
#[ignore = "needs curl"]
fn a_serving_cluster_is_not_recovered_whatever_the_terminal_has_set() {
    play("spare_a_serving_cluster");
}

#[test]
#[ignore = "needs curl"]
fn a_restore_and_a_recovery_follow_each_other_in_both_orders() {
    play("alternate_restores_and_recoveries");
}

#[test]
#[ignore = "needs curl"]
fn day_one_pasted_again_keeps_passwords_certificates_and_settings() {
    play("repeat_day_one");
}

#[test]
#[ignore = "needs curl"]
fn an_upgrade_whose_installation_fails_reports_the_error() {
    play("fail_an_installation");
}
