"""What the benchmarks, the etcd suites and the release tools need to run servers on loopback."""
