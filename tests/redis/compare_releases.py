"""Compares this version's replies with those of an older release, byte for byte.

usage: PYTHONPATH=scripts python3 tests/redis/compare_releases.py OLD_DIR NEW_DIR [SEED] [ROUNDS]

Generated pipelines go to the leader and to a follower, in RESP2 and RESP3: in a cluster of this
version, and in a mixed one under either leader. A cluster of the older release gives the expected
replies. In the end the replicas of each cluster must have the same state.
"""

import random
import re
import sys
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from testbed.processes import HOST, Servers, call, free_ports, member_list, wait_for
from testbed.resp import Connection, encode

TESTS = Path(__file__).parent.parent
PORTS = free_ports(7801)
SCRIPT = b"return redis.pcall(unpack(ARGV))"
END = b"end of the pipeline"
# The counter shows a write that is repeated, lost or out of order.
OTHERS = [
    *["INCR counter"] * 6,
    *(
        "PING",
        "ECHO <member>",
        "SELECT 1",
        "SELECT 0",
        "SELECT 0",
        "UNKNOWN <key>",
        "GET",
        "DBSIZE",
    ),
    *("MGET <key> long longer", "GET long", "GET longer", "WATCH <key>", "UNWATCH"),
]


def read_templates():
    """Returns the choices of each placeholder, and the lines of each group."""
    generator = (TESTS / "upgrade/logs/generator/commands.txt").read_text()
    strings = re.search(r"^\[strings]\n.*?\n\n", generator, re.DOTALL | re.MULTILINE)[0]
    choices, groups = {}, []
    for line in ((TESTS / "redis/collections.txt").read_text() + strings).splitlines():
        if match := re.fullmatch(r"(\w+): (.*)", line):
            choices[match[1]] = match[2].split(" ")
        elif line.startswith("["):
            groups.append([])
        elif line and not line.startswith("#"):
            groups[-1].append(line.replace("!", "", 1) if "!" in line[:2] else line)
    return choices, groups


CHOICES, GROUPS = read_templates()


def words(dice, template):
    chosen = re.sub(r"<(\w+)>", lambda name: dice.choice(CHOICES[name[1]]), template.lstrip("+~"))
    return [word.replace("''", "").encode() for word in chosen.split(" ")]


def pipelines(seed, rounds):
    """Yields the bytes of each pipeline, and for each of its replies whether its order is random."""
    dice = random.Random(seed)
    for group in GROUPS * rounds:
        start = [[b"SELECT", b"0"], [b"UNWATCH"], [b"FLUSHALL"]]
        start += [
            [b"SET", name, dice.randbytes(n)] for name, n in ((b"long", 3000), (b"longer", 90_000))
        ]
        start += [words(dice, line) for line in group if line.startswith("+")]
        yield b"".join(map(encode, start)), [False] * len(start)

        repeatable = [line for line in group if not re.search("RAND|SPOP", line)]
        for length in (1, 1, 1, 2, 5, 32, 32, 300):
            commands, are_random = [], []
            for _ in range(length):
                shape, line = dice.randrange(12), dice.choice(group)
                if shape < 7:
                    unit = [words(dice, line)]
                elif shape < 9:
                    unit = [words(dice, dice.choice(OTHERS))]
                elif shape == 9:
                    unit = [[b"EVAL", SCRIPT, b"0", *words(dice, dice.choice(repeatable))]]
                elif shape == 10:
                    queued = dice.choices(
                        [*repeatable, "PING", "INCR counter"], k=dice.randrange(5)
                    )
                    unit = [[b"MULTI"], *(words(dice, line) for line in queued), [b"EXEC"]]
                else:
                    commands += [b"CLIENT REPLY SKIP\r\n", encode(words(dice, line))]
                    continue
                commands += map(encode, unit)
                are_random += [shape < 7 and line not in repeatable] * len(unit)
            yield b"".join(commands), are_random


def read(connection):
    """One reply in RESP2 or RESP3."""
    line = connection.input.readline()
    assert line, "the node has closed the connection"
    if line[:1] in b"*~>%":
        count = int(line[1:]) * (2 if line[:1] == b"%" else 1)
        return line + b"".join(read(connection) for _ in range(count))
    if line[:1] in b"$=" and (length := int(line[1:])) >= 0:
        return line + connection.input.read(length + 2)
    return line


def replies(port, version, seed, rounds):
    with closing(Connection(port)) as connection:
        connection.socket.sendall(b"HELLO %d\r\n" % version)
        read(connection)
        for request, are_random in pipelines(seed, rounds):
            connection.socket.sendall(request + encode([b"ECHO", END]))
            found = [read(connection) for _ in are_random]
            assert END in read(connection), f"a reply too many to {request[:2000]}"
            yield [sorted(it.split()) if odd else it for it, odd in zip(found, are_random)]


@contextmanager
def cluster(builds):
    """Yields the ports of three nodes, and a function that makes one of them the leader."""
    ports = [next(PORTS) for _ in builds]
    addresses = [f"{HOST}:{port}" for port in ports]
    kvcli = [builds[0] / "kvcli", "--cluster", ",".join(addresses)]
    with TemporaryDirectory() as directory, Servers(Path(directory)) as servers:
        for node, build in enumerate(builds, 1):
            servers.launch(node, servers.kvnode(build, node, "--cluster", member_list(addresses)))
        servers.await_start(lambda: call(*kvcli, "put", "probe", "x"))
        yield ports, lambda node: wait_for("a leader", lambda: call(*kvcli, "transfer", node))
        call(*kvcli, "verify")


def main(old, new, seed=1, rounds=2):
    old, new, seed, rounds = Path(old), Path(new), int(seed), int(rounds)
    with cluster([old] * 3) as (ports, lead):
        lead(1)
        expected = {version: list(replies(ports[0], version, seed, rounds)) for version in (2, 3)}

    for name, builds, leaders in ("new", [new] * 3, [1]), ("mixed", [old, new, new], [1, 2]):
        with cluster(builds) as (ports, lead):
            for leader, node, version in (
                (a, b, c) for a in leaders for b in (1, 2) for c in (2, 3)
            ):
                lead(leader)
                case = f"{name} cluster, leader {leader}, node {node}, RESP{version}, seed {seed}"
                found = replies(ports[node - 1], version, seed, rounds)
                for number, pair in enumerate(zip(found, expected[version], strict=True)):
                    for place, (ours, theirs) in enumerate(zip(*pair, strict=True)):
                        assert ours == theirs, (
                            f"{case}: {number}/{place}: {ours[:300]} {theirs[:300]}"
                        )
                print(f"{case}: {sum(map(len, expected[version]))} equal replies", flush=True)


if __name__ == "__main__":
    if not 3 <= len(sys.argv) <= 5:
        sys.exit(__doc__)
    main(*sys.argv[1:])
