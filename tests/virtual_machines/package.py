"""The Debian package under systemd: day one, and what docs/operate/deployment.md promises."""

import json
import re
from functools import partial
from pathlib import Path
from typing import Any

from testbed.processes import RunError, call, spawn
from tutorials import Example, examples, fits

from .machines import PATIENCE, ROOT, Guest, boot, cut_power, eventually, expect
from .writer import Writer

DAY_ONE = ROOT / "docs/operate/day-one.md"
KVCLI = f"""kvcli --cluster 10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 --timeout {PATIENCE}s
    --user admin --tls-ca certs/ca.pem
    --tls-cert certs/admin.pem --tls-key certs/admin-key.pem""".split()
SETTINGS = "/etc/raftkv/kvnode.toml"
ENABLED = "/etc/systemd/system/multi-user.target.wants/raftkv.service"
MAIN_PROCESS = "pgrep --parent 1 --exact kvnode"


def execute(example: Example) -> bool:
    """Runs a command on a terminal, with the variables that the earlier ones have set."""
    script = f"set -ae; . ./exports; {{ {example.command}}} </dev/null 2>errors; export >exports"
    with spawn(["script", "-qec", script, "/dev/null"], variables={"SHELL": "/bin/bash"}) as shell:
        answer = shell.communicate(timeout=PATIENCE)[0]
    # The page omits the progress that scp and apt print.
    if shell.returncode or (example.shown and not fits(example.shown, answer)):
        raise RunError(
            f"$ {example.command}exits with {shell.returncode} and answers\n{answer}"
            f"{Path('errors').read_text()}The page shows\n{example.shown}"
        )
    return True


def unit(guest: Guest, name: str) -> str:
    return guest.run(f"systemctl show --value --property {name} raftkv")


def await_ready(*guests: Guest) -> None:
    for guest in guests:
        eventually("an active unit", partial(guest.run, "systemctl is-active raftkv"))


def await_message(guest: Guest, pattern: str) -> None:
    eventually(pattern, lambda: guest.run(f"journalctl --boot --unit raftkv | grep '{pattern}'"))


def nodes(kvcli: list[str]) -> list[dict[str, Any]]:
    return json.loads(call(*kvcli, "--output", "json", "status"))["nodes"]


def has_newest_version(node: dict[str, Any]) -> bool:
    return "level" in node and node["level"] == node["newest_level"]


def deb(directory: str = ".") -> Path:
    [path] = Path(directory).glob("raftkv_*.deb")
    return path


def await_restart(guest: Guest, process: str) -> None:
    eventually("the node to restart", lambda: guest.run(MAIN_PROCESS) != process)


def boot_with_the_packages(*guests: Guest) -> None:
    for package in (deb("older"), deb()):
        guests[0].preload(package, "/srv")
    boot(*guests)


def upgrade_during_writes(guest: Guest, *_: Guest) -> None:
    """The node is alone, so no replica can hide a loss. upgrade.sh tests mixed clusters."""
    kvcli = ["kvcli", f"--cluster={guest.address}:7000", f"--timeout={PATIENCE}s"]
    settings = guest.run(f"""dpkg --install /srv/{deb("older").name} >&2
        echo 'id = 1
            cluster = "1={guest.address}:7000"
            data = "/var/lib/raftkv/older"
            insecure = true' >>{SETTINGS}
        systemctl enable --no-reload raftkv
        systemctl start raftkv
        cat {SETTINGS}""")
    with Writer(kvcli) as writer:
        writer.await_progress()
        process = guest.run(MAIN_PROCESS)
        guest.run(f"dpkg --install /srv/{deb().name}")
        await_restart(guest, process)
        version = guest.run(f"/proc/{guest.run(MAIN_PROCESS)}/exe --version").split()[1]
        expect(version, deb().name.split("_")[1])
        eventually("the newest cluster version", lambda: has_newest_version(nodes(kvcli)[0]))
        writer.await_progress()
    writer.verify()
    expect(guest.run(f"test -L {ENABLED}; cat {SETTINGS}"), settings)


