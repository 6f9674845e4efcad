#!/usr/bin/env bash
# Runs the tests. Needs only the Rust toolchain, and no privileges.
#
# usage: scripts/test.sh              unit, integration and documentation tests, the course's tests
#                                     in virtual time, and nodes killed with kill -9 under load
#        scripts/test.sh --long       those tests at full size, the tests in tests/long.txt, the
#                                     simulator, the course on real threads, the schedule explorer,
#                                     and real nodes under membership changes and other faults
#        scripts/test.sh ARGUMENT...  the tests that these arguments of cargo test select
#
# A test marked #[ignore = "needs PROGRAM..."] runs if this machine has what it needs. Otherwise the
# summary names it as skipped. The stages are in .ci/stages. All run even if one fails; the exit
# code is then 1.
#
#   RAFTKV_SEED          the seed of generated inputs and faults (1)
#   RAFTKV_MAY_SKIP      if set, the only needs that may be missing: any other skip is a failure
#   RAFTKV_FAILURES      a file to which the start of each failed assertion is appended
#   RAFTKV_KILL_SECONDS  how long nodes are killed (10; with --long 20)
#   RAFTKV_SIM_SECONDS   the simulator runs more than its 400 seeds if they take less time (0)
#   RAFTKV_SOAK_SECONDS  how long nodes run under faults (30)
#   RAFTKV_SCHEDULES     how many thread schedules each test of a node explores (2000)
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
# shellcheck source=scripts/checks/stages.sh
source "$ROOT/scripts/checks/stages.sh"

export RAFTKV_SIM_SECONDS=${RAFTKV_SIM_SECONDS:-0}
SOAK_SECONDS=${RAFTKV_SOAK_SECONDS:-30}
# Ends a test program that hangs. With --long, the slowest needs up to an hour on two slow cores.
RUNNER='timeout --foreground --verbose 90m'
FAILED=()
# For each test that cannot run here, what it lacks.
declare -A SKIPPED=()

# Sums up the lines "test result: ok. 12 passed; 0 failed; 1 ignored; ...".
count() { # passed | failed
    local number sum=0
    while read -r number; do
        sum=$((sum + number))
    done < <(sed -nE "s/^test result: .* ([0-9]+) $1;.*/\1/p" "$WORK"/log*)
    printf '%s' "$sum"
}

# Whether this machine meets a need: a program, or the privilege to mount or freeze a file system.
# Of a program in an unknown version, it prints that version.
has() { # NEED
    local point=$WORK/mount image=$WORK/image code=0
    mkdir -p "$point"
    case $1 in
    mount) mount -t tmpfs raftkv-test "$point" && umount "$point" ;;
    fsfreeze)
        truncate -s 8M "$image" && mkfs.ext4 -qF "$image" || return
        mount -o loop "$image" "$point" || return
        fsfreeze -f "$point" && fsfreeze -u "$point" || code=1
        umount "$point"
        return "$code"
        ;;
    strace) strace true ;; # A container may forbid tracing.
    redis-cli) command -v redis-cli || command -v valkey-cli ;;
    redis-server | etcd | etcdctl) known_version "$1" ;;
    *) command -v "$1" ;;
    esac
}

find_skipped() {
    local name needs need found
    while read -r name needs; do
        for need in $needs; do
            if found=$(has "$need" 2>/dev/null </dev/null); then continue; fi
            SKIPPED[$name]+=" $need${found:+ in a known version (not $found)}"
            if [[ " ${RAFTKV_MAY_SKIP-$need} " != *" $need "* ]]; then
                FAILED+=("unexpected skip: $name needs $need")
            fi
        done
    done < <(grep -rhA1 --include='*.rs' '^ *#\[ignore = "needs ' src tests |
        sed -nE '/ignore/{N; s/.*"needs (.*)"\]\n *fn (\w+).*/\2 \1/p}')
}

# One log for each job, so that the lines of two stages do not mix.
cargo_test() {
    local log=$WORK/log.$BASHPID
    cargo test --locked --no-fail-fast "$@" | tee -a "$log"
}

# Most of these tests wait more than they compute, so several run on each CPU.
runnable_tests() { # ARGUMENT...
    local name arguments=("$@")
    [[ " $* " == *" -- "* ]] || arguments+=(--)
    [[ $* == *-ignored* ]] || arguments+=(--include-ignored)
    for name in "${!SKIPPED[@]}"; do arguments+=(--skip "$name"); done
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(nproc)))} \
        cargo_test --config "target.'cfg(all())'.runner = '$RUNNER'" "${arguments[@]}"
}

