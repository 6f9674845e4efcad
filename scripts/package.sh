#!/usr/bin/env bash
# Builds the release files: an archive, a Debian package, and SHA256SUMS for both. Each has kvnode
# and kvcli, a unit for systemd, a commented file of settings, manual pages, completion for shells,
# the alerts for Prometheus, the dashboard for Grafana, and the licence notices. Prints the path of
# the package.
#
# usage: scripts/package.sh [--pgo] [FOLDER]
#
#   FOLDER  where the files are put; by default target/package
#   --pgo   package the profile-guided programs that scripts/pgo.sh builds
#
# The node is not started by the installation: it needs settings first (/etc/raftkv/kvnode.toml).
# RAFTKV_BIN_DIR names a folder with the programs, if they are not to be built.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

# The files as they are to be installed; removed in the end.
TREE=

# Prints the packages, with their lowest versions, that have the programs' shared libraries.
library_packages() (
    cd "$TREE"
    # dpkg-shlibdeps expects a source package, but needs nothing from it.
    install -D /dev/null debian/control
    trap 'rm -r debian' EXIT
    dpkg-shlibdeps -O "$PWD"/usr/bin/* | sed -n 's/^shlibs:Depends=//p'
)

main() {
    if [[ ${1:-} == -h || ${1:-} == --help ]]; then
        print_help
        exit 0
    fi
    if [[ ${2:-} == --pgo ]]; then set -- --pgo "$1"; fi
    if [[ ${1:-} == --pgo ]]; then
        shift
        [[ -z ${RAFTKV_BIN_DIR:-} ]] || die 2 "--pgo builds the programs: unset RAFTKV_BIN_DIR"
        command -v dpkg-shlibdeps >/dev/null || die "dpkg-shlibdeps is missing: install dpkg-dev"
        RAFTKV_BIN_DIR=$("$ROOT/scripts/pgo.sh")
    fi
    local out=${1:-$ROOT/target/package} version architecture libraries program
    RAFTKV_PROFILE=release find_binaries
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml" | head -n 1)
    mkdir -p -- "$out"
    TREE=$(mktemp -d "$out/tree.XXXXXX")
    trap 'rm -rf -- "$TREE"' EXIT
    install -Dm755 -t "$TREE/usr/bin" -- "$KVNODE" "$KVCLI"
    install -Dm644 -t "$TREE/lib/systemd/system" -- "$ROOT/packaging/raftkv.service"
    install -d -- "$TREE/etc/raftkv"
    install -Dm644 -t "$TREE/usr/share/raftkv" -- "$ROOT/packaging/kvnode.toml" \
        "$ROOT"/packaging/prometheus/raftkv.{rules.yml,dashboard.json}
    install -Dm644 -t "$TREE/usr/share/doc/raftkv" -- "$ROOT/README.md" "$ROOT/CHANGELOG.md" \
        "$ROOT/LICENSE-MIT" "$ROOT/LICENSE-APACHE"
    "$ROOT/packaging/notices.sh" "$TREE/usr/share/doc/raftkv"
    (cd "$ROOT" && cargo run --quiet --locked --example manuals -- "$TREE/manuals")
    install -Dm644 -t "$TREE/usr/share/man/man1" -- "$TREE"/manuals/man/*.1
    gzip -9n -- "$TREE"/usr/share/man/man1/*.1
    for program in kvnode kvcli; do
        install -Dm644 -- "$TREE/manuals/completion/$program.bash" \
            "$TREE/usr/share/bash-completion/completions/$program"
        install -Dm644 -t "$TREE/usr/share/zsh/vendor-completions" -- \
            "$TREE/manuals/completion/_$program"
        install -Dm644 -t "$TREE/usr/share/fish/vendor_completions.d" -- \
            "$TREE/manuals/completion/$program.fish"
    done
    rm -rf -- "$TREE/manuals"
    local name archive
    name=raftkv-$version-linux-$(uname -m)
    archive=$out/$name.tar.gz
    tar --create --gzip --file "$archive" --owner=0 --group=0 --mode=go=rX --sort=name \
        --transform "s,^usr/,,;s,^lib/systemd/system,share/raftkv,;s,^,$name/," \
        --directory "$TREE" usr/bin usr/share lib/systemd/system/raftkv.service
    (cd "$out" && sha256sum -- "$name.tar.gz" >SHA256SUMS)
    say "$archive"
    command -v dpkg-shlibdeps >/dev/null ||
        die "the Debian package needs dpkg-shlibdeps: install dpkg-dev"
    architecture=$(dpkg --print-architecture)
    install -Dm755 -t "$TREE/DEBIAN" -- "$ROOT"/packaging/debian/{postinst,prerm,postrm}
    libraries=$(library_packages)
    sed -e "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/" \
        -e "s/@LIBRARIES@, /${libraries:+$libraries, }/" \
        "$ROOT/packaging/debian/control" >"$TREE/DEBIAN/control"
    chmod 755 -- "$TREE"
    local package=$out/raftkv_${version}_$architecture.deb
    dpkg-deb --root-owner-group --build "$TREE" "$package" >/dev/null
    (cd "$out" && sha256sum -- "${package##*/}" >>SHA256SUMS)
    printf '%s\n' "$package"
}

main "$@"
