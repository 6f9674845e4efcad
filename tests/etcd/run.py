"""Runs one suite for scripts/etcd_clients.sh: run.py SUITE FOLDER FIRST_PORT."""

import importlib
import signal
import sys
from pathlib import Path

from harness import Sandbox

SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)


def leave(*_: object) -> None:
    """Unwinds the sandbox, which stops the servers. A second signal must not interrupt that."""
    for number in SIGNALS:
        signal.signal(number, lambda *_: None)
    sys.exit(1)


def main() -> None:
    suite, folder, port = sys.argv[1:]
    for number in SIGNALS:
        signal.signal(number, leave)
    with Sandbox(Path(folder), int(port)) as sandbox:
        try:
            importlib.import_module(f"suites.{suite}").run(sandbox)
        except Exception:
            sandbox.show_logs()
            raise


if __name__ == "__main__":
    main()
