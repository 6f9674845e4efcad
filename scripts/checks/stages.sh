#!/usr/bin/env bash
# Runs and times the rows of .ci/stages, for .ci/run, test.sh and campaign.sh. Sourced after lib.sh.
# WORK names a temporary directory.
#
# For a later tier, .ci/run exports two variables, which therefore also reach the tier's suite:
#
#   CI_RECORD   the file with this tree's results: TIER[/SUITE]|STAGE|SEED|RESULT|SECONDS|CPU_SECONDS
#   CI_STAGES   the stages that the user has named, one on each line
# shellcheck disable=SC2034 # The commands of the table use these variables.
set -euo pipefail

BACKGROUND=
PROGRAMS=${CARGO_TARGET_DIR:-$ROOT/target}/debug
SIMULATOR=(--profile verify --package raftkv-verify --lib --test '*')
SCHEDULES=(--no-default-features --features shuttle --test schedules)
# Unoptimised, a schedule takes 20 times as long. Level 1 shortens the build.
SCHEDULES_PROFILE=(--profile verify --config profile.verify.package.raftkv.opt-level=1)

# With --workspace, cargo resolves the same features for verify/ and reuses the library.
build_tests() { cargo test --locked --workspace --no-run; }

with_debug_programs() { RAFTKV_BIN_DIR=$PROGRAMS "$@"; }

# Sets SEED to RAFTKV_SEED, to the default, or else to a fresh seed.
choose_seed() { # [DEFAULT]
    SEED=${RAFTKV_SEED:-${1:-$((RANDOM * 16384 + RANDOM + 1))}}
    need_number RAFTKV_SEED "$SEED" 1 900000000
    SEED=$((10#$SEED))
    export RAFTKV_SEED=$SEED PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$SEED}
    say "RAFTKV_SEED=$SEED"
}

# Prints the other columns of the rows whose first column matches.
rows() { # TABLE PATTERN
    sed -nE "s/ *\| */|/g; s#^($2)\|##p" "$ROOT/.ci/$1"
}

# Prints the times on standard error, and the command's own errors on descriptor 3.
timed() { time { (eval "$1") 2>&3 3>&-; }; }

# Runs a command, and records its result and its times. A failure does not end the script. The CPU
# time omits nodes that run as daemons.
stage() { # NAME COMMAND [TIER[/SUITE]]
    local result=ok times=$WORK/times.$BASHPID TIMEFORMAT='%0R %0U %0S' wall user system
    say "--- $1"
    # The subshell keeps background stages out of the CPU time. A daemon that the stage leaves
    # behind must not hold the worktree's lock, which is descriptor 9.
    (timed "$2") 9>&- 3>&2 2>"$times" || result=FAILED
    read -r wall user system < <(tail -n 1 "$times")
    say "--- $1: $result ($wall s)"
    printf '%-6s %5d s %5d s CPU  %s\n' "$result" "$wall" $((user + system)) "$1" >>"$WORK/stages"
    if is_recorded "${3:-}"; then
        printf '%s\n' "$3|$1|$SEED|$result|$wall|$((user + system))" >>"$CI_RECORD"
    fi
}

stages_in_turn() { # NAME COMMAND TIER[/SUITE]...
    while (($#)); do
        stage "$1" "$2" "$3"
        shift 3
    done
}

# The gate's rows always run, even if a row of a later tier calls scripts/test.sh.
is_recorded() { [[ -n ${CI_RECORD:-} && -n $1 && $1 != gate* ]]; } # TIER[/SUITE]

is_named() { grep -qxF -- "$1" <<<"$CI_STAGES"; } # NAME

# Whether this run includes a row: the user has named no stage, this stage, or the stage's suite.
is_selected() { # TIER[/SUITE] NAME
    [[ -z $CI_STAGES ]] || is_named "$2" ||
        { [[ $1 == */* ]] && is_named "$(rows stages "${1%/*}\|suite" | cut -d'|' -f1)"; }
}

# Prints the rows to run: the named ones, or else those that have not passed with this seed.
due_rows() { # TIER[/SUITE]
    local row mode name suite has_work='' due=()
    while read -r row; do
        IFS='|' read -r mode name _ <<<"$row"
        if ! is_recorded "$1" || is_named "$name"; then
            has_work=1
        elif [[ $mode == suite ]]; then
            suite=$(grep -om1 "^$1/[a-z]*" "$ROOT/.ci/stages")
            [[ -n $(due_rows "$suite") ]] || continue
            has_work=1
        elif [[ $mode != stop ]]; then
            is_selected "$1" "$name" || continue
            if [[ -z $CI_STAGES ]] && grep -qF "$1|$name|$SEED|ok|" "$CI_RECORD"; then continue; fi
            has_work=1
        fi
        due+=("$row")
    done < <(rows stages "$1")
    [[ -z $has_work ]] || printf '%s\n' "${due[@]}"
}

run_stages() { # TIER[/SUITE]
    local table row mode name command beside=()
    # A mistyped row would otherwise never run, or pass without a command.
    local tiers='gate(/short)?|deep(/long)?|clients|release(/campaign)?'
    if grep -nvE "^(#|$|($tiers) *\| *(stop|beside|suite)? *\|[^|]+\|[^|]*\| *[^ |][^|;]*$)" \
        "$ROOT/.ci/stages" >&2; then
        die "these rows of .ci/stages need a tier, a mode, a name, tools and one command"
    fi
    [[ -n $(rows stages "$1") ]] || die ".ci/stages has no stage of $1"
    # If a stage handles Ctrl-C itself, bash would record a failure and go on.
    trap 'exit 130' INT
    mapfile -t table < <(due_rows "$1")
    for row in "${table[@]}"; do
        IFS='|' read -r mode name _ command <<<"$row"
        if [[ $mode == beside ]]; then
            beside+=("$name" "$command" "$1")
            continue
        fi
        if ((${#beside[@]})); then
            await_background
            in_background stages_in_turn "${beside[@]}"
            beside=()
        fi
        stage "$name" "$command" "$1"
        if [[ $mode == stop ]] && ! stages_passed; then break; fi
    done
    stages_in_turn "${beside[@]}"
    await_background
}

# Starts stages beside the script. Their output is held back until await_background.
in_background() { # COMMAND...
    # Job control gives them a process group, and keeps them from ignoring SIGINT, which tests send.
    set -m
    "$@" </dev/null &>"$WORK/background" &
    BACKGROUND=$!
    set +m
}

await_background() {
    [[ -n $BACKGROUND ]] || return 0
    wait "$BACKGROUND" || stage "background job" false
    BACKGROUND=
    cat -- "$WORK/background"
}

# For the exit trap.
stop_background() {
    [[ -n $BACKGROUND ]] || return 0
    kill -- "-$BACKGROUND" 2>/dev/null || true
    cat -- "$WORK/background"
}

stages_passed() { ! grep -q ^FAILED "$WORK/stages"; }

# Prints every stage's time. Fails if a stage has failed.
report_stages() {
    say
    cat -- "$WORK/stages" >&2
    stages_passed
}
