"""Run with `python3 -B -m unittest discover -s bench`."""

import io
import socket
import unittest
from contextlib import redirect_stderr
from threading import Thread
from unittest.mock import patch

from raftkv_bench import builds, report, resp
from raftkv_bench.__main__ import parse
from raftkv_bench.host import ROOT, BenchError
from raftkv_bench.load import Load


class Parsing(unittest.TestCase):
    def test_figures_are_name_value_words(self) -> None:
        self.assertEqual(report.parse_figures("ok a=1 p99.9_us=2.5\n"), {"a": 1, "p99.9_us": 2.5})

    def test_redis_latencies_become_microseconds(self) -> None:
        text = 'WARNING\n"test","rps","p50_latency_ms","p99_latency_ms"\n"SET","10","0.5","2"'
        expected = {"throughput": 10, "p50_us": 500, "p99_us": 2000}
        self.assertEqual(report.parse_redis_csv(text), expected)
        self.assertRaises(BenchError, report.parse_redis_csv, '"SET","10"')

    def test_rows_select_their_suites_and_leave_the_results_page_alone(self) -> None:
        options = parse(["--only", "put64,kill,keys"])
        self.assertEqual(options.suites, ["throughput", "failover", "scaling"])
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


class Reporting(unittest.TestCase):
    def test_ratios_pair_rounds_instead_of_dividing_medians(self) -> None:
        self.assertEqual(report.ratio([10, 20, 90], [5, 40, 30]), "2.00 (1.25 to 2.50)")
        self.assertEqual(report.ratio([1], [0]), "")

    def test_one_bad_round_shows_in_failures_and_maxima(self) -> None:
        table = report.Table("throughput", "max_us", "failures", "unused")
        for bad in (0, 7, 0):
            table.add("put", "a", {"throughput": 2000 - bad, "max_us": bad, "failures": bad})
        table.add("put", "b", {"throughput": 500})
        expected = ["| put | a | 2,000 |  | 7 | 7 |", "| put | b | 500 | 4.00 |  |  |"]
        self.assertEqual(table.render().splitlines()[2:], expected)

    def test_a_suite_replaces_only_its_own_section(self) -> None:
        page = ""
        for name, body in (("b", "kept"), ("a", "old"), ("a", "new")):
            page = report.replace_section(page, name, body, ["a", "b"])
        self.assertEqual(page, report.HEADER + "\n## a\n\nnew\n\n## b\n\nkept\n")
