#!/usr/bin/env bash
# Timed stages for scripts/test.sh and .ci/run. Sourced after lib.sh. WORK names a temporary
# directory.
set -euo pipefail

BACKGROUND=

# Runs a command, and records its result and its time. A failure does not end the script.
stage() { # NAME COMMAND...
    local start=$SECONDS result=ok
    say "--- $1"
    "${@:2}" || result=FAILED
    say "--- $1: $result ($((SECONDS - start)) s)"
    printf '%-6s %5d s  %s\n' "$result" "$((SECONDS - start))" "$1" >>"$WORK/stages"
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
