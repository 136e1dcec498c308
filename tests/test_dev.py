# SPDX-License-Identifier: Apache-2.0
"""./dev on hosts with and without apt, where meson, ninja and the other tools are fakes; and the test runners."""

import contextlib
import fcntl
import json
import os
import pathlib
import pty
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import unittest

DEV = pathlib.Path(__file__).resolve().parent.parent / "dev"
HAS_ETCD = (DEV.parent / "extensions/etcd").exists()
BUDGET = DEV.parent / "tests/budget.py"
TIMED = DEV.parent / "tests/timed"
REAL_TOOLS = (
    "awk",
    "bash",
    "cat",
    "chmod",
    "cmp",
    "comm",
    "cp",
    "cut",
    "dirname",
    "echo",
    "env",
    "find",
    "flock",
    "fold",
    "grep",
    "mkdir",
    "nproc",
    "renice",
    "rm",
    "sed",
    "seq",
    "sleep",
    "sort",
    "tail",
    "tar",
    "xargs",
)
MESON = """echo "meson $*" >>calls
seq 1000
mkdir -p build/meson-logs
[ "$1" != test ] || cat results >build/meson-logs/testlog-timed.json"""
PYTHON = f'exec {sys.executable} -S "$@"'  # the helpers of ./dev need no installed packages, and start sooner without
PASSED = {"name": "one", "result": "OK"}
SKIPPED = {"name": "two", "result": "SKIP", "stdout": "seed 1\nskipped: this test needs root\n"}
PATCH = "What: a bug\nBy: one\n--- a/tests/one.c\n+++ b/tests/one.c\n@@ -1 +1 @@\n-a < b\n+a <= b\n"


