"""Run with `python3 -B -m unittest discover -s bench`."""

import io
import random
import socket
import unittest
import zlib
from contextlib import redirect_stderr
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread
from unittest.mock import Mock, patch
from xml.etree import ElementTree

from raftkv_bench import builds, cgroup, chart, relay, report, resp
from raftkv_bench.__main__ import parse, why_unpublished
from raftkv_bench.host import ROOT
from raftkv_bench.load import GRPC, REDIS, Load
from raftkv_bench.run import Options, Run
from raftkv_bench.suites import PUBLISHED, SUITES, quota, reads, rewrites, size
from raftkv_bench.writers import Timeline
from testbed.processes import RunError, free_ports


class Parsing(unittest.TestCase):
    def test_figures_are_name_value_words(self) -> None:
        self.assertEqual(report.parse_figures("ok a=1 p99.9_us=2.5\n"), {"a": 1, "p99.9_us": 2.5})

    def test_redis_latencies_become_microseconds(self) -> None:
        text = 'WARNING\n"test","rps","p50_latency_ms","p99_latency_ms"\n"SET","10","0.5","2"'
        expected = {"throughput": 10, "p50_us": 500, "p99_us": 2000}
        self.assertEqual(report.parse_redis_csv(text), expected)
        self.assertRaises(RunError, report.parse_redis_csv, '"SET","10"')

    def test_rows_select_their_suites_and_leave_the_results_page_alone(self) -> None:
        options = parse(["--only", "put64,kill,keys"])
        self.assertEqual(options.suites, ["grpc", "throughput", "failover", "scaling"])
        self.assertIsNone(options.out)

    def test_explicit_options_override_quick(self) -> None:
        options = parse(["--seconds", "5", "--quick"])
        self.assertEqual((options.seconds, options.rounds, options.out), (5, 1, None))

    def test_the_recorded_command_has_no_local_paths(self) -> None:
        options = parse(["compare", "--old", str(ROOT), "--rounds", "1", "--out", "x"])
        self.assertEqual(" ".join(options.flags()), "--rounds 1 --old OLD_DIR")

    def test_bad_usage_is_refused(self) -> None:
        for line in ("nope", "compare", "redis --only kill", "--rounds 0", "--systems etcd"):
            with self.subTest(line), redirect_stderr(io.StringIO()):
                self.assertRaises(SystemExit, parse, line.split())

    def test_a_second_build_is_refused_where_it_would_be_ignored(self) -> None:
        self.assertEqual(parse(["apps", "shapes", "--old", "x"]).old, "x")
        for line in ("apps tls --old x", "apps --new x"):
            with self.subTest(line), redirect_stderr(io.StringIO()):
                self.assertRaises(SystemExit, parse, line.split())

    def test_our_load_generators_are_built(self) -> None:
        with patch.multiple(builds, PREBUILT=None, cargo=lambda *_, **_options: Path("built")):
            for name in ("floor", "leases_and_watches"):
                self.assertEqual(builds.tool.__wrapped__(name), f"built/examples/{name}")

    def test_each_optimisation_is_found_in_the_source(self) -> None:
        for name in builds.OPTIMISATIONS:
            self.assertTrue(builds.source_of(name, ROOT).is_file())


class RedisClient(unittest.TestCase):
    def test_filling_writes_each_key_once_in_random_order_with_its_own_value(self) -> None:
        with patch.object(resp, "pipeline") as pipeline:
            resp.fill(0, 2500)
        commands = [c for call in pipeline.call_args_list for c in call.args[1]]
        keys = [command.split(b"\r\n")[4] for command in commands]
        self.assertEqual(sorted(keys), [b"key:%012d" % n for n in range(2500)])
        self.assertNotEqual(keys, sorted(keys))
        self.assertEqual(len({command[-130:] for command in commands}), 2500)

    def test_errors_lost_connections_and_silence_are_failures(self) -> None:
        def serve() -> None:
            with server.accept()[0] as peer:
                for reply in (b"+OK\r\n", b"-TRYAGAIN\r\n", b"+OK\r\n", b""):
                    peer.recv(1000)
                    peer.sendall(reply)

        with socket.create_server(("127.0.0.1", 0)) as server:
            Thread(target=serve, daemon=True).start()
            with patch.object(resp, "PATIENCE_SECONDS", 0.1):
                figures = resp.offer(server.getsockname()[1], Load(clients=1, keys=1, rate=100), 1)
        self.assertEqual([figures[n] for n in ("throughput", "failures", "not_begun")], [2, 3, 95])

    def test_a_closed_loop_sends_a_batch_only_after_all_replies(self) -> None:
        def batches(*received: bytes) -> list[bytes]:
            key, selector = Mock(), Mock()
            key.data.recv.side_effect = received
            selector.get_map.return_value = {0: key}
            selector.select.return_value = [(key, 0)]
            resp.ClosedLoop(1, depth=2).send(selector, [b"a", b"b", b"c"])
            return [call.args[0] for call in key.data.sendall.call_args_list]

        self.assertEqual(batches(b":1\r\n:", b"2\r\n", b":3\r\n"), [b"ab", b"c"])
        for wrong in (b"", b":1\r\n-OOM\r\n", b":1\r\n" * 3):
            self.assertRaises(RunError, batches, wrong)


