#!/usr/bin/env bash
# Checks the manual's ways to a running store.
#
# usage: scripts/checks/check_install.sh [source] [crate] [git] [release] [embedding]
#
#   source       scripts/run.sh
#   crate, git   cargo install from the packaged crate, and from a git URL, with the profile quick
#   release      the archive and the Debian package, unpacked, without a Rust toolchain
#   embedding    the tutorial's state machine, as a new crate outside the checkout
#
# The default is all. Each compiles the library once; release uses RAFTKV_BIN_DIR if it is set.
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"
cd "$ROOT"
WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-install.XXXXXX")
trap 'rm -rf -- "$WORK"' EXIT

serves() { # NAME
    local answers
    answers=$(printf 'put k v\nget k\n' | scripts/run.sh --data "$WORK/$1/data" --ports 7301)
    [[ $answers == $'ok\nv' ]] || die "$1: a put and a get gave '$answers'"
    say "$1: ok"
}

installs() { # NAME SOURCE...
    cargo install --quiet --locked --profile quick --target-dir "$TARGET" --root "$WORK/$1" "${@:2}"
    RAFTKV_BIN_DIR=$WORK/$1/bin serves "$1"
}

from_crate() {
    cargo package --package raftkv --quiet --locked --allow-dirty --no-verify --target-dir "$WORK"
    (($(stat --format %s "$WORK"/package/raftkv-*.crate) < 10000000)) ||
        die "the crate exceeds the 10 MB that a registry takes"
    tar -xzmf "$WORK"/package/raftkv-*.crate -C "$WORK"
    installs crate --path "$WORK"/raftkv-*
}

# A repository of its own, because this one may be shallow or have uncommitted changes.
from_git() {
    local copy=(git --git-dir "$WORK/raftkv.git" --work-tree "$ROOT")
    git init --quiet --bare "$WORK/raftkv.git"
    "${copy[@]}" add --all
    "${copy[@]}" -c user.name=test -c user.email=test \
        commit --quiet --no-gpg-sign --message 'Working tree'
    installs git --git "file://$WORK/raftkv.git" raftkv
}

from_release() {
    local way author
    scripts/package.sh "$WORK/files" >/dev/null
    (cd "$WORK/files" && sha256sum --quiet --check SHA256SUMS)
    mkdir "$WORK/archive"
    tar -xzf "$WORK"/files/*.tar.gz -C "$WORK/archive" --strip-components 1
    dpkg-deb --extract "$WORK"/files/*.deb "$WORK/package"
    for way in archive package/usr; do
        PATH=/usr/bin:/bin RAFTKV_BIN_DIR=$WORK/$way/bin serves "$way"
        # The vendored Luau and mimalloc have these authors.
        for author in Roblox 'Daan Leijen'; do
            grep -q "$author" "$WORK/$way/share/doc/raftkv/THIRD-PARTY-NOTICES" ||
                die "$way: the licence notices lack $author"
        done
    done
    PATH=/usr/bin:/bin RAFTKV_BIN_DIR=$WORK/archive/bin scripts/kill_restart.sh 5
}

tutorial_block() { # LANGUAGE
    sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/{//!p}" docs/start/state-machine.md
}

embeds() {
    local crate=$WORK/bank base printed
    cargo new --quiet --vcs none "$crate"
    ln -s "$ROOT" "$WORK/raftkv"
    tutorial_block toml | tail -n +2 >>"$crate/Cargo.toml"
    base=$(free_ports 7101 3)
    tutorial_block rust | sed "s/7101, 7102, 7103/$base, $((base + 1)), $((base + 2))/" \
        >"$crate/src/main.rs"
    # A new release of a dependency must not fail an unrelated change.
    cp Cargo.lock "$crate"
    printed=$(CARGO_PROFILE_DEV_DEBUG=false cargo run --quiet --manifest-path "$crate/Cargo.toml" \
        --target-dir "$TARGET")
    [[ $printed == "$(tutorial_block text)" ]] || die "embedding: the bank printed '$printed'"
    say "embedding: ok"
}

(($#)) || set -- source crate git release embedding
for way in "$@"; do
    case $way in
    source) RAFTKV_BIN_DIR='' serves source ;;
    crate) from_crate ;;
    git) from_git ;;
    release) from_release ;;
    embedding) embeds ;;
    *) die 2 "there is no way '$way'; use source, crate, git, release or embedding" ;;
    esac
done
