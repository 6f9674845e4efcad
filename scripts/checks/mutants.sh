#!/usr/bin/env bash
# Makes mutants of the product and requires that the tests notice: a check that no mutant has ever
# failed proves nothing.
#
# usage: mutants.sh [NAME...]     the mutants of these names; without one, all
#        mutants.sh --quick       five that share one build
#        mutants.sh --unit        those that unit tests notice, which share one build
#        mutants.sh --sim         those that the simulator notices
#        mutants.sh --slow        those that tests of whole nodes and processes notice
#        mutants.sh --changed [N] one for each of the N (3) files that were changed last
#        mutants.sh --list [GROUP]  their names, and the command that must notice each
#        mutants.sh --check       only see that every patch still applies; builds nothing
#        mutants.sh --table       a Markdown table of them all
#
# A mutant is a file verify/mutants/NAME.patch: a change of the product, and above it what is
# wrong with it (what:), the command that must notice (check:), what must stand in its output
# (notices:), and what the change would cost in production (why:). For each one, the change is
# made in the worktree of the later tiers, whose builds it reuses. It counts as noticed only if the
# check fails and says that sentence: another failure is not the one that the check is there for.
#
# Exit code 0 only if all were noticed, and their checks pass without them. What a check prints is
# kept in target/ci/mutants/NAME.log.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=scripts/checks/worktree.sh
source "$ROOT/scripts/checks/worktree.sh"

PATCHES=$ROOT/verify/mutants
# The patch that is applied, if any.
PLANTED=
# For each file that a patch has changed, its modification time before the first patch.
declare -A MODIFIED=()
# Of the core, the storage and the sessions. Each check takes seconds, and its build a minute.
QUICK=(
    two_votes_in_a_term
    log_is_not_synced
    commits_what_was_not_verified
    repeats_are_executed
    retries_get_a_new_number
)
# For a build from nothing on a slow machine, and the check.
MOST_SECONDS=1800

# Prints what stands behind a name and a colon above the change.
header() { # NAME FIELD
    sed -n "/^diff --git /q; s/^$2: //p" "$PATCHES/$1.patch"
}

# Prints the names of a group: all, quick, unit, sim or slow.
names_of() { # GROUP
    local patch name group
    if [[ $1 == quick ]]; then
        printf '%s\n' "${QUICK[@]}"
        return
    fi
    for patch in "$PATCHES"/*.patch; do
        name=${patch##*/}
        name=${name%.patch}
        case $(header "$name" check) in
        *' --lib '*) group=unit ;;
        *' --bin kvsim '*) group=sim ;;
        *) group=slow ;;
        esac
        if [[ $1 == all || $1 == "$group" ]]; then printf '%s\n' "$name"; fi
    done
}

