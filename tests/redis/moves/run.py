"""Runs the scenarios of scripts/checks/redis_moves.sh with the redis-server on PATH.

The writes come from the templates of the other Redis tests, and must cover every write command that
both sides have. The oracle compares plain reads of raftkv and of the application's current primary,
and shares no code with the import. A move fails the check if:

- the source evicts a key, or its FAILOVER chooses the import;
- the import exits with 0, and a value, a TTL or a function library differs;
- the import fails after a fault that it should outlast, such as a restart or a failover;
- keys expire late after the import has failed or was killed.

Relays in front of both sides hold the import at a message while a fault (faults.py) happens, so
reaching a phase needs no timing.

    phase        the relay holds
    handshake    PSYNC
    transfer     the rest of the RDB file
    load         raftkv's reply to a request with keys of that file
    stream       the end of a transaction in the replication stream
    apply        raftkv's reply to that transaction
    comparison   a read of a value from the source
    switch       a request for the source's offset, when the writers have stopped

A seed runs each fault in one phase, and seven consecutive seeds cover all phases. It also runs
other moves (workloads.py), such as those of a full cache and of a Redis Cluster. The tier `clients`
draws 13 scenarios for each server, and `release` runs all with 14 seeds. A failure keeps its logs,
and prints the command that repeats it.

Expiry times may differ by the duration of the move, so the check does not notice a TTL that is a
few seconds off. The number of writes between two phases depends on the machine's speed.
"""

import argparse
import os
import shutil
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

from faults import FAULTS
from move import PHASES, Move
from servers import Sandbox
from testbed.processes import call
from workloads import WORKLOADS

SCENARIOS = {it.__name__: it for it in WORKLOADS + FAULTS}
SERVER = call("redis-server", "--version").split(" sha=")[0].replace("server v=", "")
# A scenario mostly waits.
CONCURRENCY = 4


def run(selection: str, seed: int) -> bool:
    name, _, phase = selection.partition(":")
    if SCENARIOS[name] in FAULTS and not phase:
        # Consecutive seeds take a fault through all phases.
        phase = Random(f"{SERVER} {name}").sample(PHASES, len(PHASES))[seed % len(PHASES)]
        selection = f"{name}:{phase}"
    title = f"{SERVER}: RAFTKV_SEED={seed} scripts/checks/redis_moves.sh {selection}"
    directory = Path(tempfile.mkdtemp(prefix="raftkv-move."))
    began = time.monotonic()
    try:
        with Sandbox(directory) as sandbox:
            SCENARIOS[name](Move(sandbox, Random(f"{SERVER} {name} {seed}"), phase))
    except Exception as error:  # noqa: BLE001
        why = str(error) if isinstance(error, AssertionError) else traceback.format_exc()
        lines = [f"FAILED {title}", *why.splitlines(), f"the logs are in {directory}"]
        for log in sorted(directory.glob("import-*")):
            lines += log.read_text(errors="replace").splitlines()[-10:]
        print("\n    ".join(lines), flush=True)
        return False
    shutil.rmtree(directory)
    print(f"ok     {title} ({time.monotonic() - began:.0f} s)", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/checks/redis_moves.sh")
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--sample", type=int, default=sys.maxsize)
    parser.add_argument("scenarios", nargs="*", default=list(SCENARIOS))
    arguments = parser.parse_args()
    known = {*SCENARIOS, *(f"{it.__name__}:{phase}" for it in FAULTS for phase in PHASES)}
    if not known.issuperset(arguments.scenarios):
        parser.error(f"the scenarios are {list(SCENARIOS)}, and the phases of faults {PHASES}")
    if arguments.seeds < 1 or arguments.sample < 1:
        parser.error("--seeds and --sample must be at least 1")
    first = int(os.environ.get("RAFTKV_SEED", "1"))
    count = min(arguments.sample, len(arguments.scenarios))
    pool = ThreadPoolExecutor(CONCURRENCY)
    try:
        runs = [
            pool.submit(run, name, seed)
            for seed in range(first, first + arguments.seeds)
            for name in Random(f"{SERVER} {seed}").sample(arguments.scenarios, count)
        ]
        passed = sum(it.result() for it in runs)
    finally:
        pool.shutdown(cancel_futures=True)
    print(f"{SERVER}: {passed} of {len(runs)} moves passed")
    sys.exit(passed < len(runs))


if __name__ == "__main__":
    main()
