#!/usr/bin/env bash
# Lints shell (shellcheck), Python (ruff, mypy), JavaScript (eslint, tsc), Ruby (rubocop) and Go
# (gofmt, vet) files, except those in scripts/checks/lint/exempt.txt, which predate these checks.
# Also checks the format of the Rust client of tests/etcd, which is outside the workspace.
#
# usage: scripts/checks/lint_scripts.sh
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"
cd "$ROOT"

files() { # PATHSPEC...
    git ls-files --cached --others --exclude-standard -- "$@" | grep -vxFf scripts/checks/lint/exempt.txt
}

mapfile -t shell < <(files '*.sh' 'packaging/debian/p*')
shellcheck --external-sources "${shell[@]}"

mapfile -t python < <(files '*.py')
mapfile -t typed < <(files '*.py' ':!tests' ':!*/test_*' ':!*/tests/*')
python_with_packages -m ruff check --no-cache --line-length 100 "${python[@]}"
python_with_packages -m ruff format --no-cache --line-length 100 --check "${python[@]}"
python_with_packages -m mypy --strict --cache-dir "$TARGET/mypy" "${typed[@]}"

mapfile -t javascript < <(files '*.js' '*.mjs' '*.cjs')
modules=$TARGET/eslint/node_modules
from_npm "$TARGET/eslint" eslint @eslint/js globals
NODE_PATH=$modules "$modules/.bin/eslint" --config scripts/checks/lint/eslint.config.cjs \
    "${javascript[@]}"

# tsc looks for packages beside the sources, so it checks a copy.
example=$TARGET/job_queue
mkdir -p "$example"
rm -f "$example"/*.js
cp examples/job_queue/{*.js,package.json} "$example"
npm install --silent --no-audit --prefer-offline --prefix "$example"
(cd "$example" && node_modules/.bin/tsc --noEmit --strict --allowJs --checkJs --skipLibCheck \
    --target esnext --module nodenext --types node ./*.js)

mapfile -t ruby < <(files '*.rb')
rubocop --cache false --format quiet --config scripts/checks/lint/rubocop.yml "${ruby[@]}"

mapfile -t go < <(files '*.go')
diff /dev/null <(gofmt -d "${go[@]}" 2>&1)
GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$TARGET/go go vet "${go[@]}"

cargo fmt --check --manifest-path tests/etcd/suites/rust/Cargo.toml