# RAFTKV_NODE makes a missing kvnode_unsynced an error. Otherwise kill_restart.sh would fall back to
# kvnode, and pass without testing power failures.
kill_nodes() { # SECONDS OPTION...
    RAFTKV_NODE=${RAFTKV_NODE:-kvnode_unsynced} with_debug_programs \
        scripts/kill_restart.sh --seed "$SEED" "${@:2}" "${RAFTKV_KILL_SECONDS:-$1}"
}

# After a failure, the whole report is printed and the directory is kept.
soak() {
    local directory
    directory=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-soak.XXXXXX")
    RAFTKV_BIN_DIR=$PROGRAMS RAFTKV_SOAK_DIR=$directory \
        scripts/soak.sh "$SOAK_SECONDS" "$SEED" >"$WORK/report" || {
        cat -- "$WORK/report"
        return 1
    }
    sed -n '/^| operations/p; /^| terms/p; /^| snapshots/p' "$WORK/report"
    rm -rf -- "$directory"
}

# The test harness reports times only as an unstable option. Given to cargo itself, RUSTC_BOOTSTRAP
# would make it rebuild dependencies.
timed_tests() { # ARGUMENT... -- ARGUMENT...
    RUNNER="env RUSTC_BOOTSTRAP=1 $RUNNER" runnable_tests "$@" -Z unstable-options --report-time
}

short_tests() { # TARGET...
    RAFTKV_SHORT=1 PROPTEST_CASES=${PROPTEST_CASES:-16} timed_tests "$@" -- "${LONG[@]/#/--skip=}"
}

full_tests() { timed_tests "$@" --; } # TARGET...

# Tests of real processes mostly wait, so these builds run on the CPU time that is left.
build_when_idle() {
    local build=(chrt --idle 0 cargo test --quiet --locked --no-run)
    "${build[@]}" "${SIMULATOR[@]}" && "${build[@]}" "${SCHEDULES_PROFILE[@]}" "${SCHEDULES[@]}"
}

summarize() { # ARGUMENT...
    local name
    sed -nE 's/^test (.*) \.\.\. ok <([0-9]+\.[0-9]).*/\2 s  \1/p' "$WORK"/log* | sort -rn |
        sed -n '1s/^/\nthe slowest tests:\n/; 1,20p' >&2
    report_stages || FAILED+=("a stage")
    for name in "${!SKIPPED[@]}"; do
        printf 'skipped, needs%s: %s\n' "${SKIPPED[$name]}" "$name"
    done | sort >&2
    sed -nE 's/^test (.*) \.\.\. FAILED( <.*)?$/failed: \1/p' "$WORK"/log* >&2
    sed -n "/^thread '.* panicked at /,+4p" "$WORK"/log* >>"${RAFTKV_FAILURES:-/dev/null}"
    say "$(count passed) tests passed, $(count failed) failed, ${#SKIPPED[@]} skipped ($SECONDS s)"
    # A resumed tier may have only stages left that run no cargo test.
    (($(count passed) > 0)) || [[ $* == --long ]] || FAILED+=("no test was run")
    if ((${#FAILED[@]})); then
        printf 'FAILED: %s\n' "${FAILED[@]}" >&2
        exit 1
    fi
}

if [[ ${1:-} == -h || ${1:-} == --help ]]; then
    print_help
    exit 0
fi
command -v cargo >/dev/null || die "cargo is not installed: get Rust from https://rustup.rs"
need_number RAFTKV_SIM_SECONDS "$RAFTKV_SIM_SECONDS" 0 86400
need_number RAFTKV_KILL_SECONDS "${RAFTKV_KILL_SECONDS:-5}" 5 86400
need_number RAFTKV_SOAK_SECONDS "$SOAK_SECONDS" 5 86400
WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-test.XXXXXX")
trap 'stop_background; rm -rf -- "$WORK"' EXIT
touch "$WORK/log"
cd "$ROOT"
mapfile -t LONG < <(grep '^[^#]' tests/long.txt)
find_skipped
choose_seed 1
case $* in
'') prefer_first_build && run_stages gate/short ;;
--long) run_stages deep/long ;;
*) stage "cargo test" "runnable_tests ${*@Q}" ;;
esac
summarize "$@"
