# SPDX-License-Identifier: Apache-2.0
"""The tools for Go: `machine new`, `machine build`, the simulator, the package for `go test`, and `local --watch`."""

import pathlib
import re
import shlex
import shutil
import textwrap

from harness import go, ports, process, settings
from harness.case import Case, main
from harness.watched import Watched

FIXTURES = pathlib.Path(__file__).parent / "go_tools"
BUILD = "lockstep machine build my_shop.go my_shop.proto"


class Project(Case):
    """Each test begins with the template."""

    def environment(self):
        return go.environment()

    def setUp(self):
        super().setUp()
        self.root = pathlib.Path(self.directory, "my shop")
        self.root.mkdir()
        self.advice = self.shell("lockstep machine new my_shop --go")

    def shell(self, command, code=0, stdin="", **variables):
        """Return the output, followed by the errors."""
        program, *arguments = shlex.split(command)
        found, out, errors = process.run(
            [settings.PROGRAM if program == "lockstep" else program, *arguments],
            go.BUILD_SECONDS,
            self.environment() | variables,
            self.root,
            stdin=stdin.encode(),
        )
        self.assertEqual(found, code, f"{command}\n{out}{errors}")
        return out + errors

    def change(self, name, old, new):
        file = self.root / name
        self.assertIn(old, file.read_text())
        file.write_text(file.read_text().replace(old, new, 1))


class WithoutGo(Project):
    def environment(self):
        return {}

    def test_a_project_is_written_and_an_old_go_gets_advice(self):
        self.assertIn("machine build my_shop.go my_shop.proto", self.advice)
        self.assertIn("module example.com/my_shop\n", (self.root / "go.mod").read_text())
        self.assertIn("locksteptest.Start", (self.root / "my_shop_test.go").read_text())
        self.assertIn("exclude each other", self.shell("lockstep machine new other --go --cpp", 2))

        old_go = pathlib.Path(self.directory, "go")
        old_go.write_text("#!/bin/sh\necho go1.25.3\n")
        old_go.chmod(0o755)
        advice = self.shell(BUILD, 2, PATH=f"{self.directory}:/usr/bin:/bin")
        self.assertIn("go1.25.3 is too old\n  install Go 1.26", advice)

        (self.root / "more.c").touch()
        self.assertIn("more.c cannot be combined with Go", self.shell(f"{BUILD} more.c", 2))