# Prints a mutant for each of the files that were changed last. Those that need an optimised build
# are left out, because it takes minutes.
names_of_changed() { # COUNT
    local file patch name sum candidates
    local -A of_file=() chosen=()
    while IFS=: read -r patch file; do
        if grep -q '^check: .*--profile' "$patch"; then continue; fi
        name=$(basename "$patch" .patch)
        of_file[${file#+++ b/}]+=" $name"
        of_file[${patch#"$ROOT"/}]=$name
    done < <(grep -H '^+++ b/' "$PATCHES"/*.patch | LC_ALL=C sort)
    while ((${#chosen[@]} < $1)) && read -r file; do
        [[ -n $file && -v of_file[$file] ]] || continue
        # The file's contents decide, so its next change may run another of its mutants.
        read -ra candidates <<<"${of_file[$file]}"
        read -r sum _ < <(cksum <"$ROOT/$file")
        chosen[${candidates[sum % ${#candidates[@]}]}]=
    done < <(git -C "$ROOT" diff --name-only HEAD && git -C "$ROOT" log --format= --name-only)
    printf '%s\n' "${!chosen[@]}" | sort
}

print_table() {
    local name check notices
    printf '| mutant | what is wrong | noticed by |\n| --- | --- | --- |\n'
    while IFS= read -r name; do
        check=$(header "$name" check)
        notices=$(header "$name" notices)
        notices=${notices#FAILED: }
        case $check in
        *kvsim*) check="the simulator: ${notices%:}" ;;
        *) check="\`${check##*[ :]}\`" ;;
        esac
        printf '| [%s](../verify/mutants/%s.patch) | %s | %s |\n' \
            "$name" "$name" "$(header "$name" what)" "$check"
    done < <(names_of all)
}

# Fails if the code that a patch changes has changed, and says how to refit the patch.
check_patches() {
    local patch code=0
    for patch in "$PATCHES"/*.patch; do
        git -C "$ROOT" apply --check "$patch" 2>/dev/null && continue
        say "${patch#"$ROOT"/} no longer applies"
        code=1
    done
    ((code == 0)) || die "to refit a mutant, commit your change and make the same bug in today's" \
        "code. Replace the patch's text from 'diff --git' on by the output of 'git diff -U1', undo" \
        "the bug, and run scripts/checks/mutants.sh NAME. If its rule is gone, delete the patch"
}

apply() { # NAME
    local file
    while read -r _ _ file; do
        MODIFIED[$file]=${MODIFIED[$file]:-$(stat --format %y -- "$file")}
    done < <(git apply --numstat "$PATCHES/$1.patch")
    git apply "$PATCHES/$1.patch" && PLANTED=$PATCHES/$1.patch
}

take_back() {
    [[ -z $PLANTED ]] || git apply --reverse "$PLANTED"
    PLANTED=
}

run_check() { timeout "$MOST_SECONDS" bash -c "$(header "$1" check)"; } # NAME

# A check that always fails would notice any mutant. This run also replaces every build that holds a
# mutant. Only then may the files get their old times back, which spares other profiles a rebuild.
check_without_mutants() { # NAME...
    local name file
    for name in "$@"; do
        run_check "$name" &>"$WORK/without.log" ||
            die "the check of $name fails without the mutant; see $WORK/without.log"
    done
    for file in "${!MODIFIED[@]}"; do touch --date "${MODIFIED[$file]}" -- "$file"; done
}

# Runs the check of a mutant on the changed copy. Sets RESULT.
try() { # NAME
    local check sentence log=$WORK/$1.log
    check=$(header "$1" check)
    sentence=$(header "$1" notices)
    if [[ -z $check || -z $sentence || -z $(header "$1" why) ]]; then
        RESULT="has no check, notices or why"
    elif ! apply "$1" >"$log" 2>&1; then
        RESULT="does not apply"
    else
        if run_check "$1" >"$log" 2>&1; then
            RESULT="NOT NOTICED"
        elif grep --quiet --fixed-strings -e "$sentence" "$log"; then
            RESULT="noticed"
        elif grep --quiet '^error: could not compile' "$log"; then
            RESULT="does not build"
        else
            RESULT="fails otherwise"
        fi
        take_back
    fi
}

run() { # NAME...
    local name began seconds missed=0 table=()
    enter_worktree scripts/checks/mutants.sh "$@"
    WORK=$CI_DIR/mutants
    mkdir -p "$WORK"
    trap take_back EXIT
    for name in "$@"; do
        began=$(now_ms)
        try "$name"
        seconds=$((($(now_ms) - began + 500) / 1000))
        say "$name: $RESULT after $seconds s by $(header "$name" check)"
        table+=("$(printf '%-44s %-16s %5d s' "$name" "$RESULT" "$seconds")")
        if [[ $RESULT != noticed ]]; then
            missed=$((missed + 1))
            say "    see $WORK/$name.log"
        fi
    done
    printf '%s\n' "${table[@]}"
    printf '%d of %d noticed\n' "$(($# - missed))" "$#"
    check_without_mutants "$@"
    ((missed == 0))
}

main() {
    local name names=()
    case ${1:-} in
    -h | --help)
        print_help
        return
        ;;
    --list)
        while IFS= read -r name; do
            printf '%-44s %s\n' "$name" "$(header "$name" check)"
        done < <(names_of "${2:-all}")
        return
        ;;
    --check)
        check_patches
        return
        ;;
    --table)
        print_table
        return
        ;;
    --quick | --unit | --sim | --slow) mapfile -t names < <(names_of "${1#--}") ;;
    --changed)
        need_number N "${2:-3}" 1 1000
        mapfile -t names < <(names_of_changed "$((10#${2:-3}))")
        ;;
    -*) die 2 "there is no '$1'; see --help" ;;
    '') mapfile -t names < <(names_of all) ;;
    *) names=("$@") ;;
    esac
    for name in "${names[@]}"; do
        [[ -f $PATCHES/$name.patch ]] || die 2 "there is no mutant '$name'; see --list"
    done
    run "${names[@]}"
}

main "$@"
