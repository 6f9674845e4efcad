"""The image and the Compose file under Docker, with the commands of docs/operate/containers.md."""

import json
import re
from pathlib import Path

from .machines import PATIENCE, ROOT, SLOW_NODE, Guest, boot, eventually, expect

PAGE = (ROOT / "docs/operate/containers.md").read_text()
COMPOSE = "docker compose --file packaging/docker/compose.yaml"
LOGIN = f"--timeout {PATIENCE}s --user admin --password-file"
KVCLI = f"kvcli {LOGIN} packaging/docker/secrets/admin-password"


def commands(heading: str) -> list[str]:
    """The commands of the first block under a heading."""
    block = PAGE.split(f"\n## {heading}\n")[1].split("```sh\n")[1].split("```")[0]
    return block.replace("\\\n", "").splitlines()


def await_health(guest: Guest) -> None:
    healthy = "docker ps --quiet --filter health=healthy"
    eventually("three healthy containers", lambda: len(guest.run(healthy).split()) == 3)


def boot_with_the_release_files(guest: Guest) -> None:
    # scripts/checks/check_guests.sh has unpacked the archive's programs and notices.
    for name in ("bin/kvnode", "bin/kvcli"):
        guest.preload(Path(name), "/usr/local/bin")
    guest.preload(Path("share/doc/raftkv/THIRD-PARTY-NOTICES"))
    guest.preload(Path("docker-compose"))
    for name in ("Dockerfile", "compose.yaml"):
        guest.preload(ROOT / "packaging/docker" / name)
    boot(guest)
    guest.run("""mkdir -p packaging/docker .docker/cli-plugins
        mv Dockerfile compose.yaml packaging/docker
        mv docker-compose .docker/cli-plugins
        systemctl start docker""")


def build_the_final_stage(guest: Guest) -> None:
    """Local images take the names of the base and of the stage that compiles the programs."""
    dockerfile = (ROOT / "packaging/docker/Dockerfile").read_text()
    base = re.findall(r"^FROM (\S+)", dockerfile, re.MULTILINE)[-1]
    guest.run(f"""docker import --change 'ENV {" ".join(SLOW_NODE)}' /srv/base.tar {base}
        mkdir licences && mv THIRD-PARTY-NOTICES licences
        tar -c licences -C /usr/local --transform s,^bin,src/target/release, bin |
            docker import - build
        mkdir -p context/packaging/docker
        sed -n '/^FROM {base}/,$p' packaging/docker/Dockerfile >context/packaging/docker/Dockerfile
        cd context
        {commands("Docker image")[0]}""")


def one_container_serves_and_stops_cleanly(guest: Guest) -> None:
    container = guest.run(commands("Docker image")[1].replace("docker run", "docker run --detach"))
    expect(guest.run(f"kvcli --timeout {PATIENCE}s put greeting hello"), "ok")
    expect(guest.run("stat --format %u /var/lib/docker/volumes/raftkv/_data/dev"), "65532")
    guest.run(f"docker exec {container} grep -q Roblox /usr/share/doc/raftkv/THIRD-PARTY-NOTICES")
    guest.run(f"docker stop --time {PATIENCE} {container}")
    expect(guest.run(f"docker wait {container}"), "0")


def compose_starts_a_cluster(guest: Guest) -> None:
    # One emulated health check takes longer than the file's interval.
    guest.run(f"""sed -i -e 's/interval: .*/interval: 45s\\n    timeout: {PATIENCE}s/' \
        -e 's/start_period: .*/start_period: {PATIENCE}s/' packaging/docker/compose.yaml""")
    *start, status = commands("Compose")
    guest.run("\n".join(start))
    # The first login can take an emulated node longer than status waits.
    eventually("the status", lambda: guest.run(f"cd packaging/docker; {status}"))

    def limits() -> list[int]:
        nodes = json.loads(guest.run(f"{KVCLI} --output json status"))["nodes"]
        return [it["gauges"]["memory_limit_bytes"] for it in nodes if "gauges" in it]

    eventually("the memory limits", lambda: limits() == [2**30] * 3)
    expect(guest.run(f"{KVCLI} put greeting hello"), "ok")
    guest.run(f"{COMPOSE} exec -T raftkv-0 kvcli {LOGIN} /run/secrets/admin-password backup /tmp/b")


def killed_and_replaced_containers_keep_the_data_and_write_backups(guest: Guest) -> None:
    guest.run(f"""{COMPOSE} down --timeout 0
        sed -i 's/# - --backup-dir/- --backup-dir/' packaging/docker/compose.yaml
        {COMPOSE} up --detach""")
    await_health(guest)
    expect(guest.run(f"{KVCLI} get greeting"), "hello")
    eventually("a backup", lambda: guest.run("find /var/lib/docker/volumes -name '*.backup'"))


STEPS = [
    boot_with_the_release_files,
    build_the_final_stage,
    one_container_serves_and_stops_cleanly,
    compose_starts_a_cluster,
    killed_and_replaced_containers_keep_the_data_and_write_backups,
]
