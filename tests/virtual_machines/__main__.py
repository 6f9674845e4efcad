"""usage: python3 -m virtual_machines IMAGE PART, in the directory of the release files."""

import os
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from . import docker, package
from .machines import Guest, create_network

# The number of guests, and the steps. Each step continues from where the previous one ended.
PARTS = {"systemd": (3, package.STEPS), "docker": (1, docker.STEPS)}


def main() -> None:
    assert os.getpid() == 1, "run scripts/checks/check_guests.sh"
    image = Path(sys.argv[1])
    count, steps = PARTS[sys.argv[2]]
    create_network(image)
    with ExitStack() as stack:
        guests = [stack.enter_context(Guest(image, it + 1)) for it in range(count)]
        for step in steps:
            start = time.monotonic()
            try:
                step(*guests)
            except Exception:
                for guest in guests:
                    print(f"--- {guest.address}\n{guest.last_messages()}", file=sys.stderr)
                raise
            name = step.__name__.replace("_", " ")
            print(f"{name}: ok, {time.monotonic() - start:.0f} s", flush=True)


main()