class Builds(Project):
    def test_the_template_is_an_ordinary_module_that_passes_its_tests(self):
        self.assertNotIn("warning", self.shell("make test"))
        self.assertEqual(self.shell("gofmt -l . .lockstep"), "")
        self.shell("go vet ./... lockstep/...")
        self.shell("go mod tidy -diff")
        self.assertIn("func Register(", self.shell("go doc lockstep"))

        self.shell("go build -buildmode=c-shared -o plain.so .")
        deposit = 'Deposit {"name":"ann","cents":5}\n= {"name":"ann","cents":"5"}\n'
        self.shell("lockstep machine run plain.so", stdin=deposit)

        self.shell("go test ./...")
        self.change("my_shop.go", '!= "declined"', '!= "denied"')
        self.assertIn("want 500 cents", self.shell("go test ./...", 1))

    def test_the_template_refunds_a_payout_to_a_full_account(self):
        self.shell(BUILD)
        script = """
            Deposit {"name":"ann","cents":5}
            Withdraw {"name":"ann","cents":5}
            Deposit {"name":"ann","cents":"9223372036854775807"}
            Deposit {"name":"ann","cents":"1000000000000"}
            + 10s
            .work payouts declined
            Balance {"name":"ann"}
            = {"name":"ann","cents":"1000000000005"}
        """
        self.shell("lockstep machine run my_shop.so", stdin=textwrap.dedent(script))

    def test_a_vendored_clone_needs_no_network_and_another_directory_gives_the_same_plugin(self):
        self.assertIn("Without a network", self.shell(BUILD, 2, GOPROXY="off", GOMODCACHE=f"{self.directory}/empty"))
        self.shell(BUILD)
        plugin = (self.root / "my_shop.so").read_bytes()
        self.shell("go mod vendor")

        self.root = self.root.rename(self.root.with_name("clone"))
        shutil.rmtree(self.root / ".lockstep")
        shutil.rmtree(self.root / "pb")
        (self.root / "vendor/lockstep/tx.go").write_text("the package of another release")
        self.shell(BUILD, GOPROXY="off", GOMODCACHE=f"{self.directory}/empty")
        self.shell("go test .", GOPROXY="off", GOMODCACHE=f"{self.directory}/empty")

        self.root = self.root.rename(self.root.with_name("elsewhere"))
        shutil.rmtree(self.root / "vendor")
        self.shell(BUILD)
        self.assertTrue((self.root / "my_shop.so").read_bytes() == plugin)

    def test_a_go_package_in_the_module_is_kept_and_any_other_is_replaced(self):
        self.change("my_shop.proto", "\nservice ", '\noption go_package = "example.org/theirs/v1;theirs";\nservice ')
        (self.root / "ours.proto").write_text('syntax = "proto3";\noption go_package = "example.com/my_shop/api/ours";')
        self.shell(f"{BUILD} ours.proto")

        generated = sorted(str(path.relative_to(self.root)) for path in self.root.rglob("*.pb.go"))
        self.assertEqual(generated, ["api/ours/ours.pb.go", "pb/my_shop.pb.go"])

    def test_imported_files_are_generated_unless_another_module_has_them(self):
        theirs = 'option go_package =\n"example.org/theirs/v1;theirs";'
        imports = {"sibling": theirs, "plain": "", "ours": 'option go_package = "example.com/my_shop/api";'}
        for name, option in imports.items():
            (self.root / f"{name}.proto").write_text(f'syntax = "proto3";\n{option}')

        lines = "".join(f'import "{name}.proto";\n' for name in (*imports, "google/protobuf/empty"))
        self.change("my_shop.proto", "\nservice ", f"\n{lines}{theirs}\nservice ")
        self.shell(BUILD)

        generated = sorted(str(path.relative_to(self.root)) for path in self.root.rglob("*.pb.go"))
        self.assertEqual(generated, ["api/ours.pb.go", "pb/my_shop.pb.go", "pb/plain.pb.go", "pb/sibling.pb.go"])

    def test_a_failed_first_build_does_not_break_the_next_one(self):
        self.change("my_shop.proto", "\nservice ", "\nservise ")
        self.assertIn("protoc failed", self.shell(BUILD, 2))

        self.change("my_shop.proto", "servise", "service")
        self.shell(BUILD)

    def test_mistakes_in_the_project_get_advice(self):
        self.change("go.mod", "./.lockstep", "../old")
        self.assertIn("run: go mod edit", self.shell(BUILD, 2))

        (self.root / "go.mod").rename(self.root / "go.old")
        self.assertIn("is not in a Go module", self.shell(BUILD, 2))
        self.assertIn("in several directories", self.shell(f"{BUILD} channel/channel.go", 2))

    def test_the_clock_fails_the_build_until_a_comment_accepts_it(self):
        self.change("my_shop.go", "tx.Now().Add(payoutDelay), lockstep.Marshal(", "time.Now(), marshal(")
        self.change(
            "my_shop.go",
            "\nfunc main",
            "\nfunc marshal(m proto.Message) []byte { b, _ := proto.Marshal(m); return b }\nfunc main",
        )
        out = self.shell(BUILD, 2)
        self.assertRegex(out, r"(?m)^my_shop.go:\d+:\d+: proto.Marshal writes map fields in random order")
        self.assertRegex(out, r"(?m)^my_shop.go:\d+:\d+: time.Now reads this host's clock")
        self.assertFalse((self.root / "my_shop.so").exists())

        self.change("my_shop.go", "marshal(request))", "marshal(request)) //lockstep:allow for this test")
        self.change("my_shop.go", "return b }", "return b } //lockstep:allow there are no map fields")
        self.shell(BUILD)

    def test_the_check_knows_the_order_of_protobuf_maps(self):
        shutil.copy(FIXTURES / "protobuf_order.go", self.root)
        lines = (self.root / "protobuf_order.go").read_text().splitlines()
        marked = [str(number) for number, line in enumerate(lines, 1) if line.endswith("// reported")]
        self.assertEqual(re.findall(r"(?m)^protobuf_order.go:(\d+):.*random order", self.shell(BUILD, 2)), marked)

    def test_the_check_reports_mistakes_and_spares_honest_code(self):
        self.root = settings.SOURCE / "extensions/go/determinism"
        self.shell("go vet .")
        self.shell("go test -count 1 .")


