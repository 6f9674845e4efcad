"""Runs .ci/run and the mutants in a small repository whose stages only leave a trace."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
FILES = {
    ".gitignore": "/target\n",
    ".ci/tools": "",
    ".ci/stages": """\
gate      |        | lint    | | ./step lint
deep      |        | first   | | ./step first
deep      | suite  | long    | | ./suite
deep      |        | the end | | ./step end
deep/long | stop   | build   | | ./step build
deep/long | beside | a       | | ./step a
deep/long |        | b       | | ./step b
""",
    "step": '#!/bin/sh\necho $1 >>"$TRACE"; eval "$HOOK"; test $1 != "$FAIL"\n',
    "suite": """\
#!/bin/bash
source scripts/lib.sh; source scripts/checks/stages.sh
WORK=$(mktemp -d); choose_seed; run_stages deep/long; report_stages
""",
    "source": "right\n",
    "verify/mutants/bug.patch": """\
check: cat source "$ORIGINAL" | tee -a "$TRACE"; grep -q right source && test -z "$FAIL"
notices: wrong
why: it is wrong

diff --git a/source b/source
--- a/source
+++ b/source
@@ -1 +1 @@
-right
+wrong
""",
}
ALL = "a b build end first"
MUTANTS = "scripts/checks/mutants.sh"


class Tiers(unittest.TestCase):
    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root = self.home / "a checkout"
        self.worktree = self.root / "target/ci/tree"
        for name in (".ci", "scripts"):
            shutil.copytree(ROOT / name, self.root / name)
        for name, text in FILES.items():
            path = self.root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755)
        self.check("git init && git add . && git -c user.name=a -c user.email=a commit -m a", 0, "")

    def check(self, command, code, steps):
        trace = self.home / "trace"
        trace.write_text("")
        env = {"PATH": os.environ["PATH"], "TMPDIR": self.home, "TRACE": trace}
        env["ORIGINAL"] = self.root / "source"
        done = subprocess.run(
            command, shell=True, cwd=self.root, env=env, capture_output=True, check=False
        )
        ran = " ".join(sorted(trace.read_text().split()))
        self.assertEqual((done.returncode, ran), (code, steps), done.stderr.decode())

    def test_the_gate_always_runs_whole(self):
        self.check(".ci/run && .ci/run gate", 0, "lint lint")
        self.check(".ci/run gate lint", 2, "")

    def test_a_tier_repeats_its_rows_for_other_files_seeds_or_settings(self):
        self.check(".ci/run deep", 0, ALL)
        self.check(".ci/run deep", 0, "")
        for change in ("echo more >>source;", "touch new;", "RAFTKV_SEED=1", "PROPTEST_CASES=9"):
            self.check(f"{change} .ci/run deep", 0, ALL)
        for build, steps in (("old", ALL), ("old", ""), ("new", ALL)):
            programs = f"echo {build} | tee ../kvnode ../kvcli; RAFTKV_BIN_DIR=.."
            self.check(f"{programs} .ci/run deep", 0, steps)

    def test_an_interrupted_row_is_not_recorded(self):
        interrupt = "HOOK='trap \"exit 1\" INT; kill -INT 0' setsid env --default-signal"
        self.check(f"{interrupt} .ci/run deep; exit $?", 130, "first")
        self.check(".ci/run deep", 0, ALL)

    def test_a_run_from_a_git_hook_leaves_the_index_alone(self):
        self.check('touch new; GIT_INDEX_FILE="$PWD/.git/index" .ci/run deep first', 0, "first")
        self.check("git diff --cached --quiet", 0, "")

    def test_a_resumed_tier_repeats_the_failed_row_and_still_fails(self):
        self.check("FAIL=a .ci/run deep", 1, ALL)
        self.check(".ci/run deep", 1, "a build")
        self.check(".ci/run deep", 1, "")
        self.check(".ci/run deep a", 1, "a build")
        self.check(".ci/run deep b", 0, "b build")

    def test_named_rows_run_after_their_build_and_count_for_the_tier(self):
        self.check(".ci/run deep b 'the end'", 0, "b build end")
        self.check(".ci/run deep long", 0, "a b build")
        self.check(".ci/run deep first typo", 2, "")
        self.check(".ci/run deep", 0, "first")

    def test_only_one_run_uses_the_worktree(self):
        self.check("mkdir -p target/ci && flock target/ci/lock .ci/run deep", 1, "")
        self.check("HOOK='! ls -l /proc/$$/fd | grep ci/lock || exit' .ci/run deep", 0, ALL)

    def test_a_damaged_worktree_is_repaired_and_uncommitted_changes_stay(self):
        self.check("echo mine >source; .ci/run deep first", 0, "first")
        for damage in ("echo wrong >source", "rm .git", "rm -r ../../../target"):
            self.check(f"(cd target/ci/tree; {damage}); .ci/run deep first", 0, "first")
            for tree in (self.root, self.worktree):
                self.assertEqual((tree / "source").read_text(), "mine\n")
            self.check("git diff --cached --quiet && git symbolic-ref HEAD", 0, "")

    def test_a_mutant_changes_only_the_worktree_and_causes_no_later_rebuild(self):
        self.check(".ci/run deep first", 0, "first")
        source = self.worktree / "source"
        before = source.stat().st_mtime_ns
        self.check(f"{MUTANTS} && .ci/run deep first", 0, "first right right right wrong")
        self.assertEqual(source.stat().st_mtime_ns, before)
        # After a failed check, a build may still hold the mutant.
        self.check(f"FAIL=always {MUTANTS}", 1, "right right right wrong")
        self.assertGreater(source.stat().st_mtime_ns, before)

    def test_a_mutant_that_no_longer_applies_is_reported_with_advice(self):
        self.check(f"{MUTANTS} --check", 0, "")
        self.check(f"echo refactored >source; {MUTANTS} --check", 1, "")
        self.check(f"{MUTANTS} --check 2>&1 | grep -q 'to refit a mutant'", 0, "")


if __name__ == "__main__":
    unittest.main()