class Relay(unittest.TestCase):
    def test_both_directions_are_delayed(self) -> None:
        ports = free_ports(Options.ports)
        port, target = next(ports), next(ports)
        with relay.running(1000, {port: target}):
            self.assertGreaterEqual(relay.round_trip_us(port, target), 2000)

    def test_a_stream_longer_than_the_queue_arrives_whole_before_its_end(self) -> None:
        data, port = random.Random(0).randbytes(20 << 20), next(free_ports(Options.ports))

        def send() -> None:
            with socket.create_connection(("127.0.0.1", port)) as near:
                near.sendall(data)

        with (
            socket.create_server(("127.0.0.1", 0)) as server,
            relay.running(50_000, {port: server.getsockname()[1]}),
        ):
            Thread(target=send, daemon=True).start()
            with server.accept()[0] as far, far.makefile("rb") as stream:
                self.assertTrue(stream.read() == data)


class Reporting(unittest.TestCase):
    def test_ratios_pair_rounds_instead_of_dividing_medians(self) -> None:
        self.assertEqual(report.ratio([10, 20, 90], [5, 40, 30]), "2.00 (1.25 to 2.50)")
        self.assertEqual(report.ratio([1], [0]), "")

    def test_one_bad_round_shows_in_failures_and_maxima(self) -> None:
        table = report.Table(("throughput", "max_us", "failures", "unused"))
        for bad in (0, 7, 0):
            table.add("put", "a", {"throughput": 2000 - bad, "max_us": bad, "failures": bad})
        table.add("put", "b", {"throughput": 500})
        expected = [
            "| put | a | 2,000 (1,993 to 2,000) |  | 7 | 7 |",
            "| put | b | 500 | 4.00 |  |  |",
        ]
        self.assertEqual(table.render().splitlines()[2:], expected)

    def test_a_suite_replaces_only_its_own_section(self) -> None:
        page = ""
        for name, body in (("b", "kept"), ("a", "old"), ("a", "new")):
            page = report.replace_section(page, name, body, ["a", "b"])
        self.assertEqual(page, report.HEADER + "\n## a\n\nnew\n\n## b\n\nkept\n")

    def test_a_partial_run_keeps_other_cases_under_their_own_command(self) -> None:
        def run(name: str, *tables: str) -> str:
            parts = [f"\n\n```sh\n{name}\n```", "setup"]
            for cases in tables:
                table = report.Table(["keys"], caption=f"Caption of {cases[0]}.")
                for case in cases:
                    table.add(case, "", {"keys": len(name)})
                parts.append(table.render())
            return "\n\n".join(parts)

        merged = report.merge_runs("Old." + run("first", "ab", "c"), "New." + run("second", "bc"))
        self.assertEqual(merged, "New." + run("first", "a") + run("second", "bc"))
        whole = "New." + run("third", "abc")
        self.assertEqual(report.merge_runs(merged, whole), whole)

    def test_the_results_page_has_the_published_suites_from_clean_commits(self) -> None:
        page = (ROOT / "bench/RESULTS.md").read_text("utf-8")
        self.assertEqual(set(report.sections(page)), {SUITES[name].title for name in PUBLISHED})
        self.assertNotIn(builds.CHANGED, " ".join(page.split()))

    def test_only_enough_rounds_of_a_clean_commit_are_published(self) -> None:
        def is_published(line: str, commit: str = "abc") -> bool:
            with patch.object(builds, "commit", return_value=commit):
                return not why_unpublished(line.split()[0], parse(line.split()))

        self.assertTrue(is_published("redis") and is_published("size --rounds 1"))
        self.assertFalse(is_published("redis", "abc" + builds.CHANGED))
        for line in ("tls", "redis --rounds 2", "failover --kills 2", "apps --old x"):
            self.assertFalse(is_published(line), line)

    def test_a_control_appears_only_in_the_ratio(self) -> None:
        table = report.Table(["throughput"], control="plain")
        table.add("put", "plain", {"throughput": 400})
        table.add("put", "TLS", {"throughput": 300})
        self.assertEqual(table.render().splitlines()[2:], ["| put | TLS | 300 | 0.75 |"])

    def test_a_repeated_load_runs_only_on_request(self) -> None:
        self.assertFalse(Run(Options(), ROOT, ["a"]).wants("a"))
        self.assertTrue(Run(Options(only=["a"]), ROOT, ["a"]).wants("a"))

    def test_the_chart_knows_whether_more_is_better(self) -> None:
        page = ""
        for column, case, peer in (
            ("throughput", GRPC["put64"].grpc_label, "etcd"),
            ("leader_cpu_us", REDIS["SET64"].redis_label, "Redis"),
        ):
            table = report.Table([column])
            # The chart must agree with the page's ratio, which is 5; that of the medians is 4.
            for ours, theirs in ((4000, 800), (5000, 1000), (3000, 1500)):
                table.add(case, "raftkv", {column: ours})
                table.add(case, peer, {column: theirs})
            page += table.render() + "\n\n"
        self.assertEqual(dict(chart.bars(page, "etcd")), {"puts/s, 64 clients at the leader": 5})
        self.assertEqual(dict(chart.bars(page, "Redis")), {"leader's CPU time per SET": 0.2})
        self.assertIn("5.0×", ElementTree.fromstring(chart.draw(page) or "").itertext())
        self.assertIsNone(chart.draw(report.HEADER))


