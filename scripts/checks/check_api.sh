#!/usr/bin/env bash
# Fails if this tree breaks a program or a script that was written against a release.
#
# usage: scripts/checks/check_api.sh [library] [dependents] [programs] [behaviour]
#        scripts/checks/check_api.sh --record VERSION
#
#   library     public items, signatures, trait implementations, and the fields and variants of
#               exhaustive types are as in tests/api/VERSION/library.txt; a new #[doc(hidden)] path,
#               or one in a hidden module or type, needs the feature unstable; every supported
#               type has Debug, and no page of rustdoc links to a file
#   dependents  the release's examples and verify/ (dependents.tar.gz) compile against this library
#   programs    kvnode and kvcli have the commands, flags, environment variables, routes, JSON keys
#               and metrics of programs.txt
#   behaviour   the documented command lines of 0.4.0 and later still work against this kvnode,
#               with the release's kvcli and with this one; builds those releases, unoptimised
#
# The default is the first three, for every release in tests/api. Only behaviour and --record need
# the git history.
#
#   RAFTKV_BIN_DIR    a directory with this version's kvnode and kvcli; without it they are built
#   RAFTKV_OLDER_DIR  the same for the release that is recorded
#   RAFTKV_RELEASES   for behaviour, a directory with VERSION/kvnode and VERSION/kvcli
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"
export CARGO_TARGET_DIR=$TARGET

api() { python3 "$ROOT/scripts/release/api.py" "$@"; }

document() { # SOURCE_DIR
    # A file from an earlier run must not stand in for this one.
    rm -f "$TARGET/doc/raftkv.json"
    RUSTDOC=$ROOT/scripts/release/rustdoc.sh cargo rustdoc --quiet --locked --lib \
        --manifest-path "$1/Cargo.toml" -- -Z unstable-options --output-format json \
        --document-hidden-items --cap-lints allow
}

library() { # RELEASE_DIR...
    document "$ROOT"
    api check library "$TARGET/doc/raftkv.json" "$@"
}

# The releases are the members of one workspace, so that cargo checks the library only once.
dependents() { # RELEASE_DIR...
    local workspace=$TARGET/api/dependents release name package
    rm -rf "$workspace"
    mkdir -p "$workspace"
    grep -E '^(clap_complete|clap_mangen|hdrhistogram|lz4_flex) =' Cargo.toml >"$workspace/extra"
    for release in "$@"; do
        name=release-${release##*/}
        package=$workspace/$name
        mkdir "$package"
        # The examples become part of the verify package.
        tar -xzmf "$release/dependents.tar.gz" -C "$package" --transform 's,^verify/,./,'
        sed -i -e "s|^raftkv = .*|raftkv = { path = \"$ROOT\" }|" \
            -e "s|^name = \"raftkv-verify\"|name = \"${name//./-}\"|" \
            -e "/^\[dev-dependencies\]/r $workspace/extra" "$package/Cargo.toml"
        if [[ -d $package/src ]]; then
            printf '[lib]\nname = "raftkv_verify"\n' >>"$package/Cargo.toml"
        else
            sed -Ei '/^\[+(lib|bin|test)\]/,/^$/d' "$package/Cargo.toml"
        fi
    done
    printf '[workspace]\nresolver = "3"\nmembers = ["release-*"]\n' >"$workspace/Cargo.toml"
    # The same profiles and versions let cargo reuse the dependencies that it has checked.
    sed -n '/^\[profile/,$p' Cargo.toml >>"$workspace/Cargo.toml"
    cp Cargo.lock "$workspace"
    cargo check --quiet --workspace --all-targets --manifest-path "$workspace/Cargo.toml"
    say "$*: the dependents compile"
}

programs() { # RELEASE_DIR...
    [[ -n ${RAFTKV_BIN_DIR:-} ]] || cargo build --quiet --locked --bins
    api check programs "$ROOT" "${RAFTKV_BIN_DIR:-$TARGET/debug}" "$@"
}

behaviour() { # RELEASE_DIR...
    local version
    [[ -n ${RAFTKV_BIN_DIR:-} ]] || cargo build --quiet --locked --bins
    for version in "${@##*/}"; do
        # The kvcli of these releases has no --db.
        [[ $version != 0.[23].* ]] || continue
        extract_release "$version"
        RAFTKV_OLDER_DIR=${RAFTKV_RELEASES:+$RAFTKV_RELEASES/$version} build_release "$version"
        python3 "$ROOT/scripts/release/behaviour.py" "$version" "$SOURCE" "$OLDER" \
            "${RAFTKV_BIN_DIR:-$TARGET/debug}"
    done
}

record() { # VERSION
    local release=tests/api/$1 files=(examples tests/upgrade/contents.rs verify/Cargo.toml)
    [[ ! -e $release ]] || die "$release exists and is not overwritten"
    extract_release "$1"
    build_release "$1"
    mkdir -p "$release"
    document "$SOURCE"
    api record library "$TARGET/doc/raftkv.json" "$release"
    api record programs "$SOURCE" "$OLDER" "$release"
    # A dependent that uses unstable items would freeze them.
    grep -q '"unstable"' "$SOURCE/verify/Cargo.toml" || files+=(verify/src verify/tests)
    git archive -9 --output "$release/dependents.tar.gz" "${SOURCE##*/}" "${files[@]}"
}

check() { # PART...
    local releases=(tests/api/*) part
    [[ -d ${releases[0]} ]] || die "no release is recorded in tests/api; restore it from git"
    for part in "$@"; do
        case $part in
        library) library "${releases[@]}" ;;
        dependents) dependents "${releases[@]}" ;;
        programs) programs "${releases[@]}" ;;
        behaviour) behaviour "${releases[@]}" ;;
        *) die 2 "there is no check $part; see --help" ;;
        esac
    done
}

if [[ ${1:-} == -h || ${1:-} == --help ]]; then
    print_help
    exit 0
fi
cd "$ROOT"
case ${1:-} in
--record) need_value "$1" "$#" && record "$2" ;;
'') check library dependents programs ;;
*) check "$@" ;;
esac
