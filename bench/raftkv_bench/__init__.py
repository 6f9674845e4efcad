"""The benchmarks behind scripts/bench.sh. docs/performance.md describes the method.

A suite (`suites`) gets a `run.Run`, starts servers (`systems`) and fills tables (`report`).
`builds` provides the binaries; `host` owns processes, ports and kernel counters; `resp` is a
Redis client; `writers` time pauses; `cgroup` limits memory; `chart` draws the results.
"""
