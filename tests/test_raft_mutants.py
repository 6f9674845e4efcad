"""How scripts/checks/raft_mutants.py judges survivors. No mutant is built."""

import importlib.util
import re
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
spec = importlib.util.spec_from_file_location("script", ROOT / "scripts/checks/raft_mutants.py")
script = importlib.util.module_from_spec(spec)
spec.loader.exec_module(script)

# Two operators of one line have the same name.
KNOWN = [script.Mutant("log.rs", 1, column, name, "") for column, name in enumerate("aab")]


def problems(results, entries):
    """`results` has a letter for each mutant: survived, caught, unviable, or - if not tried."""
    words = {"s": "survived", "c": "caught", "u": "unviable"}
    tried = {mutant: words[r] for mutant, r in zip(KNOWN, results, strict=True) if r != "-"}
    found = script.problems(KNOWN, tried, list(entries))
    return sorted({problem.split()[0].strip(":,") + " " + problem[-1] for problem in found})


class Survivors(unittest.TestCase):
    def test_each_survivor_needs_an_entry_of_its_own(self):
        self.assertEqual(problems("ccs", "b"), [])
        self.assertEqual(problems("ccs", ""), ["survived b"])
        self.assertEqual(problems("ssc", "a"), ["survived a"])
        self.assertEqual(problems("ssc", "aa"), [])

    def test_an_entry_without_a_survivor_fails(self):
        self.assertEqual(problems("ccc", "b"), ["listed b"])
        self.assertEqual(problems("ccu", "b"), ["listed b"])
        self.assertEqual(problems("scc", "aa"), ["listed a"])

    def test_a_shard_judges_the_entries_that_it_has_tried_and_those_without_a_mutant(self):
        self.assertEqual(problems("c--", "ab"), [])
        self.assertEqual(problems("c--", "aa"), ["listed a"])
        self.assertEqual(problems("---", "z"), ["listed z"])

    def test_the_shards_divide_the_mutants(self):
        shards = [range(45)[script.parse_shard(f"{index}/20")] for index in range(20)]
        self.assertEqual(sorted(number for shard in shards for number in shard), list(range(45)))

    def test_an_entry_needs_a_reason(self):
        text = "# A heading.\n\n# speed: It only sizes a buffer.\n# More.\na\nb\n"
        self.assertEqual(script.listed_survivors(text), ["a", "b"])
        for text in ["a\n", "# later: No time.\na\n", "# speed:\na\n", "# speed: Why.\na\n\nb\n"]:
            with self.assertRaises(RuntimeError):
                script.listed_survivors(text)

    def test_each_entry_quotes_a_line_that_the_core_still_has(self):
        files = (ROOT / script.MODULE).rglob("*.rs")
        lines = {line.strip() for file in files for line in file.read_text().splitlines()}
        entries = script.listed_survivors(script.SURVIVORS.read_text())
        self.assertTrue(entries)
        for entry in entries:
            quotes = {entry[colon.end() :] for colon in re.finditer(": ", entry)}
            self.assertTrue(quotes & lines, f"correct {script.SURVIVORS.name}: {entry}")


if __name__ == "__main__":
    unittest.main()
