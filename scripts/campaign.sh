#!/usr/bin/env bash
# Runs for longer what scripts/test.sh runs for a minute: the simulator, the schedule explorer,
# real nodes that are killed, real nodes under all kinds of faults, and an upgrade from the last
# release. Also runs real Redis clients while nodes are killed, and the slowest checks: all
# seeds of the course tests, five mutants, and every way to install.
#
# usage: scripts/campaign.sh [MINUTES]
#
# Takes about MINUTES (30) besides the build: a third of them for the simulator, a third for nodes
# under faults, a sixth for nodes that are killed, and the rest for upgrades and schedules. Each run
# draws and prints a new seed; RAFTKV_SEED repeats one. The stages are in .ci/stages. Ends with exit
# code 1 if anything failed; what is left to run is run all the same.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
# shellcheck source=scripts/stages.sh
source "$ROOT/scripts/stages.sh"

# In one run of the soak. Several short runs differ more than a long one: each chooses how many
# nodes there are and which faults are frequent.
SOAK_SECONDS=120
# For each test, in a minute of two processors: somewhat fewer than they manage.
SCHEDULES_A_MINUTE=20000
# What the simulator runs in a second of two processors, at least.
SEEDS_A_SECOND=50
export RAFTKV_PROFILE=release

last_release() { basename -a tests/api/*/ | sort -V | tail -n 1; }

simulate() {
    local scenario code=0
    scripts/sim.sh --start "$SEED" --seeds $((MINUTES * 20 * SEEDS_A_SECOND)) || code=1
    for scenario in --members --forks --overload --etcd; do
        scripts/sim.sh "$scenario" --start "$SEED" --seeds $((MINUTES * 5)) || code=1
    done
    return "$code"
}

soak_repeatedly() {
    local run code=0
    for ((run = 0; run < MINUTES * 20 / SOAK_SECONDS; run++)); do
        scripts/soak.sh "$SOAK_SECONDS" $((SEED + run)) || code=1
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
    need_number MINUTES "$MINUTES" 6 10000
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
