#!/usr/bin/env bash
# Runs for longer what scripts/test.sh runs for a minute: the simulator, the schedule explorer,
# real nodes that are killed, real nodes under all kinds of faults, and an upgrade from the last
# release. Also runs real Redis clients while nodes are killed, and the slowest checks: all
# seeds of the course tests, five mutants, and the installed programs.
#
# usage: scripts/checks/campaign.sh [MINUTES]
#
# On two slow cores, the main randomised stages take about MINUTES (30): a third each for the
# simulator and the soak, and the rest for kills, the upgrade and schedules. Builds and the other
# stages come on top, and take longer than that default. Each run draws and prints a new seed;
# RAFTKV_SEED repeats one. The stages are in .ci/stages. After the build, all run even if one fails;
# the exit code is then 1.
#
#   RAFTKV_BIN_DIR     a directory with optimised kvnode and kvcli; without it they are built
#   RAFTKV_OLDER_DIR   a directory with the last release's programs; without it they are built
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"
# shellcheck source=scripts/checks/stages.sh
source "$ROOT/scripts/checks/stages.sh"

# In one run of the soak. Several short runs differ more than a long one: each chooses how many
# nodes there are and which faults are frequent.
SOAK_SECONDS=120
# Schedules of each test, measured on two slow cores.
SCHEDULES_A_MINUTE=4000
# Seeds of the simulator, measured on two slow cores.
SEEDS_A_SECOND=8
export RAFTKV_PROFILE=release

course() { cargo test --locked --profile verify --package raftkv-verify --test virtual "$@"; }

# The course's build includes the programs of verify/. kvsoak looks for the nodes beside itself.
collect_programs() {
    find_binaries
    course --no-run && mkdir "$WORK/bin" &&
        cp -- "$KVNODE" "$KVCLI" "${PROGRAMS%/*}"/verify/kv{sim,soak,node_unsynced} "$WORK/bin"
}

with_programs() { RAFTKV_BIN_DIR=$WORK/bin "$@"; }

simulate() {
    local scenario code=0
    "$WORK/bin/kvsim" --start "$SEED" --seeds $((MINUTES * 20 * SEEDS_A_SECOND)) || code=1
    for scenario in --members --forks --overload --etcd; do
        "$WORK/bin/kvsim" "$scenario" --start "$SEED" --seeds $((MINUTES * 5)) || code=1
    done
    return "$code"
}

soak_repeatedly() {
    local run code=0
    for ((run = 0; run < MINUTES * 20 / SOAK_SECONDS; run++)); do
        with_programs scripts/soak.sh "$SOAK_SECONDS" $((SEED + run)) || code=1
    done
    return "$code"
}

explore_schedules() {
    RAFTKV_SCHEDULES=$((MINUTES * SCHEDULES_A_MINUTE / 6)) \
        cargo test --locked "${SCHEDULES_PROFILE[@]}" "${SCHEDULES[@]}"
}

main() {
    if [[ ${1:-} == -h || ${1:-} == --help ]]; then
        print_help
        exit 0
    fi
    (($# <= 1)) || die 2 "one number of minutes; see --help"
    MINUTES=${1:-30}
    # scripts/checks/upgrade.sh runs for at most an hour.
    need_number MINUTES "$MINUTES" 6 900
    command -v cargo >/dev/null || die "cargo is not installed: get Rust from https://rustup.rs"
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-campaign.XXXXXX")
    trap 'rm -rf -- "$WORK"' EXIT
    cd "$ROOT"
    choose_seed
    run_stages release/campaign
    report_stages
    say "all held"
}

main "$@"