class FakeHost(unittest.TestCase):
    def setUp(self):
        self.tree = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.tree)
        self.environment = {"PATH": os.fspath(self.tree / "bin"), "TMPDIR": os.fspath(self.tree)}

        shutil.copy(DEV, self.tree)
        shutil.copytree(DEV.parent / "tools", self.tree / "tools")
        for file in DEV.parent.glob("extensions/*/de*.*"):  # dev.sh and dependencies.txt
            copy = self.tree / file.relative_to(DEV.parent)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
        (self.tree / "extensions/typescript").mkdir(parents=True, exist_ok=True)

        # These two absolute paths must not lead to the real host.
        for script in self.tree.glob("tools/dev/*.sh"):
            text = script.read_text()
            script.write_text(text.replace("/usr/share/llhttp/", "").replace("/usr/bin/python3", "system-python"))

        for folder in ("bin", "tests"):
            (self.tree / folder).mkdir()
        for script in ("include_table.py", "links.py", "targets.py"):
            (self.tree / "tests" / script).touch()
        for helper in ("times.py", "results.py"):
            shutil.copy(DEV.parent / "tests" / helper, self.tree / "tests")
        (self.tree / "tests/one.c").touch()
        (self.tree / "tests/times.json").write_text("{}")
        for tool in REAL_TOOLS:
            (self.tree / "bin" / tool).symlink_to(shutil.which(tool))
        for table in self.tree.rglob("dependencies.txt"):
            for tool in re.findall(r"(?m) command +([\w.+-]+)$", table.read_text()):
                self.fake_tool(tool, "")
        self.fake_tool("python3", PYTHON)
        self.fake_tool("system-python", "")
        self.fake_tool("meson", MESON)

    def fake_tool(self, tool, script):
        path = self.tree / "bin" / tool
        path.unlink(missing_ok=True)  # never write through a link to a real tool
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def dev(self, *words, results=(), **environment):
        (self.tree / "results").write_text("".join(json.dumps(result) + "\n" for result in results))
        (self.tree / "calls").write_text("")
        done = subprocess.run(
            [self.tree / "dev", *words],
            env=self.environment | environment,
            input="typed\n",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        return done.returncode, done.stdout

    def calls(self):
        """The commands that the fake tools have recorded in the last run."""
        return (self.tree / "calls").read_text()


class Dev(FakeHost):
    def test_a_missing_library_is_named_and_nothing_is_built(self):
        self.fake_tool("pkg-config", '[ "$2" != lmdb ]')
        code, output = self.dev("build")
        self.assertEqual(
            (code, output.splitlines()[1:]), (2, ["  library  lmdb                 (in Debian: liblmdb-dev)"])
        )

    def test_the_guide_chooses_the_compilers_and_the_archiver_of_the_packages(self):
        """An older LLVM displaces meson's default archiver, and also breaks GNU ar through its plugin."""
        guide = re.search(r"`([^`]*CC=clang[^`]*)`", (DEV.parent / "docs/install.md").read_text())[1]
        rules = re.findall(r"(?m)^export (CC|CXX|AR) = (.*)", (DEV.parent / "tools/dist/debian/rules").read_text())
        self.assertEqual(guide.split(), ["=".join(variable) for variable in rules])

    def options(self, command, **environment):
        self.dev(command, results=[PASSED], **environment)
        return set(re.search(r"meson setup (.*) build\n", self.calls())[1].split())

    def test_the_program_and_the_tests_share_their_flags_and_only_ci_turns_warnings_into_errors(self):
        for_users = self.options("test")
        self.assertEqual(self.options("demo") ^ for_users, {"-Dtests=disabled", "-Dtests=enabled"})
        self.assertEqual(self.options("test", CI="true") - for_users, {"-Dwerror=true"})

    def test_the_engine_is_built_on_request_and_then_kept(self):
        for command in ("demo", "test"):
            self.assertIn("-Dtypescript=disabled", self.options(command))
            self.assertNotIn("download", self.calls())
        self.assertIn("-Dtypescript=enabled", self.options("build"))

        library = self.tree / "build/extensions/typescript/runtime/quickjs/libquickjs.a"
        library.parent.mkdir(parents=True)
        library.touch()
        self.assertIn("-Dtypescript=enabled", self.options("test"))

    def test_a_build_without_sqlite_still_has_the_engine(self):
        (self.tree / "extensions/typescript/dependencies.txt").write_text("sql libsqlite3-dev command absent\n")
        self.assertIn("this build has no SQL", self.dev("build")[1])
        self.assertIn("-Dtypescript=enabled", self.calls())

    def test_a_build_without_a_network_leaves_out_the_engine(self):
        self.fake_tool("meson", f'[ "$1" != subprojects ] || exit 1\n{MESON}')
        self.assertIn("-Dtypescript=disabled", self.options("build"))

    def test_the_five_dearest_parts_are_shown_beside_the_recorded_figures_and_fail_nothing(self):
        def results(factor):
            return [
                {"name": f"lockstep:unit / t{n}", "result": "OK", "stderr": f"processor seconds: {factor * n}.0 0.5\n"}
                for n in range(8)
            ]

        self.dev("test", "--record", results=results(100))
        code, output = self.dev("test", results=results(1000))
        self.assertEqual(code, 0, output)
        self.assertEqual(
            re.findall(r"(?m)^  build: (t\d) +(\S+) +(\S+)$", output),
            [(f"t{n}", f"{n}000.5", f"{n}00.5") for n in range(7, 2, -1)],
        )
        self.assertRegex(output, r"(?m)^  total +[\d.]+ +[\d.]+$")

    def test_every_run_leaves_a_figure_for_each_step_and_each_long_test(self):
        results = [
            {"name": name, "result": "OK", "stderr": f"processor seconds: {seconds} 0\n"}
            for name, seconds in (("long", 9), ("brief", 0.1))
        ]
        output = self.dev("test", results=results)[1]

        figures = json.loads((self.tree / "build/logs/times.json").read_text())["test"]
        steps = set(re.findall(r"(?m)^ok +\S+  (.*)", output)) - {"build: tests"}
        self.assertCountEqual(figures, {"total", "in no part", "build: long", "build: short tests", *steps})
        self.assertEqual((self.tree / "tests/times.json").read_text(), "{}")

    def test_a_skipped_test_is_reported_with_its_reason(self):
        code, output = self.dev("test", results=[PASSED, SKIPPED])
        self.assertEqual(code, 0, output)
        self.assertRegex(output, r"skipped: build: two: this test needs root\n\d+ passed, 0 failed, 1 skipped\n$")

    def test_a_skipped_test_fails_in_ci(self):
        code, output = self.dev("test", results=[PASSED, SKIPPED], CI="true")
        self.assertEqual(code, 1, output)
        self.assertRegex(output, r"failed: build: two: skipped: this test needs root\n\d+ passed, 1 failed\n$")

    def test_the_notice_of_a_test_that_passed_is_shown_and_fails_nothing(self):
        code, output = self.dev("test", results=[PASSED | {"stdout": "text\nnotice: a is stale\n"}], CI="true")
        self.assertEqual(code, 0, output)
        self.assertRegex(output, r"notice: one: a is stale\n\d+ passed, 0 failed\n$")

    def test_the_last_lines_name_each_failed_case_and_its_error(self):
        stack = (
            'ok\nERROR: test_a (x)\n-----\nTraceback:\n  File "test_b.py", line 7, in test_a\n'
            '  File "c.py", line 9\nKeyError: 3\n\nRan 2\n'
        )
        output = self.dev(
            "test",
            results=[
                {"name": "one", "result": "FAIL", "stderr": stack},
                {"name": "two", "result": "FAIL", "stdout": "50%\nd.c:4:F:d.c:e:0: f == 1\n"},
            ],
        )[1]
        self.assertEqual(
            output.splitlines()[-3:-1],
            [
                "dev: failed: build: one: test_a, line 7: KeyError: 3",
                "dev: failed: build: two: d.c:4:F:d.c:e:0: f == 1",
            ],
        )

    def test_a_failed_test_a_failed_build_and_a_run_without_tests_all_fail(self):
        self.assertEqual(self.dev("test", results=[PASSED, {"name": "two", "result": "TIMEOUT"}])[0], 1)
        self.assertEqual(self.dev("test", results=[])[0], 1)
        self.fake_tool("ninja", "exit 1")
        self.assertEqual(self.dev("test", results=[PASSED])[0], 1)

    def test_a_build_in_the_background_is_awaited_and_counted(self):
        script = "source tools/dev/steps.sh; source tools/dev/checks.sh"
        script += "; slowly() { sleep 0.2; echo last words; $1; }"
        for outcome in ("true", "false", "exit"):
            script += f"; start_check {outcome} slowly {outcome}; check other true; finish_check"

        done = subprocess.run(
            ["bash", "-c", f"{script}; report_counts"], cwd=self.tree, capture_output=True, text=True, check=False
        )
        self.assertIn("false\n    last words\n", done.stdout)
        self.assertIn("failed: false\ndev: failed: exit\n4 passed, 2 failed\n", done.stdout)

    def test_a_build_is_configured_again_when_an_extension_is_added(self):
        self.dev("build")
        (self.tree / "build/build.ninja").touch()
        self.dev("build")
        self.assertNotIn("meson setup", self.calls())

        (self.tree / "extensions/new").mkdir()
        self.dev("build")
        self.assertIn("meson setup --reconfigure", self.calls())

    def test_an_interrupted_setup_starts_again_from_scratch(self):
        (self.tree / "build/meson-private").mkdir(parents=True)
        (self.tree / "build/meson-private/coredata.dat").touch()
        self.fake_tool("meson", "[ ! -e build/meson-private/coredata.dat ]")

        self.assertEqual(self.dev("build")[0], 0)

    def test_a_missing_linter_is_skipped_for_users_and_fails_in_ci(self):
        (self.tree / "bin/shellcheck").unlink()

        code, output = self.dev("test", results=[PASSED])
        self.assertEqual(code, 0, output)
        self.assertIn("skipped: shellcheck: shellcheck is not installed", output)
        self.assertEqual(self.dev("test", results=[PASSED], CI="true")[0], 1)

    def test_only_a_formatter_of_a_known_version_can_fail_the_tests(self):
        (self.tree / "bin/clang-format-19").unlink()

        for version, expected_code in ((18, 1), (22, 0)):
            self.fake_tool("clang-format", f"echo clang-format version {version}.1.8; exit 1")
            self.assertEqual(self.dev("test", results=[PASSED])[0], expected_code)


class Formatters(FakeHost):
    def setUp(self):
        super().setUp()
        (self.tree / "meson.build").touch()

    def fake_micromamba(self):
        self.fake_tool(
            "micromamba", "echo micromamba >>calls; mkdir -p build/lint/conda/bin; cp bin/meson build/lint/conda/bin"
        )

    def test_pinned_tools_are_installed_once_and_again_when_their_versions_change(self):
        self.fake_micromamba()
        self.assertEqual(self.dev("fmt", "meson")[0], 0)
        self.assertRegex(self.calls(), r"micromamba\nmeson format .* --inplace")

        self.dev("fmt", "--check", "meson")
        self.assertRegex(self.calls(), r"\Ameson format .* --check-diff")

        (self.tree / "tools/lint/environment.yml").write_text("other versions")
        self.dev("fmt", "meson")
        self.assertIn("micromamba", self.calls())

    def test_a_language_without_its_tools_is_skipped_for_users_and_fails_in_ci(self):
        code, output = self.dev("fmt", "meson")
        self.assertEqual(code, 0, output)
        self.assertIn("install micromamba", output)
        self.assertEqual(self.dev("fmt", "meson", CI="true")[0], 1)

    def test_the_quick_tests_need_only_distribution_packages(self):
        self.fake_micromamba()
        self.fake_tool("npm", "echo npm >>calls")

        self.assertEqual(self.dev("test", results=[PASSED], CI="true")[0], 0)
        self.assertNotRegex(self.calls(), r"\b(micromamba|npm)\b")


class Output(FakeHost):
    def test_a_step_prints_one_line_and_logs_the_rest(self):
        self.assertRegex(self.dev("build")[1], r"\Aok +\d+:\d\d  download .*\nok +\d+:\d\d  build\n\Z")
        self.assertIn("\n500\n", (self.tree / "build/logs/build.log").read_text())
        self.assertLess(self.dev("test", results=[PASSED] * 300)[1].count("\n"), 20)

    def test_a_failed_step_shows_the_end_of_its_log(self):
        self.fake_tool("ninja", "echo 'a.c:1: error'; exit 1")

        code, output = self.dev("demo")
        self.assertEqual(code, 1)
        self.assertRegex(output, r"(?s)\AFAILED .*a.c:1: error\ndev: the full output is in build/logs/build.log")
        self.assertLess(output.count("\n"), 60)

    def test_a_failed_test_shows_its_seed_and_its_last_lines_and_the_load(self):
        failed = {
            "name": "one",
            "result": "TIMEOUT",
            "stdout": "LOCKSTEP_SEED=0x2a\n" + "noise\n" * 99 + "last\n",
            "stderr": "host load: 9 8 7 on 2 CPUs\n",
        }

        output = self.dev("test", results=[failed])[1]
        self.assertRegex(output, r"(?s)LOCKSTEP_SEED=0x2a\n.* last\n.*failed: build: one: host load: 9 8 7")

    def test_a_step_gets_no_input(self):
        self.fake_tool("ninja", "! read line")
        self.assertEqual(self.dev("build")[0], 0)

    def test_a_terminal_shows_the_progress_of_a_step(self):
        self.fake_tool("ninja", "echo '[7/42] Compiling'; until [ -e seen ]; do sleep 0.05; done")
        screen, terminal = pty.openpty()
        self.addCleanup(os.close, screen)
        shown = b""

        with subprocess.Popen([self.tree / "dev", "build"], env=self.environment | {"TERM": "xterm"}, stdout=terminal):
            os.close(terminal)
            with contextlib.suppress(OSError):  # EIO, once the last writer has exited
                while chunk := os.read(screen, 4096):
                    shown += chunk
                    if b"\r7/42 " in shown:
                        (self.tree / "seen").touch()

        self.assertRegex(shown, rb"\A[^\n]* sources\r\n[^\n]*\r\x1b\[Kok +\S+  build\r\n\Z")


class Apt(FakeHost):
    def host(self, missing, offered):
        """Make a host that lacks some packages, and whose apt knows only the offered ones."""
        self.fake_tool("id", "echo 0")
        self.fake_tool("dpkg", "")
        self.fake_tool("dpkg-query", f'case " {missing} " in *" $4 "*) ;; *) echo installed 1 ;; esac')
        self.fake_tool(
            "apt-cache", f'case " {offered} " in *" $2 "*) v=1 ;; *) v="(none)" ;; esac\necho "  Candidate: $v"'
        )
        self.fake_tool(
            "apt-get",
            """case $* in
            indextargets*Debian) ;;
            indextargets*) echo some-source ;;
            *) echo "apt-get $*" >>calls; case $* in *llhttp*) : >llhttp.c ;; esac ;;
            esac""",
        )
        if "llhttp" in missing:
            self.fake_tool("pkg-config", "case $2 in libllhttp*) exit 1 ;; esac")

    def test_the_first_alternative_that_apt_offers_is_named_and_then_installed(self):
        for offered in ("node-llhttp", "libllhttp-dev node-llhttp"):
            (self.tree / "llhttp.c").unlink(missing_ok=True)
            self.host(missing="llhttp", offered=offered)
            chosen = offered.split()[0]

            code, output = self.dev("build")
            self.assertEqual(code, 0, output)
            self.assertRegex(output, rf"dev: installing {chosen}\nok .* install packages\n")
            self.assertEqual(re.findall(r"\S*llhttp\S*", self.calls()), [chosen])

    def test_a_required_package_that_apt_lacks_stops_the_build(self):
        self.host(missing="llhttp", offered="")

        code, output = self.dev("build")
        self.assertEqual(code, 2)
        self.assertRegex(output, "apt could not install .*libllhttp-dev")
        self.assertNotIn("meson", self.calls())

    def test_optional_packages_that_apt_lacks_stop_nothing_and_cost_no_update(self):
        self.host(missing="libisal-dev wasi-libc", offered="")

        for command in ("build", "test"):
            code, output = self.dev(command, results=[PASSED])
            self.assertEqual(code, 0, output)
            self.assertIn("continuing without libisal-dev", output)
            self.assertNotIn("apt-get", self.calls())

    def test_nothing_is_installed_or_downloaded_for_a_missing_extension(self):
        packages = "wasi-libc libclang-rt-dev-wasm32 libsqlite3-dev"
        self.host(missing=packages, offered=packages)
        (self.tree / "extensions/typescript/dependencies.txt").write_text("test wasi-libc deb\n")
        self.dev("test", results=[PASSED])
        self.assertRegex(self.calls(), "apt-get install .*wasi-libc")

        shutil.rmtree(self.tree / "extensions")
        for command in ("demo", "build", "test"):
            self.dev(command, results=[PASSED])
            self.assertIn("meson setup", self.calls())
            self.assertNotRegex(self.calls(), "apt-get|download")

    def test_sudo_is_never_allowed_to_ask_for_a_password(self):
        self.host(missing="llhttp", offered="node-llhttp")
        self.fake_tool("id", "echo 1000")
        self.fake_tool("sudo", 'echo "sudo $1" >>calls; exit 1')

        code, output = self.dev("build")
        self.assertEqual(code, 2)
        self.assertIn("sudo -v", output)
        self.assertEqual(set(self.calls().splitlines()), {"sudo -n"})


class EquippedHost(FakeHost):
    """The host has root, micromamba and plenty of space, and every test passes immediately."""

    def setUp(self):
        super().setUp()
        record = 'echo "${0##*/} $*${LOCKSTEP_MINUTES:+ for $LOCKSTEP_MINUTES minutes}" >>calls'
        scripts = ("tests/arm64.sh", "tests/new_debian.sh", "tests/model/sim/same.sh", "tools/dist/tarball.py")
        for program in (*scripts, "build/O2/tests/model/sim/audited-sim", "bin/system-python", "bin/micromamba"):
            (self.tree / program).parent.mkdir(parents=True, exist_ok=True)
            self.fake_tool(f"../{program}", record)
        self.fake_tool("id", "echo 0")
        self.fake_tool("df", "echo 1000000")
        self.fake_tool("nproc", "echo 2")
        for table in self.tree.rglob("dependencies.txt"):
            table.write_text("")  # probing the packages would take most of the time

        # Both test runners leave the given results in each build directory. A build must not, because it may run in the
        # background while ./dev reads them.
        for_each_build = "for b in build build/core/build build/asan build/tsan build/O2; do mkdir -p $b/meson-logs"
        results = f"{for_each_build}; cat results >$b/meson-logs/testlog-timed.json; done"
        self.fake_tool("meson", f'{record}; if [ "$1" = test ]; then {results}; else {for_each_build}; done; fi')
        self.fake_tool("python3", f"case $* in *budget.py*) {record}; {results} ;; *) {PYTHON} ;; esac")
        (self.tree / "tests/fuzz_one.c").touch()
        (self.tree / "tests/mutants").mkdir()
        (self.tree / "tests/mutants/run.py").touch()

        # Once it is unset, SECONDS is an ordinary variable, so no time passes for the suites.
        with open(self.tree / "tools/dev/steps.sh", "a", encoding="utf-8") as steps:
            steps.write("unset SECONDS; SECONDS=0\n")

        # A suite runs other commands of ./dev as programs.
        (self.tree / "dev").rename(self.tree / "real-dev")
        self.fake_tool("../dev", f'case $1 in test | help) exec {self.tree}/real-dev "$@" ;; esac; {record}')

        # In the copy of the suite core, ./dev only records its arguments and the extensions.
        self.fake_tool("copied-dev", 'echo "copy: $* with" build/core/extensions/*/ >>calls')
        self.fake_tool(
            "git",
            """case $* in
            clone*) mkdir -p build/core; cp bin/copied-dev build/core/dev ;;
            ls-files*.) find extensions tests results -type f -print0 ;;
            ls-files*) find extensions -type f -print0 ;;
            esac""",
        )


class PartsOfCi(EquippedHost):
    def setUp(self):
        super().setUp()
        with open(self.tree / "tools/dev/lint.sh", "a", encoding="utf-8") as lint:
            lint.write("lint_all() { echo lint >>calls; }\n")

    def checks(self, level):
        code, output = self.dev("test", level, results=[PASSED], CI="true")
        self.assertEqual(code, 0, output)
        return {call for call in self.calls().splitlines() if not call.startswith("meson setup")}

    def test_the_jobs_of_the_workflow_together_run_every_check(self):
        workflow = (DEV.parent / ".github/workflows/test.yml").read_text()
        jobs = re.search(r"part: \[(.*)\]", workflow)[1].split(", ")

        self.assertEqual(set().union(*map(self.checks, jobs)), self.checks("all"))

    def test_only_the_parts_of_ci_compile_through_ccache_and_they_also_work_without_it(self):
        self.fake_tool("ninja", "command -v gcc >>calls")
        self.fake_tool("ccache", f"echo {self.tree}/cache")
        cached = f"{self.tree}/build/compilers/gcc"
        self.assertIn(cached, self.checks("cost"))

        self.dev("test", results=[PASSED])
        self.assertNotIn(cached, self.calls())

        (self.tree / "bin/ccache").unlink()
        self.assertNotIn(cached, self.checks("cost"))

    def test_the_workflows_pin_each_action_by_its_commit(self):
        workflows = "".join(file.read_text() for file in DEV.parent.glob(".github/workflows/*.yml"))
        actions = re.findall(r"uses: (.*)", workflows)

        self.assertTrue(actions)
        for action in actions:
            self.assertRegex(action, r"@[0-9a-f]{40} # v[\d.]+$")

    def test_a_failed_build_fails_its_part_and_the_other_parts_still_run(self):
        self.fake_tool("ninja", '[ "$2" != build/asan ]')

        code, output = self.dev("test", "all", results=[PASSED])
        self.assertEqual(code, 1)
        self.assertRegex(output, r"failed: build/asan: clang\n\d+ passed, 1 failed\n$")
        self.assertNotIn("test -C build/asan", self.calls())
        self.assertIn("test -C build/tsan", self.calls())


class ExtendedSuites(EquippedHost):
    def long(self, *words, results=(PASSED,), **environment):
        code, output = self.dev("test", "long", *words, results=results, **{"LOCKSTEP_OBJECTS_MB": "1"} | environment)
        self.assertEqual(code, 0, output)
        return output

    def numbers(self, pattern):
        return [int(number) for number in re.findall(pattern, self.calls())]

    def test_the_weekly_workflow_and_the_help_name_every_suite_and_each_can_run(self):
        suites = self.dev("test", "long", "unknown")[1].partition("choose from:")[2].split()
        workflow = (DEV.parent / ".github/workflows/test.yml").read_text()
        absent = [name for name in ("etcd", "go") if not (DEV.parent / "extensions" / name).exists()]

        self.assertCountEqual(re.search(r"suite: \[(.*)\]", workflow)[1].split(", "), suites + absent)
        self.assertEqual(re.findall(r"(?m)^ {6}(\w+)", self.dev("help")[1]), suites)
        self.assertNotIn("command not found", self.long(CI="true"))

        # These suites need micromamba themselves, and the workflow installs it for all, for their toolchain.
        (self.tree / "bin/micromamba").unlink()
        candidates = {"endurance", "etcd", "go", "packages", "platforms", "tools"}.intersection(suites)
        in_need = [suite for suite in candidates if "install micromamba" in self.long(suite)]
        self.assertCountEqual(in_need, candidates)
        self.assertIn("- *micromamba\n      - run: tools/toolchain.sh\n      - run: ./dev test long", workflow)

    def test_the_suite_core_removes_all_extensions_and_then_each_alone(self):
        shutil.rmtree(self.tree / "extensions")
        for name in ("b", "a"):
            (self.tree / "extensions" / name).mkdir(parents=True)
            (self.tree / "extensions" / name / "dev.sh").write_text(f"short_system_test+=([{name}]=system_{name})\n")
        self.fake_tool("ninja", f'echo "copy: ninja with" extensions/*/ >>{self.tree}/calls')

        self.long("core")
        self.assertEqual(
            re.findall(r"copy: (.*) with .*extensions/(.*)/", self.calls()),
            [("demo", "*"), ("test", "*"), ("test system", "*"), ("ninja", "b"), ("ninja", "a")],
        )
        self.assertEqual(re.findall(r"system_work (.*)", self.calls()), ["system_b", "system_a"])

    def test_a_second_run_on_the_host_waits_for_the_first(self):
        (self.tree / "results").touch()
        with open(self.tree / "lockstep-long-tests.lock", "w", encoding="utf-8") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            second = subprocess.Popen(
                [self.tree / "dev", "test", "long", "endurance"],
                env=self.environment,
                stdout=subprocess.PIPE,
                text=True,
            )
            self.assertIn("waiting", second.stdout.readline())
            self.assertFalse((self.tree / "build/logs").exists())

        self.assertIn("8 passed, 0 failed", second.communicate()[0])

    def test_the_lock_is_held_while_a_suite_runs(self):
        self.fake_tool("ninja", "! flock --nonblock lockstep-long-tests.lock env")
        self.assertEqual(self.dev("test", "long", "endurance")[0], 0)

    def test_a_part_that_the_host_cannot_run_is_skipped_and_the_others_run(self):
        if HAS_ETCD:
            output = self.long("etcd", LOCKSTEP_OBJECTS_MB="1000000000")
            self.assertRegex(output, "skipped: a large Kubernetes.* memory")
            self.assertIn("test_etcd_kubernetes.py", self.calls())
            self.assertNotIn("test_etcd_large.py", self.calls())

        self.fake_tool("df", "echo 1000")
        self.assertRegex(self.long("endurance"), "skipped: a state of .* disk space")
        self.assertNotIn("test_large_state.py", self.calls())

        self.fake_tool("id", "echo 1000")
        self.assertEqual(self.long("endurance", "packages", "platforms").count("this needs root"), 3)
        self.assertEqual(
            re.findall(r"test_(\w+)\.py|new_debian", self.calls()),
            ["disaster", "keys", "endurance", "installation", "tarball", "architecture"],
        )

    def test_the_parts_of_seeds_share_the_time_budget(self):
        shutil.rmtree(self.tree / "extensions")
        (self.tree / "extensions/a").mkdir(parents=True)
        (self.tree / "extensions/a/dev.sh").write_text("simulated_upgrades+=(another=path)\n")

        # The other parts take no time here, so the simulations get all of it.
        for minutes, simulations in ((1, [1]), (4, [2, 1, 1]), (30, [10, 3, 3, 3, 3, 2, 2, 2, 2])):
            output = self.long("seeds", "--minutes", str(minutes))
            self.assertEqual(self.numbers(r"--seconds (\d+)"), [9 * minutes, 18 * minutes])
            self.assertEqual(self.numbers(r"--minutes (\d+)"), simulations)
            self.assertEqual(output.count("no time was left"), 9 - len(simulations))

    def test_endurance_runs_the_tests_of_a_large_state_only_if_they_fit(self):
        self.assertIn("not finished: the tests of a large state", self.long("endurance", "--minutes", "20"))
        self.assertNotIn("test_large_state.py", self.calls())

        self.long("endurance", "--minutes", "30")
        self.assertRegex(self.calls(), r"test_large_state.py\n.*test_endurance.py for 30 minutes")

    def test_soak_and_stalls_include_the_extended_tests_and_always_have_a_budget(self):
        self.long("soak", "stalls", "--minutes", "2")
        self.assertRegex(self.calls(), r"(?s)--seconds 120 --jobs[^\n]* --suite extended\n.*--seconds 120 .* all\n")

        self.long("soak", "stalls")
        self.assertEqual(self.numbers(r"--seconds (\d+) --once"), [75 * 60] * 2)

    def test_the_sanitizers_run_all_their_tests_or_share_the_time_budget(self):
        self.long("sanitizers")
        self.assertEqual(
            re.findall(r"meson test -C (\S+) .* --setup all\n", self.calls()), ["build/asan", "build/tsan"]
        )

        self.long("sanitizers", "--minutes", "5")
        self.assertEqual(self.numbers(r"(?:--seconds|dev fuzz) (\d+)"), [120, 60, 120])

    def test_an_unfinished_test_neither_passes_nor_fails(self):
        passed = re.search(r"\d+ passed", self.long("soak"))[0]

        unfinished = {"name": "two", "result": "UNFINISHED", "duration": 7.2}
        output = self.long("soak", results=[PASSED, unfinished], CI="true")
        self.assertIn(f"not finished: build: two: stopped after 7 s\n{passed}, 0 failed, 1 not finished\n", output)

    def test_a_time_budget_that_cannot_be_used_is_rejected(self):
        for words in (["--minutes"], ["--minutes", "0"], ["--minutes", "seeds"], ["--minutes", "5", "packages"]):
            self.assertEqual(self.dev("test", "long", *words)[0], 2, words)


class StaleMutants(EquippedHost):
    def setUp(self):
        super().setUp()
        self.fake_tool("git", f'exec {shutil.which("git")} "$@"')
        subprocess.run(["git", "init", "--quiet", self.tree], check=True)
        (self.tree / "real-dev").rename(self.tree / "dev")
        self.fake_tool("../tools/dist/release.sh", "echo released >>calls")

        self.mutants = self.tree / "tests/mutants"
        (self.mutants / "harmless").mkdir()
        shutil.copy(DEV.parent / "tests/mutants/run.py", self.mutants)
        for patch in ("off-by-one.patch", "harmless/words.patch"):
            (self.mutants / patch).write_text(PATCH)

    def check(self):
        command = [sys.executable, self.mutants / "run.py", "--check"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def test_ci_lists_a_stale_patch_and_passes(self):
        done = self.check()
        self.assertEqual(done.returncode, 0, done.stdout)
        self.assertRegex(done.stdout, r"(?m)^notice: .*off-by-one")

    def test_ci_fails_if_a_patch_names_no_test(self):
        (self.mutants / "off-by-one.patch").write_text(PATCH.replace("By: one\n", ""))
        self.assertEqual(self.check().returncode, 1)

    def test_the_weekly_suite_and_the_release_require_that_every_patch_applies(self):
        for command in (["test", "long", "mutants"], ["release"]):
            code, output = self.dev(*command)
            self.assertEqual(code, 1, output)
            self.assertIn("off-by-one.patch: does not apply", output)
            self.assertNotIn("released", self.calls())

        (self.tree / "tests/one.c").write_text("a < b\n")
        self.assertEqual(self.dev("release")[0], 0)
        self.assertIn("released", self.calls())


class Budget(unittest.TestCase):
    """tests/budget.py, on a real meson project whose tests are shell scripts."""

    SCRIPTS = {
        "passes": 'echo "${LOCKSTEP_SEED:-default} $COLOUR" >>seeds',
        "fails": "exit 1",
        "skips": "exit 77",
        "should_fail": "exit 1",
        "times_out": 'trap "" TERM; sleep 600',
        "third_run_fails": 'echo "${LOCKSTEP_SEED:-default}" >>seeds; [ $(wc -l <seeds) -lt 3 ]',
        "hangs": "mkdir -p tests/system/tmp/data; setsid sleep 600 & echo $! >orphan; mv orphan started; sleep 600",
        "hangs_too": "sleep 600",
        "hangs_after_a_failure": 'echo "test_a (b) ... FAIL" >&2; touch failed; sleep 600',
    }

    @classmethod
    def setUpClass(cls):
        source = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        lines = ["project('fake')"]
        for name, script in cls.SCRIPTS.items():
            lines.append(
                f"test('{name}', find_program('sh'), args: ['-c', '{script}'], suite: 'fake', env: ['COLOUR=red'], "
                f"should_fail: {str(name == 'should_fail').lower()}, timeout: {1 if name == 'times_out' else 600})"
            )
        (source / "meson.build").write_text("\n".join(lines))
        cls.build = source / "build"
        subprocess.run(["meson", "setup", cls.build, source], check=True, capture_output=True)

    def start(self, options, *tests):
        for name in ("seeds", "started", "failed"):
            (self.build / name).unlink(missing_ok=True)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("LOCKSTEP_")}
        command = [sys.executable, "-B", BUDGET, *options.split(), self.build, *tests]
        return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def finish(self, runner):
        """Return the exit code, and the sorted names and results."""
        self.output = runner.communicate()[0]
        entries = map(json.loads, (self.build / "meson-logs/testlog-timed.json").read_text().splitlines())
        return runner.returncode, sorted((entry["name"], entry["result"]) for entry in entries)

    def wait_for(self, name, runner):
        while not (self.build / name).exists():
            self.assertIsNone(runner.poll())
            time.sleep(0.02)

    def test_one_round_has_the_results_and_the_environment_of_meson(self):
        results = {
            "fails": "FAIL",
            "passes": "OK",
            "should_fail": "EXPECTEDFAIL",
            "skips": "SKIP",
            "times_out": "TIMEOUT",
        }
        runner = self.start("--seconds 3600 --once --jobs 2", *results)

        self.assertEqual(self.finish(runner), (1, list(results.items())))
        self.assertEqual((self.build / "seeds").read_text(), "default red\n")

    def test_further_rounds_have_new_seeds_and_a_failure_prints_its_seed(self):
        code, results = self.finish(self.start("--seconds 3600 --jobs 2", "third_run_fails", "skips"))

        seeds = (self.build / "seeds").read_text().split()
        self.assertEqual((code, [result for _, result in results]), (1, ["SKIP", "FAIL", "OK", "OK"]))
        self.assertEqual(len(set(seeds)), 3)
        self.assertIn(f"LOCKSTEP_SEED={seeds[2]}\n", self.output)

    def test_a_test_that_runs_at_the_deadline_is_not_finished_and_no_other_starts(self):
        code, results = self.finish(self.start("--seconds 0.1", "hangs", "hangs_too"))
        self.assertEqual((code, [result for _, result in results]), (0, ["UNFINISHED"]))
        self.assertIn("0 of 2 tests finished", self.output)

    def test_a_test_that_has_run_for_too_long_at_the_deadline_fails(self):
        runner = self.start("--seconds 0.2 --hang-seconds 0.1", "hangs")
        self.assertEqual(self.finish(runner), (1, [("hangs", "TIMEOUT")]))

    def test_one_round_starts_no_test_whose_hang_it_could_not_detect(self):
        self.finish(self.start("--seconds 3600 --hang-seconds 3600 --once", "passes", "should_fail"))
        self.assertIn("1 of 2 tests finished", self.output)

    def test_a_case_that_has_failed_before_the_deadline_fails_its_test(self):
        runner = self.start("--seconds 3600", "hangs_after_a_failure")
        self.wait_for("failed", runner)

        runner.send_signal(signal.SIGALRM)
        self.assertEqual(self.finish(runner), (1, [("hangs_after_a_failure", "FAIL")]))

    def test_no_process_and_no_data_directory_outlasts_the_deadline_or_a_termination(self):
        for number in (signal.SIGALRM, signal.SIGTERM):
            runner = self.start("--seconds 3600", "hangs")
            self.wait_for("started", runner)

            runner.send_signal(number)
            self.finish(runner)
            self.assertFalse(pathlib.Path("/proc", (self.build / "started").read_text().strip()).exists())
            self.assertEqual(list(self.build.glob("tests/system/tmp/*")), [])


def is_supported(compiler):
    """Whether the compiler is installed, and recent enough for this project."""
    return shutil.which(compiler) and int(subprocess.check_output([compiler, "-dumpversion"]).split(b".")[0]) >= 16


class CachedCompiler(unittest.TestCase):
    """tools/dev/cached-compiler, with the real ccache, meson and compilers."""

    PROJECT = {
        "meson.build": "project('p', 'c')\nexecutable('p', 'main.c', c_pch: 'pch/common.h', c_args: '--std=gnu23')",
        "pch/common.h": '#include <stdio.h>\n#include "../word.h"\n',
        "word.h": '#define WORD "one"\n',
        "data": "a",
        "main.c": 'const char data[] = {\n#embed "data"\n, 0};\nint main() { printf(WORD " %s " __FILE__, data); }\n',
    }
    SCRIPT = "set -e; for module in steps dependencies build; do source tools/dev/$module.sh; done; use_ccache"

    def setUp(self):
        if not shutil.which("ccache"):
            print("notice: tools/dev/cached-compiler is not tested, because ccache is not installed")
            self.skipTest("ccache is not installed")
        self.root = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def clone(self, name):
        tree = self.root / name
        shutil.copytree(DEV.parent / "tools/dev", tree / "tools/dev")
        (tree / "pch").mkdir()
        for file, text in self.PROJECT.items():
            (tree / file).write_text(text)
        return tree

    def shell(self, tree, commands):
        """Return the last line of the output, and the number of hits in the cache."""
        statistics = tree / "statistics"
        statistics.write_text("")
        environment = {
            "PATH": re.sub(r"[^:]*/build/compilers:", "", os.environ["PATH"]),
            "CCACHE_DIR": os.fspath(self.root / "cache"),
            "CCACHE_STATSLOG": os.fspath(statistics),
        }

        done = subprocess.run(
            ["bash", "-c", f"{self.SCRIPT}; {commands}"],
            cwd=tree,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout.splitlines()[-1], statistics.read_text().count("direct_cache_hit")

    def test_another_clone_reuses_a_unity_build_until_an_input_changes(self):
        for compiler in filter(is_supported, ("gcc", "clang-22")):
            with self.subTest(compiler):
                build = "ninja -C build; build/p | sed 's| [.]/| |'"  # Clang begins the path with ./
                setup = f"CC={compiler} meson setup -Dunity=on build; {build}"
                first, second = self.clone(f"first-{compiler}"), self.clone(f"second-{compiler}")

                self.assertEqual(self.shell(first, setup), ("one a ../main.c", 0))
                shutil.rmtree(first)
                self.assertEqual(self.shell(second, setup), ("one a ../main.c", 1))
                self.assertNotIn(os.fsencode(first), (second / "build/p").read_bytes())

                (second / "data").write_text("b")
                self.assertEqual(self.shell(second, build), ("one b ../main.c", 0))

                # Only the precompiled header includes this file.
                (second / "word.h").write_text('#define WORD "two"\n')
                self.assertEqual(self.shell(second, build), ("two b ../main.c", 0))

    def test_a_new_header_that_hides_another_is_compiled(self):
        build = "CC=cc meson setup build; ninja -C build; build/p"
        for name, hiding in (("first", False), ("second", True)):
            tree = self.clone(name)
            (tree / "meson.build").write_text("project('p', 'c')\nexecutable('p', 'pch/main.c')")
            (tree / "pch/main.c").write_text('#include <stdio.h>\n#include "word.h"\nint main() { puts(WORD); }')
            if hiding:
                (tree / "pch/word.h").write_text('#define WORD "two"\n')
            self.assertEqual(self.shell(tree, build), ("two" if hiding else "one", 0))

    def test_another_temporary_directory_reuses_the_object_of_a_plugin(self):
        def compile_in(tree, work, compiler, value=1, source="plugin.c"):
            """These are the arguments of sdk/build.sh."""
            work = self.root / f"lockstep-build-{work}"
            work.mkdir()
            (work / "generated.h").write_text(f"int value = {value}; const char *file = __FILE__;")
            (tree / "plugin.c").write_text("#include <generated.h>")

            maps = f"-ffile-prefix-map=$PWD=. -ffile-prefix-map={work}=."
            return self.shell(tree, f"{compiler} -g {source} -o {work}/1.o -c -I{work} {maps}; sha256sum <{work}/1.o")

        first, second = self.clone("first"), self.clone("second")
        uncached = compile_in(first, "aaaaaa", "CCACHE_DISABLE=1 cc")[0]

        self.assertEqual(compile_in(first, "bbbbbb", "cc"), (uncached, 0))
        self.assertEqual(compile_in(second, "cccccc", "cc"), (uncached, 1))
        self.assertEqual(compile_in(second, "dddddd", "cc", value=2)[1], 0)

        # An absolute path is shortened only in the directory of the source.
        inside = compile_in(first, "eeeeee", "cc", source=first / "plugin.c")[0]
        self.assertNotEqual(compile_in(second, "ffffff", "cc", source=first / "plugin.c")[0], inside)


class Timed(unittest.TestCase):
    def start(self, script):
        return subprocess.Popen(
            [TIMED, "sh", "-c", script],
            env={"PATH": os.defpath, "LOCKSTEP_CPU_SECONDS": "1"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def test_computing_counts_against_the_cpu_limit_and_waiting_does_not(self):
        computing = self.start("ulimit -c 0; while :; do :; done")
        waiting = self.start("sleep 1.5")

        self.assertRegex(computing.communicate()[0], r"timeout: .* 1 s of CPU time\nhost load: \d")
        self.assertNotIn("timeout", waiting.communicate()[0])
        self.assertEqual((computing.returncode, waiting.returncode), (99, 0))

    def test_the_timeout_of_meson_prints_the_load(self):
        test = self.start("echo started; exec sleep 600")
        test.stdout.readline()

        os.killpg(test.pid, signal.SIGTERM)
        self.assertRegex(test.communicate()[0], r"timeout: .*\nhost load: \d")


unittest.main()
