"""Tests the runner with made-up checks, and the guard with incomplete tables."""

import io
import signal
import tempfile
import unittest
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from unittest.mock import patch

from checks import CHECKS, Check
from guard import complaints
from needs import BUILDS, Build, Provider
from runner import main


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.output = self.enterContext(redirect_stdout(io.StringIO()))
        self.enterContext(redirect_stderr(self.output))

    def exit_code(self, commands: list[str], *arguments: str) -> int:
        checks = [Check(f"group/{number}", 1, command) for number, command in enumerate(commands)]
        return main(checks, ["--results", str(self.folder), *arguments])

    def test_a_failure_fails_the_run_but_does_not_end_it(self) -> None:
        self.assertEqual(self.exit_code(["false | cat", "true"]), 1)
        self.assertIn("1 passed, 1 failed, 0 not run", self.output.getvalue())

    def test_a_check_that_leaves_out_a_part_has_not_passed(self) -> None:
        self.assertEqual(self.exit_code(["echo 'SKIPPED: Go'"]), 3)
        self.assertEqual(self.exit_code(["echo 'NOT RUN: disks'; exit 3"]), 3)
        self.assertEqual(self.exit_code(["echo 'SKIPPED: Go'; exit 1"]), 1)

    def test_a_given_program_needs_no_build(self) -> None:
        self.assertEqual(self.exit_code(['"$TIDELOG" -c true'], "--no-build"), 3)
        self.assertEqual(self.exit_code(['"$TIDELOG" -c true'], "--no-build", "--tidelog", "/bin/bash"), 0)

    def test_given_benchmarks_need_no_build(self) -> None:
        for name in ("tidelog", "limits", "end-to-end", "soak"):
            (self.folder / name).symlink_to("/bin/bash")
        self.assertEqual(self.exit_code(['"$BENCHES/soak" -c true'], "--no-build"), 3)
        self.assertEqual(self.exit_code(['"$BENCHES/soak" -c true'], "--no-build", "--benches", str(self.folder)), 0)

    def test_a_failed_build_fails_the_check(self) -> None:
        with patch.dict(BUILDS, TIDELOG=Build("false", "none")), patch.object(Provider, "has", return_value=True):
            self.assertEqual(self.exit_code(['echo "$TIDELOG"']), 1)

    def test_a_check_fails_at_its_time_limit(self) -> None:
        self.assertEqual(self.exit_code(["sleep 60"], "--minutes", "0.01"), 1)
        self.assertIn("timed out", self.output.getvalue())

    def test_a_detached_process_ends_with_its_check(self) -> None:
        self.assertEqual(self.exit_code(['setsid sleep 60 & printf $! >"$RESULTS/pid"']), 0)
        self.assertFalse(Path("/proc", (self.folder / "pid").read_text()).exists())

    def test_a_resumed_run_repeats_only_what_has_not_passed(self) -> None:
        self.assertEqual(self.exit_code(["true", "false"]), 1)
        self.assertEqual(self.exit_code(["false", "true"], "--resume"), 0)

    def test_an_interrupted_run_shows_no_earlier_result(self) -> None:
        self.assertEqual(self.exit_code(["true", "true"]), 0)
        with patch("runner.execute", side_effect=KeyboardInterrupt):
            self.assertEqual(self.exit_code(["true", "true"]), 3)
        self.assertIn("0 passed, 0 failed, 2 not run", self.output.getvalue())

    def test_a_hangup_interrupts_the_run(self) -> None:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        self.assertEqual(self.exit_code(["kill -HUP ${PPID}; sleep 5", "true"]), 3)
        self.assertIn("0 passed, 0 failed, 2 not run", (self.folder / "results.md").read_text())

    def test_the_last_table_is_gone_during_a_run(self) -> None:
        self.assertEqual(self.exit_code(["true"]), 0)
        self.assertEqual(self.exit_code(['test ! -e "$RESULTS/results.md"']), 0)

    def test_a_filter_must_match_a_test(self) -> None:
        self.assertEqual(self.exit_code(["printf 'test result: ok. %d passed\\n' 0 0"]), 1)
        self.assertEqual(self.exit_code(["printf 'test result: ok. %d passed\\n' 0 10"]), 0)

    def test_names_select_checks_and_must_match(self) -> None:
        self.assertEqual(self.exit_code(["true", "false"], "group", "--skip", "*/1"), 0)
        self.assertIn("1 of 2 checks were selected", (self.folder / "results.md").read_text())
        self.assertRaises(SystemExit, self.exit_code, ["true"], "other")
        self.assertRaises(SystemExit, self.exit_code, ["true"], "--skip", "group")


class Guard(unittest.TestCase):
    def test_scripts_and_recipes_need_a_row(self) -> None:
        found = "\n".join(complaints([check for check in CHECKS if check.group != "web"]))
        for expected in ("tests/console/run", "schema_hooks.py", "`just console`"):
            self.assertIn(f"{expected} is in no row", found)


if __name__ == "__main__":
    unittest.main()
