# SPDX-License-Identifier: Apache-2.0
"""The libraries and the command line with LOCKSTEP_CLUSTER_ID, beside an old cluster that still works (SV27).

test_stubs.py has the same for the channel files, and test_load_balancers.py for the proxies.
"""

import pathlib

from harness import process, settings
from harness.case import Case, main
from harness.clients import SECONDS, Failure, start_drivers
from harness.waiting import until
from test_clients import DEAD, Relay

CAUSE = "not a member of the cluster that the call names"
MALFORMED = ("c0ffee", "0x0123456789abcd", "0123456789abcdef ", "0" * 16)


class Balancer(Relay):
    """Passes its first connection to one endpoint, and all others to a second one."""

    def __init__(self, first, second):
        self.targets = first.split(":"), second.split(":")
        super().__init__(first)

    @property
    def target(self):
        return self.targets[len(self.sockets) > 0]

    @target.setter
    def target(self, _):
        pass


class RequiredCluster(Case):
    def setUp(self):
        super().setUp()
        clusters = [self.cluster(nodes=1, directory=f"{self.directory}/{name}").start() for name in ("old", "new")]
        self.old, self.new = (cluster.ready() for cluster in clusters)
        self.old.write(b"put count 100")

        self.id = f"{self.new.status_now().cluster_id:016x}"
        self.required = {"LOCKSTEP_CLUSTER_ID": self.id}
        self.both = [self.old.client_endpoint, self.new.client_endpoint]

    def tearDown(self):
        self.assertEqual(self.old.read(b"get count").reply, b"100")

    def balancer(self):
        balancer = Balancer(*self.both)
        self.addCleanup(balancer.close)
        return balancer.endpoint

    def lockstep(self, line, endpoints, variables=None, timeout=f"{SECONDS}s", stdin=b""):
        environment = {"LOCKSTEP_ENDPOINTS": ",".join(endpoints), **(variables or self.required)}
        command = [settings.PROGRAM, *line.split(), "--timeout", timeout]
        return process.run(command, 2 * SECONDS, environment, self.directory, stdin=stdin)

    def succeeds(self, *arguments, **options):
        code, out, errors = self.lockstep(*arguments, **options)
        self.assertEqual(code, 0, errors)
        return out

    def test_the_command_line_moves_on_to_the_required_cluster(self):
        self.assertEqual(self.succeeds("propose incr count 1", self.both), "1\n")
        self.assertEqual(self.succeeds("propose -", self.both, stdin=b"incr count 1\n" * 2), "2\n3\n")
        self.assertEqual(self.succeeds("propose incr count 1", [self.balancer()]), "4\n")
        self.assertEqual(self.succeeds("query get count", self.both), "4\n")
        self.assertIn(self.id, self.succeeds("status --wide", self.both))
        self.assertIn(self.id, self.succeeds("watch --from 1 --count 1 -o json", [self.balancer()]))
        self.assertIn(self.id, self.succeeds("tail --from 1 --count 1 -o json", self.both[::-1]))
        self.assertIn(self.id, self.succeeds("backup create --to copy -o json", self.both))

    def test_the_command_line_names_the_cause_if_only_another_cluster_answers(self):
        def names_cause(line):
            code, _, errors = self.lockstep(line, [self.old.client_endpoint, DEAD], timeout="300ms", stdin=b"del count")
            self.assertNotEqual(code, 0, line)
            return CAUSE in errors

        lines = "propose del count", "propose -", "query get count", "call Add {}", "status", "member remove n2"
        for line in (*lines, "machine calls", "watch", "backup create --to copy", "machine replay"):
            until(lambda: names_cause(line), SECONDS, line)

        code, _, errors = self.lockstep("tail", self.both)
        self.assertNotEqual(code, 0)
        self.assertIn(f"LOCKSTEP_CLUSTER_ID requires {self.id}", errors)

        # These commands outlast an outage.
        environment = {"LOCKSTEP_ENDPOINTS": self.old.client_endpoint, **self.required}
        for line in ("work jobs --exec true", "backup follow copies"):
            output = pathlib.Path(self.directory, f"{line.split()[0]}.txt")
            command = [settings.PROGRAM, *line.split(), "--timeout", "300ms"]
            self.addCleanup(process.end, process.start(command, output, environment, self.directory))
            until(lambda: CAUSE in output.read_text(), SECONDS, output.read_text)

    def test_the_command_line_rejects_a_malformed_id(self):
        lines = "propose del count", "status", "tail", "backup follow copies"
        for line, text in zip(lines, MALFORMED, strict=True):
            code, _, errors = self.lockstep(line, self.both, {"LOCKSTEP_CLUSTER_ID": text})
            self.assertEqual(code, 2, errors)
            self.assertIn(f"LOCKSTEP_CLUSTER_ID '{text}' is not a cluster id", errors)

    def test_the_packages_use_only_the_required_cluster(self):
        def names_cause(client, op, **arguments):
            with self.assertRaisesRegex(Failure, "^Unavailable: ") as caught:
                getattr(client, op)(**arguments)
            return CAUSE in str(caught.exception)

        for driver in start_drivers(self.addCleanup, self.required, ("python", "node")):
            key = driver.language
            watch = driver.open(self.both).open_watch("watch_events", prefix=key)
            result = driver.open(self.both).propose(command=f"put {key} 1")
            self.assertEqual(int(result["cluster_id"]), int(self.id, 16))
            self.assertEqual(watch.next()["data"], "put 1")
            self.assertEqual(driver.open([self.balancer()]).query(query=f"get {key}")["reply"], "1")

            lost = driver.open([self.old.client_endpoint, DEAD], timeout=0.3)
            until(lambda: names_cause(lost, "propose", command="del count"), SECONDS, key)
            until(lambda: names_cause(lost, "query", query="get count"), SECONDS, key)
            until(lambda: names_cause(lost, "watch_events", name="watch", prefix=""), SECONDS, key)

            # The option overrides the variable.
            for cluster_id in ("", f"{self.old.status_now().cluster_id:016X}"):
                client = driver.open(self.both, cluster_id=cluster_id)
                self.assertEqual(client.query(query="get count")["reply"], "100")
            for text in MALFORMED:
                self.assertRaisesRegex(Failure, "is not a cluster id", driver.open, self.both, cluster_id=text)

        for driver in start_drivers(self.addCleanup, {"LOCKSTEP_CLUSTER_ID": "c0ffee"}, ("python", "node")):
            self.assertRaisesRegex(Failure, "LOCKSTEP_CLUSTER_ID 'c0ffee' is not a cluster id", driver.open, self.both)


if __name__ == "__main__":
    main()
