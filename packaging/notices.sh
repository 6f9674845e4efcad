#!/usr/bin/env bash
# Writes the licence notices of all that kvnode and kvcli link.
#
# usage: packaging/notices.sh DIRECTORY
#
# THIRD-PARTY-NOTICES has those of the crates in Cargo.lock, with the C and C++ code that they
# vendor. COPYRIGHT-library.html has those of Rust's standard library.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"

# Prints the values of a key in the [package] table of a crate's manifest, one on each line.
package_field() { # MANIFEST KEY
    sed -n '/^\[package\]/,/^$/p' "$1" | sed -zE 's/\n( +|(\]))/\2/g' | sed -n "s/^$2 = //p" |
        { grep -o '"[^"]*"' || true; } | tr -d '"'
}

# Prints "NAME vVERSION" for each crate. Build dependencies count, because one of them holds Luau.
linked_crates() {
    cargo tree --locked --package raftkv --edges normal,build,no-proc-macro --prefix none |
        cut -d' ' -f1,2 | grep -v '^raftkv '
}

manifests() {
    cargo metadata --locked --format-version 1 \
        --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" |
        grep -o '"manifest_path":"[^"]*"' | cut -d'"' -f4 | LC_ALL=C sort
}

print_notice() { # CRATE MANIFEST
    local key file files directory=${2%/*}
    printf '\n======== %s\n\n' "$1"
    for key in license authors repository; do package_field "$2" "$key" | sed "s/^/$key: /"; done
    files=$(cd "$directory" && find . -type f -regextype posix-extended \
        -iregex '.*/((un)?licen[cs]e|copying|copyright|notice).*' ! -name '*.rs' | LC_ALL=C sort)
    if [[ -z $files ]]; then
        [[ $(package_field "$2" license) == *MIT* ]] ||
            die "$1 has no licence file in $directory: add its notice to this script"
        printf '\nThis crate ships no licence file. Its authors grant the MIT licence:\n\n'
        sed -n '/^Permission/,$p' LICENSE-MIT
        return
    fi
    while IFS= read -r file; do
        printf '\n-------- %s\n\n' "${file#./}"
        cat -- "$directory/$file"
    done <<<"$files"
}

print_notices() {
    local crates all manifest crate
    crates=$(linked_crates | sort -u)
    all=$(manifests)
    printf 'kvnode and kvcli are built from these crates.\n'
    while IFS= read -r manifest; do
        crate="$(package_field "$manifest" name) v$(package_field "$manifest" version)"
        grep -qxF -- "$crate" <<<"$crates" || continue
        print_notice "$crate" "$manifest"
        crates=$(grep -vxF -- "$crate" <<<"$crates" || true)
    done <<<"$all"
    [[ -z $crates ]] || die "cargo metadata names no source of: $crates"
}

case $#:${1:-} in
1:-h | 1:--help) print_help && exit 0 ;;
1:*) ;;
*) die 2 "this takes one directory; see --help" ;;
esac
mkdir -p -- "$1"
OUT=$(realpath -- "$1")
cd "$ROOT"
print_notices >"$OUT/THIRD-PARTY-NOTICES"
chmod 644 "$OUT/THIRD-PARTY-NOTICES"
LIBRARY=$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html
if [[ -f $LIBRARY ]]; then
    install -m 644 -t "$OUT" -- "$LIBRARY"
else
    say "warning: this toolchain lacks $LIBRARY, so the standard library's notices are left out"
fi
