#!/usr/bin/env bash
# Runs the Debian package under systemd, and the image and the Compose file under Docker, in Debian
# guests. QEMU emulates them in software, on a network without a route to any other.
# Needs root, x86-64, QEMU, debootstrap, dpkg-dev, ssh, ip, curl and redis-cli.
#
# usage: scripts/checks/check_guests.sh systemd|docker
#
#   systemd   an upgrade from the last release, day one on three guests, the unit's promises, a
#             reboot without a quorum, and a power cut during writes
#   docker    the image's final stage, and the manual's commands for Docker and Compose
#
# The guests reach no registry, so a minimal Debian 12 replaces the image's base, and the stage that
# compiles the programs does not run. No other engine, such as Podman, has been tried.
#
# target/guests keeps the guests' disk for later runs, and the files and logs of the last run.
#
#   RAFTKV_BIN_DIR     a directory with optimised programs; without it they are built
#   RAFTKV_OLDER_DIR   a directory with the last release's programs; without it they are built
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"
cd "$ROOT"

# Ends every process and mount of the command with it.
isolated() { unshare --mount --pid --fork --kill-child --mount-proc "$@"; }

PART=$*
case $PART in
-h | --help) print_help && exit 0 ;;
systemd | docker) ;;
*) die 2 "name one part, systemd or docker; see --help" ;;
esac
[[ $EUID == 0 && $(uname -m) == x86_64 ]] || die "this needs root on an x86-64 machine"

IMAGE=$TARGET/guests/$(sha256sum <tests/virtual_machines/image.sh | cut -c -12)
WORK=$TARGET/guests/$PART
rm -rf -- "$WORK"
mkdir -p "$WORK/bin"
if [[ ! -f $IMAGE/disk ]]; then
    isolated tests/virtual_machines/image.sh "$IMAGE" &>"$WORK/image.log" ||
        die "cannot build the guests' disk: $(tail "$WORK/image.log")"
fi

# xz would take minutes to compress the programs, and the guests long to unpack them.
export DPKG_DEB_COMPRESSOR_TYPE=zstd DPKG_DEB_COMPRESSOR_LEVEL=1
scripts/package.sh "$WORK" >/dev/null
tar -xzf "$WORK"/raftkv-*.tar.gz -C "$WORK" --strip-components 1 --wildcards '*/bin/*' '*/doc/*'
if [[ $PART == systemd ]]; then
    extract_release "$(last_release)"
    build_release "$(last_release)"
    RAFTKV_BIN_DIR=$OLDER in_release scripts/package.sh "$WORK/older" >/dev/null
else
    # Debian 12 has only version 1, which is not the manual's `docker compose`.
    compose=$(conda_directory docker-compose docker-compose)
    ln -s "$compose/docker-compose" "$WORK"
fi
cd "$WORK"
PATH=$WORK/bin:$PATH PYTHONPATH=$PYTHONPATH:$ROOT/tests \
    isolated --net python3 -m virtual_machines "$IMAGE" "$PART"