class Measuring(unittest.TestCase):
    def test_two_builds_take_the_load_in_alternating_order(self) -> None:
        run = Run(Options(rounds=4), ROOT)
        systems = Mock()
        with patch.object(run, "has"), redirect_stderr(io.StringIO()):
            run.measure(Mock(), "put", Load(), systems.a, systems.b)
        order = [name[0] for name, _, _ in systems.mock_calls if name.endswith(".measure")]
        self.assertEqual("".join(order), "abbaabba")

    def test_a_large_store_has_distinct_keys_and_incompressible_values(self) -> None:
        sets = [it.split(b"\r\n", 6) for number in range(2) for it in size.batch(number)]
        self.assertEqual(len({it[4] for it in sets}), len(sets))
        values = b"".join(it[6][:-2] for it in sets)
        self.assertAlmostEqual((len(values) + size.KEY_BYTES * len(sets)) / size.MIB, 2, places=2)
        self.assertGreaterEqual(len(zlib.compress(values, 1)), len(values))

    def test_a_store_that_cannot_fit_is_refused_before_the_load(self) -> None:
        self.assertRaisesRegex(RunError, "lower --store-mib", size.check_room, ROOT, 1 << 40)

    def test_a_pause_that_never_ends_lasts_until_the_end(self) -> None:
        timeline = Timeline([0, 11, 14, 15])
        self.assertEqual(timeline.longest_pause(10, 16), (3000, 14))
        self.assertEqual(timeline.longest_pause(10, 20), (5000, 20))

    def test_the_busiest_node_limits_spread_reads(self) -> None:
        direct = {"leader_cpu_us": 10.0, "other_cpu_us": 0.0}
        for leader, other, rate in ((0, 0, 3e5), (1, 0, 2.8e5), (0, 10, 2e5), (8, 0, 1.25e5)):
            remote = {"leader_cpu_us": leader, "serving_cpu_us": 10.0, "other_cpu_us": other}
            self.assertAlmostEqual(reads.spread_rate(3, direct, remote), rate)

    def test_delayed_writes_are_retried_and_refused_ones_fail(self) -> None:
        trial = quota.Trial(Mock())
        replies = [[resp.OK, b"-TRYAGAIN\r\n", b"-OOM\r\n"], [resp.OK]]
        with patch.object(resp, "exchange", side_effect=replies), redirect_stderr(io.StringIO()):
            self.assertEqual(trial.write([0, 1, 2]), 2)
        self.assertEqual((trial.retries, trial.timeline.failures), (1, 1))

    def test_a_node_is_killed_near_the_end_of_even_a_shorter_snapshot_cycle(self) -> None:
        writer = rewrites.Overwriter(Mock(), [])
        for cycle, expected in ((110, 100), (95, 90)):
            with patch.object(writer, "write", side_effect=[*range(cycle)] * 2):
                self.assertEqual(writer.grow_log(100), expected)

    def test_the_memory_cgroup_is_found_in_both_versions(self) -> None:
        self.assertEqual(cgroup.own("4:cpu,memory:/a\n0::/b\n"), cgroup.MOUNT / "memory/a")
        self.assertEqual(cgroup.own("0::/b\n"), cgroup.MOUNT / "b")

    def test_an_ordinary_directory_is_no_cgroup(self) -> None:
        with TemporaryDirectory() as folder, patch.object(cgroup, "own", return_value=Path(folder)):
            with self.assertRaises(OSError), cgroup.limited(3, 1 << 30):
                pass
            self.assertEqual(list(Path(folder).iterdir()), [])
