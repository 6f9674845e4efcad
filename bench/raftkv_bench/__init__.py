"""The benchmarks behind scripts/bench.sh. docs/internals/benchmarking.md describes the method.

A suite (`suites`) gets a `run.Run`, starts servers (`systems`) and fills tables (`report`).
`builds` provides the binaries; `host` reads kernel counters; `resp` generates Redis load; `writers`
time pauses; `cgroup` limits memory; `chart` draws the results; `relay` delays peer traffic; `usage`
counts syncs; `grpc` makes single etcd calls. scripts/testbed runs the processes.
"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))
