#!/usr/bin/env bash
# Runs a script in target/ci/tree, a git worktree with a copy of the working tree. Edits then cannot
# disturb a long check, and no other build can compile a mutant. Sourced after lib.sh.
set -euo pipefail

# Prints the hash of the working tree, with uncommitted and new files. Leaves the index alone.
hash_working_tree() { # SCRATCH_INDEX
    local -x GIT_INDEX_FILE=$1
    git read-tree HEAD && git add --all && git write-tree
}

# Writes only the files that differ, so that cargo rebuilds no more than it must.
update_worktree() { # DIRECTORY TREE_HASH
    # Without --git-dir, git would take a damaged worktree for a part of the working tree around it,
    # and discard uncommitted changes there.
    local git=(git -C "$1" --git-dir .git) repository=(rev-parse --git-common-dir)
    if [[ ! $("${git[@]}" "${repository[@]}" 2>/dev/null) -ef $(git "${repository[@]}") ]]; then
        rm -rf -- "$1"
        git worktree add --quiet --force --detach "$1" HEAD
    fi
    "${git[@]}" update-ref --no-deref HEAD "$(git rev-parse HEAD)"
    "${git[@]}" update-index -q --refresh
    "${git[@]}" read-tree --reset -u "$2"
    "${git[@]}" clean --quiet --force -d
}

# Returns only in the worktree. Elsewhere, it replaces this process with the worktree's script, for
# which CI_DIR is target/ci and CI_TREE is the hash of the files.
enter_worktree() { # SCRIPT ARGUMENT...
    [[ ! $ROOT -ef ${CI_DIR:-}/tree ]] || return 0
    local name
    cd "$ROOT"
    # In a git hook, these name the working tree's index, which the worktree would overwrite.
    for name in $(git rev-parse --local-env-vars); do unset "$name"; done
    git rev-parse --verify --quiet HEAD >/dev/null || die "this needs a git checkout"
    for name in RAFTKV_{BIN_DIR,OLDER_DIR,RELEASES,CLIENT_TOOLS}; do
        [[ -z ${!name:-} ]] || export "$name=$(realpath -m -- "${!name}")"
    done
    CI_DIR=$(realpath -m -- "${CARGO_TARGET_DIR:-target}/ci")
    mkdir -p "$CI_DIR"
    exec 9>"$CI_DIR/lock"
    flock --nonblock 9 ||
        die "another tier or mutant is running; wait until no process has $CI_DIR/lock open"
    CI_TREE=$(hash_working_tree "$CI_DIR/index")
    update_worktree "$CI_DIR/tree" "$CI_TREE"
    export CI_DIR CI_TREE
    unset CARGO_TARGET_DIR
    cd "$CI_DIR/tree"
    exec "./$1" "${@:2}"
}
