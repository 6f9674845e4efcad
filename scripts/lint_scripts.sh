#!/usr/bin/env bash
# Lints the release scripts: shellcheck for bash, ruff and mypy for Python.
#
# usage: scripts/lint_scripts.sh
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/release/lib.sh"
cd "$ROOT"

shellcheck --external-sources scripts/{check_api,lint_scripts,make_fixtures}.sh scripts/release/*.sh
python_with_packages -m ruff check --no-cache --line-length 100 scripts/release
python_with_packages -m ruff format --no-cache --line-length 100 --check scripts/release
python_with_packages -m mypy --strict --cache-dir "$TARGET/mypy" scripts/release
