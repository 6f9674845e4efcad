"""QEMU guests at the addresses of docs/operate/day-one.md, on a bridge in this namespace."""

import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from testbed.processes import RunError, call, finish, spawn, wait_for

ROOT = Path(__file__).parents[2]
# In seconds, for one command or condition. Emulation is dozens of times slower than the machine.
PATIENCE = 1800
# At the default intervals, heartbeats alone would take much of an emulated CPU.
SLOW_NODE = ["RAFTKV_HEARTBEAT_MS=500", "RAFTKV_ELECTION_MS=4000", "RAFTKV_SCRIPT_TIME_LIMIT=3000"]
# Services of systemd that only lengthen a boot.
UNUSED = [
    "udev-trigger",
    "logind",
    "binfmt",
    "pstore",
    "repart",
    "update-utmp",
    "network-generator",
]
KERNEL_OPTIONS = [
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 panic=-1 quiet systemd.show_status=0",
    "modules_load=virtio_pci,virtio_net",
    "mitigations=off init_on_alloc=0 apparmor=0 audit=0 cryptomgr.notests",
    # With random addresses, QEMU translates the shared libraries again for each process.
    "norandmaps",
    # A busy host pauses the guest, which must not take that for a fault.
    f"no_timer_check tsc=reliable nowatchdog systemd.default_timeout_start_sec={PATIENCE}",
    *(f"systemd.mask=systemd-{it}.service" for it in UNUSED),
    *(
        f"systemd.mask=modprobe@{it}.service"
        for it in ["configfs", "dm_mod", "drm", "fuse", "loop"]
    ),
    *(f"systemd.setenv={it}" for it in SLOW_NODE),
]


def eventually(what: str, probe: Callable[[], object]) -> None:
    pauses = iter([0])

    def paced() -> object:
        # Constant probes would take the guests' CPU.
        time.sleep(next(pauses, 3))
        return probe()

    wait_for(what, paced, PATIENCE)


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise RunError(f"expected {wanted!r}, but found {found!r}")


def create_network(image: Path) -> None:
    """Also puts an ssh and an scp into bin/ that use the guests' key and none of the user's."""
    commands = ["link add br0 up type bridge", "address add 10.0.0.100/24 dev br0"]
    for tap in ("tap1", "tap2", "tap3"):
        commands += [f"tuntap add {tap} mode tap", f"link set {tap} up master br0"]
    for command in ["link set lo up", *commands]:
        call("ip", *command.split())
    os.environ["no_proxy"] = "10.0.0.1,10.0.0.2,10.0.0.3"
    config = Path("ssh_config").resolve()
    config.write_text(f"""IdentityFile "{image}/id_ed25519"
        IdentityAgent none
        BatchMode yes
        UserKnownHostsFile "{config.with_name("known_hosts")}"
        StrictHostKeyChecking accept-new
        KexAlgorithms curve25519-sha256
        ConnectTimeout 60
        ControlMaster auto
        ControlPath ssh-%h
        ControlPersist yes
        LogLevel error
        """)
    for name in ("ssh", "scp"):
        command = shlex.join([str(shutil.which(name)), "-F", str(config)])
        wrapper = Path("bin", name)
        wrapper.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        wrapper.chmod(0o755)


class Guest(ExitStack):
    """A machine with its own copy of the disk. Closing it cuts the power and deletes the copy."""

    def __init__(self, image: Path, number: int) -> None:
        super().__init__()
        self.image = image
        self.number = number
        self.address = f"10.0.0.{number}"
        self.console = Path(f"guest{number}.log")
        self.disk = Path(f"guest{number}.disk")
        call("cp", "--sparse=always", image / "disk", self.disk)
        self.callback(self.disk.unlink)

    def power_on(self) -> None:
        Path(f"ssh-{self.address}").unlink(missing_ok=True)
        # With cache=unsafe, a write is durable once it reaches the virtual disk: the host stays up.
        options = f"""-accel tcg -cpu qemu64,+rdrand -m 2048 -nodefaults -display none
            -serial stdio -no-reboot
            -drive file={self.disk},format=raw,if=none,id=disk,cache=unsafe
            -device nvme,drive=disk,serial=1
            -netdev tap,id=net,ifname=tap{self.number},script=no,downscript=no
            -device virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:00:0{self.number}"""
        kernel = " ".join([*KERNEL_OPTIONS, f"systemd.hostname=guest{self.number}"])
        command = ["qemu-system-x86_64", *options.split(), "-kernel", self.image / "kernel"]
        with self.console.open("a") as log:
            qemu = spawn([*command, "-append", kernel], log, start_new_session=True)
            self.qemu = self.enter_context(qemu)

    def await_boot(self) -> None:
        eventually(
            f"{self.address} to boot",
            lambda: (
                self.qemu.poll() is not None or self.run("systemctl is-active multi-user.target")
            ),
        )
        if self.qemu.poll() is not None:
            raise RunError(f"QEMU has exited; see {self.console.resolve()}")

    def shut_down(self) -> None:
        # This signal makes systemd stop all units and power off. ssh returns before that.
        self.run("kill -RTMIN+4 1")
        finish(self.qemu, PATIENCE)

    def run(self, script: str) -> str:
        """Runs a script as root, and returns its output. Every command must succeed."""
        with spawn(["ssh", f"root@{self.address}", f"set -e\n{script}"]) as child:
            return finish(child, PATIENCE)

    def preload(self, path: Path, directory: str = "/root") -> None:
        """Writes a file to the disk before the first boot, which is much faster than scp."""
        call("debugfs", "-w", "-R", f'write "{path}" {directory}/{path.name}', self.disk)

    def last_messages(self) -> str:
        try:
            return self.run("journalctl --lines 40 --unit raftkv --unit docker")
        except (RunError, subprocess.TimeoutExpired):
            return self.console.read_text(errors="replace")[-3000:]


def cut_power(*guests: Guest) -> None:
    for guest in guests:
        guest.qemu.kill()
    for guest in guests:
        guest.qemu.wait()


def boot(*guests: Guest) -> None:
    for guest in guests:
        guest.power_on()
    for guest in guests:
        guest.await_boot()