def purging_keeps_only_the_data(guest: Guest, *_: Guest) -> None:
    process = guest.run(MAIN_PROCESS)
    guest.run(f"""dpkg --purge raftkv
        test ! -e /proc/{process}
        test ! -e /etc/raftkv
        test ! -L {ENABLED}
        rm -r /var/lib/raftkv/older""")


def day_one(*guests: Guest) -> None:
    Path("exports").write_text("export LC_ALL=C.UTF-8 NO_COLOR=1 TERM=dumb RAFTKV_TIMEOUT=120s")
    for example in examples(DAY_ONE.read_text()):
        print("$", example.command.splitlines()[0], flush=True)
        # An emulated node may start later than the page waits, and doctor may find its disk slow.
        if re.match("kvcli .*(doctor|user list)", example.command):
            eventually("the answer on the page", partial(execute, example))
        else:
            execute(example)
    await_ready(*guests)


def the_sandbox_allows_backups_and_reloading(guest: Guest, *_: Guest) -> None:
    eventually("a backup", lambda: guest.run("find /var/backups/raftkv -name '*.backup'"))
    process = guest.run(MAIN_PROCESS)
    guest.run("systemctl reload raftkv")
    await_message(guest, "reloaded")
    expect(guest.run(MAIN_PROCESS), process)


def the_node_outlives_its_script_compiler(guest: Guest, *_: Guest) -> None:
    """The compiler is a child process that asks to be killed first when memory runs out."""
    password = Path("admin-password").read_text().strip()
    redis = f"redis-cli -h {guest.address} -p 7000 --tls --cacert certs/ca.pem --user admin"

    def compiles(number: int) -> bool:
        call(*KVCLI, "transfer", guest.number)
        return call(*redis.split(), "--pass", password, "eval", f"return {number}", 0) == str(
            number
        )

    process = guest.run(MAIN_PROCESS)
    eventually("a script", partial(compiles, 1))
    guest.run(f"pgrep --parent {process}; echo f >/proc/sysrq-trigger")
    await_message(guest, "OOM killer")
    eventually("another script", partial(compiles, 2))
    expect(guest.run(MAIN_PROCESS), process)


def the_watchdog_restarts_a_silent_node(*guests: Guest) -> None:
    guest = guests[-1]
    process = guest.run(MAIN_PROCESS)
    guest.run(f"kill -STOP {process}")
    await_restart(guest, process)
    await_ready(guest)
    await_message(guest, "Watchdog timeout")


def reboot_and_reconfigure_without_a_quorum(guest: Guest, *others: Guest) -> None:
    call(*KVCLI, "put", "shop/open", "no")
    for other in others:
        other.run("systemctl stop raftkv")
        expect(unit(other, "Result"), "success")
    guest.shut_down()
    boot(guest)
    guest.run("journalctl --boot -1 --unit raftkv | grep 'Deactivated successfully'")
    eventually("the node", lambda: "knows no leader" in unit(guest, "StatusText"))
    expect(unit(guest, "ActiveState"), "activating")
    # The last step of an upgrade must restart a waiting node too, and must not wait with it.
    process = guest.run(MAIN_PROCESS)
    guest.run("/var/lib/dpkg/info/raftkv.postinst configure 0.4.0")
    await_restart(guest, process)
    for other in others:
        other.run("systemctl start --no-block raftkv")
    await_ready(guest, *others)
    expect(call(*KVCLI, "get", "shop/open"), "no")


def power_cut_during_writes(*guests: Guest) -> None:
    # Without periodic writeback, only what a program has synced survives. The file shows that.
    for guest in guests:
        guest.run("sysctl vm.dirty_writeback_centisecs=0; sync; echo text >unsynced")
    with Writer(KVCLI) as writer:
        writer.await_progress()
        cut_power(*guests)
    # Any majority must have every acknowledged write.
    majority = guests[1:]
    boot(*majority)
    for guest in majority:
        guest.run("test ! -s unsynced")
    writer.verify()


STEPS = [
    boot_with_the_packages,
    upgrade_during_writes,
    purging_keeps_only_the_data,
    day_one,
    the_sandbox_allows_backups_and_reloading,
    the_node_outlives_its_script_compiler,
    the_watchdog_restarts_a_silent_node,
    reboot_and_reconfigure_without_a_quorum,
    power_cut_during_writes,
]
