#!/usr/bin/env bash
# Runs the tests. Needs only the Rust toolchain, and no privileges.
#
# usage: scripts/test.sh              unit, integration and documentation tests, the course's tests
#                                     in virtual time, and nodes killed with kill -9 under load
#        scripts/test.sh --long       the rest: the tests in tests/long.txt, the simulator, the
#                                     course on real threads, the schedule explorer, and real nodes
#                                     under membership changes and other faults
#        scripts/test.sh ARGUMENT...  the tests that these arguments of cargo test select
#
# A test marked #[ignore = "needs PROGRAM..."] runs if this machine has what it needs. Otherwise the
# summary names it as skipped. All stages run even if one fails; the exit code is then 1.
#
#   RAFTKV_MAY_SKIP      if set, the only needs that may be missing: any other skip is a failure
#   RAFTKV_FAILURES      a file to which the start of each failed assertion is appended
#   RAFTKV_KILL_SECONDS  how long nodes are killed (10; with --long 20)
#   RAFTKV_SIM_SECONDS   how long the simulator runs (60)
#   RAFTKV_SOAK_SECONDS  how long nodes run under faults (30)
#   RAFTKV_SCHEDULES     how many thread schedules each test of a node explores (2000)
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
# shellcheck source=scripts/stages.sh
source "$ROOT/scripts/stages.sh"

export RAFTKV_SIM_SECONDS=${RAFTKV_SIM_SECONDS:-60}
SOAK_SECONDS=${RAFTKV_SOAK_SECONDS:-30}
# In its first half minute a node is killed, one is frozen, one is cut off, and a disk fills up.
SOAK_SEED=1
# Cargo builds the programs for the tests, with all assertions.
PROGRAMS=${CARGO_TARGET_DIR:-$ROOT/target}/debug
# Ends a test program that hangs. The slowest needs five minutes on two cores.
TIME_LIMIT='timeout --foreground --verbose 20m'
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
        cargo_test --config "target.'cfg(all())'.runner = '$TIME_LIMIT'" "${arguments[@]}"
}

kill_nodes() { # SECONDS OPTION...
    RAFTKV_BIN_DIR=$PROGRAMS scripts/kill_restart.sh "${@:2}" "${RAFTKV_KILL_SECONDS:-$1}"
}

# After a failure, the whole report is printed and the directory is kept.
soak() {
    local directory
    directory=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-soak.XXXXXX")
    RAFTKV_BIN_DIR=$PROGRAMS RAFTKV_SOAK_DIR=$directory \
        scripts/soak.sh "$SOAK_SECONDS" "$SOAK_SEED" >"$WORK/report" || {
        cat -- "$WORK/report"
        return 1
    }
    sed -n '/^| operations/p; /^| terms/p; /^| snapshots/p' "$WORK/report"
    rm -rf -- "$directory"
}

# With --workspace, cargo resolves the same features for verify/ and reuses the library.
build() { cargo test --locked --workspace --no-run; }

short_tests() { runnable_tests "$@" -- "${LONG[@]/#/--skip=}"; } # TARGET...

# The stages that mostly compute. They run beside those that mostly wait.
short_computing() {
    stage "unit tests" short_tests --lib
    stage "fuzzing and style" short_tests --test fuzz --test tidy
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(nproc)} stage "course" \
        cargo_test --workspace --test virtual
}

short_stages() {
    in_background short_computing
    stage "integration tests" short_tests --test integration
    stage "documentation tests" short_tests --doc
    stage "kill and restart" kill_nodes 10
    await_background
}

# The stages with an optimised build come last, so that CI can build it beside the others.
long_stages() {
    in_background stage "long unit tests" runnable_tests --lib -- "${LONG[@]}"
    stage "long integration tests" runnable_tests --test integration -- "${LONG[@]}"
    await_background
    stage "kill and restart while members change" kill_nodes 20 --members
    stage "soak" soak
    stage "simulator, budget and course" \
        cargo_test --profile verify --package raftkv-verify --lib --test '*'
    # Optimised, a schedule takes 0.25 ms instead of 6: far more is saved than the build costs.
    stage "schedules" cargo_test --profile verify --no-default-features --features shuttle \
        --test schedules
}

summarize() {
    local name
    report_stages || FAILED+=("a stage")
    for name in "${!SKIPPED[@]}"; do
        printf 'skipped, needs%s: %s\n' "${SKIPPED[$name]}" "$name"
    done | sort >&2
    sed -nE 's/^test (.*) \.\.\. FAILED$/failed: \1/p' "$WORK"/log* >&2
    sed -n "/^thread '.* panicked at /,+4p" "$WORK"/log* >>"${RAFTKV_FAILURES:-/dev/null}"
    say "$(count passed) tests passed, $(count failed) failed, ${#SKIPPED[@]} skipped ($SECONDS s)"
    (($(count passed) > 0)) || FAILED+=("no test was run")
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
case $* in
'') stage "build" build && if stages_passed; then short_stages; fi ;;
--long) stage "build" build && if stages_passed; then long_stages; fi ;;
*) stage "cargo test" runnable_tests "$@" ;;
esac
summarize
