#!/usr/bin/env bash
# Builds the manual with mdBook, and checks the links between its files.
#
# usage: scripts/manual.sh [FOLDER]      where the book is put; by default target/book
#
# Uses the mdbook on PATH, or else installs it from conda-forge with micromamba.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

if [[ ${1:-} == -h || ${1:-} == --help ]]; then print_help && exit 0; fi
BOOK=$(realpath -m -- "${1:-$ROOT/target/book}")
if [[ -n $(ls -A -- "$BOOK" 2>/dev/null) && ! -e $BOOK/toc.html ]]; then
    die 2 "$BOOK holds other files, which mdBook would delete: name an empty folder"
fi
WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-manual.XXXXXX")
trap 'rm -rf -- "$WORK"' EXIT
cd "$ROOT"

from_conda_forge mdbook mdbook
mkdir "$WORK/tree"
git ls-files -z --cached --others --exclude-standard |
    tar --create --null --ignore-failed-read --files-from - | tar --extract -C "$WORK/tree"
sed 's,](,](docs/,; s,docs/\.\./,,' docs/SUMMARY.md >"$WORK/tree/SUMMARY.md"
printf '\n[Contents](docs/SUMMARY.md)\n' >>"$WORK/tree/SUMMARY.md"
mdbook build "$WORK/tree" --dest-dir "$BOOK"

# tests/tidy checks the links in Markdown. Here a link also fails if its page is not in the book.
dead=0
while read -r page; do
    while read -r link; do
        [[ -e $BOOK/$(dirname "$page")/$link ]] || { say "$page: $link is missing" && dead=1; }
    done < <(grep -oP '<a href="\K[^"#:]+(?=["#])' "$BOOK/$page" | sort -u)
done < <(sed -n 's/.*](\(.*\)\.md)$/\1.html/p' "$WORK/tree/SUMMARY.md")
((dead == 0)) || die "the book has dead links"
printf '%s\n' "$BOOK/index.html"
