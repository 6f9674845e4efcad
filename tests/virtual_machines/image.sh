#!/usr/bin/env bash
# Builds a Debian 12 guest with systemd, sshd and Docker, from the mirror that this machine's apt
# uses. scripts/checks/check_guests.sh runs this in mount and PID namespaces of its own.
#
# usage: tests/virtual_machines/image.sh DIRECTORY
#
#   DIRECTORY/disk         the root file system; written last, so it marks a complete build
#   DIRECTORY/kernel       has NVMe and ext4 built in, so it needs no initramfs
#   DIRECTORY/id_ed25519   the key for root
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"
(($$ == 1)) || die "run scripts/checks/check_guests.sh"
umask 022
unset TMPDIR
mkdir -p "$1/root"
cd "$1"
mount -t tmpfs -o mode=755 root root

install_packages() {
    DEBIAN_FRONTEND=noninteractive INITRD=No LC_ALL=C \
        chroot root apt-get install -y -qq --no-install-recommends "$@"
}

# shellcheck disable=SC2016 # apt expands the field.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
[[ -n $mirror ]] || die "apt knows no Debian mirror; run apt-get update"
eval "$(apt-config shell http_proxy Acquire::http::Proxy)"
export http_proxy
debootstrap --variant=minbase bookworm root "$mirror"
cp /etc/hosts root/etc
install -m 755 /dev/stdin root/usr/sbin/policy-rc.d <<<$'#!/bin/sh\nexit 101'

# The substitute for debian:bookworm-slim. It has curl already, because a guest reaches no mirror.
install_packages curl
tar --create --file base.tar --directory root --exclude ./etc/apt/sources.list \
    --exclude={./var/cache/apt,./var/lib/apt/lists,./usr/share/{doc,info,locale,man}}'/*' .
mv base.tar root/srv

mount -t proc proc root/proc
install_packages systemd-sysv udev dbus openssh-server sudo docker.io \
    tiny-initramfs linux-image-cloud-amd64
chroot root systemctl enable systemd-networkd
chroot root systemctl disable docker.service docker.socket containerd.service
chroot root systemctl mask timers.target getty.target e2scrub_reap.service
umount root/proc
rm -rf root/usr/sbin/policy-rc.d root/etc/{hostname,apt/sources.list} \
    root/var/{cache/apt,lib/apt/lists}/*
: >root/etc/resolv.conf
echo '127.0.0.1 localhost guest1 guest2 guest3' >root/etc/hosts
for number in 1 2 3; do
    cat >root/etc/systemd/network/guest$number.network <<END
[Match]
Host=guest$number
Driver=virtio_net
[Network]
Address=10.0.0.$number/24
LinkLocalAddressing=no
END
done

rm -f id_ed25519 disk.new
ssh-keygen -q -t ed25519 -N '' -C guest -f id_ed25519
install -Dm600 id_ed25519.pub root/root/.ssh/authorized_keys
cp root/boot/vmlinuz-* kernel
mke2fs -q -t ext4 -d root disk.new 16G
mv disk.new disk