class UnitTests(Project):
    def test_the_package_drives_calls_timers_and_jobs_and_names_mistakes(self):
        shutil.copytree(FIXTURES, self.root, ignore=shutil.ignore_patterns("protobuf_order.go"), dirs_exist_ok=True)
        self.change("my_shop.proto", "  rpc ", "  rpc Follow(AccountRequest) returns (stream AccountBalance);\n  rpc ")
        self.shell(BUILD)
        self.shell("go vet ./...")
        self.shell("go test .")

        # Only the plugin imports this package, so go test must not take the result from its cache.
        self.change("raw/texts/texts.go", "not today", "never")
        self.assertIn("never", self.shell("go test .", 1))

        self.assertIn("set LOCKSTEP to its path", self.shell("go test .", 1, LOCKSTEP="/missing/lockstep"))


class Simulator(Project):
    SIMULATE = "lockstep machine test my_shop.so my_shop.txt --rounds 1 --length 40 --seed 1 --simulate 2"

    def test_a_nil_dereference_stays_a_rejection_in_workers_and_in_a_replay(self):
        self.change(
            "my_shop.go",
            'return nil, status.Error(codes.NotFound, "there is no such account")',
            "account = nil\naccount.Cents++",
        )
        self.shell(BUILD)
        self.assertIn("simulated 2 clusters", self.shell(f"{self.SIMULATE} --skip faults"))

        (self.root / "commands").write_text("/my_shop.v1.MyShop/Deposit % 0a 01 61 10 05\n")
        (self.root / "queries").write_text("/my_shop.v1.MyShop/Balance % 0a 01 62\n")
        simulator = shlex.quote(str(settings.BUILD / "kit/sim/lockstep-sim"))
        self.shell(f"{simulator} --machine my_shop.so --commands commands --queries queries --seed 1")

    def test_a_failed_seed_prints_its_replay_command(self):
        self.change("my_shop.go", "account.Cents += request.Cents", "calls++\naccount.Cents += calls")
        self.change("my_shop.go", "\nconst ", "\nvar calls int64\n\nconst ")
        self.shell(BUILD)

        (self.root / "commands").write_text("/my_shop.v1.MyShop/Deposit % 0a 01 61 10 05\n")
        simulator = shlex.quote(str(settings.BUILD / "kit/sim/lockstep-sim"))
        self.assertIn("To replay it:", self.shell(f"{simulator} --machine my_shop.so --commands commands --seeds 2", 1))


class Watch(Project):
    def test_a_save_of_any_package_or_proto_file_upgrades_the_cluster_once(self):
        local = Watched(self.root, ports.free_base(), "my_shop.go", "my_shop.proto", "--nodes", 1, **self.environment())
        self.addCleanup(local.stop)
        local.expect("writable")

        self.change("my_shop.go", '"lockstep"', '"lockstep"\n"example.com/my_shop/rules/texts"')
        local.expect("failed")
        (self.root / "rules/texts").mkdir(parents=True)
        (self.root / "rules/texts/texts.go").write_text('package texts\nconst Missing = "nobody"\n')
        self.change("my_shop.go", '"there is no such account"', "texts.Missing")
        local.expect("active")

        self.change("rules/texts/texts.go", "nobody", "no one")
        local.expect("active")
        self.assertIn("no one", local.call("call", "Balance", "{}"))

        builds = len(local.events("building"))
        self.change("my_shop.proto", "message AccountRequest {", "message AccountRequest { bool loud = 2;")
        local.expect("active")
        self.assertIn("no one", local.call("call", "Balance", '{"loud":true}'))
        self.assertEqual(len(local.events("building")), builds + 1)


if __name__ == "__main__":
    main()
