#!/usr/bin/env bash
# Fails if this tree breaks a program that follows the last release's user docs, unless
# tests/compat/breaks.txt lists the break. See docs/internals/compatibility.md.
#
# usage: scripts/checks/check_api.sh [docs] [exports] [client] [behaviour]
#        scripts/checks/check_api.sh --paths | --record
#
#   docs        the Rust of those docs, in tests/compat/rust.txt, compiles without unstable
#   exports     only the programs' entry points are hidden from rustdoc, every supported type has
#               Debug, and no page links to a file; prints the number of public paths
#   client      the README's program and examples/follow_config.rs compile without any feature,
#               from few crates and few of our lines; prints both numbers
#   behaviour   the command lines of those docs work against this kvnode, with the release's kvcli
#               and with this one; builds the release, unoptimised
#   --paths     prints the public paths
#   --record    rewrites tests/compat/rust.txt from the last release
#
# The default is docs, exports and client. Only behaviour and --record need the git history.
#
#   RAFTKV_BIN_DIR    a directory with this version's kvnode and kvcli; without it they are built
#   RAFTKV_OLDER_DIR  the same for the last release
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"
export CARGO_TARGET_DIR=$TARGET
RELEASE=$(last_release)
DEPENDENT=$TARGET/api/dependent
RUSTDOC_JSON=$TARGET/doc/raftkv.json
# What a client may have to compile.
MAX_CLIENT_CRATES=65
MAX_CLIENT_LINES=35000

run() { python3 "$ROOT/scripts/release/$1.py" "${@:2}"; } # SCRIPT ARGUMENT...

# Creates an empty crate that depends on the library. It is a workspace of its own, because in the
# library's workspace a dev-dependency turns unstable on.
create_dependent() { # SOURCE_DIR
    rm -rf "$DEPENDENT"
    mkdir -p "$DEPENDENT/src"
    touch "$DEPENDENT/src/main.rs"
    cp "$1/Cargo.lock" "$DEPENDENT"
    {
        printf '[package]\nname = "dependent"\nedition = "2024"\n[workspace]\n'
        printf '[dependencies]\nraftkv = { path = "%s" }\n' "$1"
        # The examples use serde, tempfile and bytes. The other crates, and the profiles, give the
        # dependencies the features and settings with which Clippy has already checked them.
        grep -E '^(bytes|serde) =' "$1/Cargo.toml"
        sed -n '/^\[dev-dependencies\]/,/^$/{/^\[\|^raftkv /!p}' "$1/Cargo.toml"
        sed -n '/^\[profile/,$p' "$1/Cargo.toml" | sed '/package.raftkv-verify\]/,/^$/d'
    } >"$DEPENDENT/Cargo.toml"
}

document() { # SOURCE_DIR
    create_dependent "$1"
    # A file from an earlier run must not stand in for this one.
    rm -f "$RUSTDOC_JSON"
    RUSTDOC=$ROOT/scripts/release/rustdoc.sh cargo rustdoc --quiet --package raftkv --lib \
        --manifest-path "$DEPENDENT/Cargo.toml" -- -Z unstable-options --output-format json \
        --document-hidden-items --cap-lints allow
}

check_client() {
    local client=$TARGET/api/client crates lines
    local options=(--quiet --manifest-path "$client/Cargo.toml")
    rm -rf "$client"
    mkdir -p "$client/src/bin"
    cp Cargo.lock "$client"
    cp examples/follow_config.rs "$client/src/bin"
    sed -n "/^\`\`\`rust\$/,/^\`\`\`\$/{//!p}" README.md >"$client/src/main.rs"
    printf '[package]\nname = "client"\nedition = "2024"\n[workspace]\n[dependencies]\n%s\n' \
        "raftkv = { path = \"$ROOT\", default-features = false }" >"$client/Cargo.toml"
    # In a target directory of its own, the only list of raftkv's sources is that of this build.
    CARGO_TARGET_DIR=$client/target CARGO_PROFILE_DEV_DEBUG=false RUSTFLAGS='-D warnings' \
        cargo check "${options[@]}"

    crates=$(cargo tree "${options[@]}" --prefix none --no-dedupe | sort -u | grep -vc '^client ')
    lines=$(find "$client/target" -name 'raftkv-*.d' -exec cat {} + | sed -n 's/\.rs:$/.rs/p' |
        xargs -d '\n' cat | wc -l)
    say "a client compiles $crates crates, and $lines lines of raftkv"
    ((crates <= MAX_CLIENT_CRATES && lines > 0 && lines <= MAX_CLIENT_LINES)) ||
        die "the limits are $MAX_CLIENT_CRATES and $MAX_CLIENT_LINES: put what only a node needs" \
            "behind the feature server"
}

cd "$ROOT"
(($#)) || set -- docs exports client
for part in "$@"; do
    case $part in
    docs)
        create_dependent "$ROOT"
        run snippets check "$RELEASE" "$DEPENDENT"
        ;;
    exports)
        document "$ROOT"
        run library check "$RUSTDOC_JSON"
        ;;
    client) check_client ;;
    behaviour)
        [[ -n ${RAFTKV_BIN_DIR:-} ]] || cargo build --quiet --locked --bins
        extract_release "$RELEASE"
        build_release "$RELEASE"
        run behaviour "$RELEASE" "$SOURCE" "$OLDER" "${RAFTKV_BIN_DIR:-$TARGET/debug}"
        ;;
    --paths)
        document "$ROOT"
        run library paths "$RUSTDOC_JSON"
        ;;
    --record)
        extract_release "$RELEASE"
        document "$SOURCE"
        run snippets record "$RELEASE" "$SOURCE" "$RUSTDOC_JSON"
        ;;
    -h | --help) print_help ;;
    *) die 2 "there is no check $part; see --help" ;;
    esac
done
