# SPDX-License-Identifier: Apache-2.0
"""Power cuts of real nodes under load.

Crash images are made from recordings of the nodes' calls (tests/model/powercut). Images of a single node, which is also
killed and restarted, are read offline. Images of three nodes at one instant are used to start the cluster. Every
command acknowledged before the cut must be at the acknowledged position. This also checks J3: a restarted node must not
vouch for data that the killed process left only in the cache.
"""

import copy
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import time

from harness import process, settings
from harness.api import APPLIED, UNKNOWN
from harness.case import Case, main, say
from harness.history import judge, parse_dump

KILLS = settings.by_length(1, 3, 20)
IMAGES = settings.by_length(12, 12, 300)
CUTS = settings.by_length(1, 1, 20)
WHOLE_LOG = 1 << 62


def recorded(node):
    """Record the node from the first start. Returns the trace, and a path to create for a kill between two calls."""
    trace, kill = (node.cluster.directory / f"{node.name}.{what}" for what in ("trace", "kill"))
    node.environment.update(
        LD_PRELOAD=str(settings.RECORDER),
        RECORDER_DIRECTORY=str(node.cluster.directory),
        RECORDER_TRACE=str(trace),
        RECORDER_KILL_WHILE=str(kill),
    )
    return trace, kill


def put_image(node, trace, moment, seed):
    """Replace the node's data directory with the crash image of that moment."""
    folder = node.cluster.directory / f"{node.name}.image"
    folder.mkdir()
    code, _, errors = process.run(
        [settings.CUT, trace, folder, f"@{moment}", seed], stdin=b"\n", seconds=settings.timeout(60)
    )
    assert code == 0, errors

    shutil.rmtree(node.data)
    (folder / "0" / node.name).rename(node.data)
    node.environment.clear()


def known_by(commands, moment):
    """Return the commands as clients knew them at `moment`: later acknowledgements count as unknown."""
    then = []
    for command in commands:
        if command.outcome == APPLIED and command.ended > moment:
            command = copy.copy(command)
            command.outcome = UNKNOWN
        then.append(command)
    return then


class PowerCuts(Case):
    def test_what_clients_were_told_is_in_every_crash_image(self):
        cluster = self.cluster(nodes=1, ring=8 << 20)
        [node] = cluster.nodes
        trace, kill = recorded(node)
        cluster.start().leader()
        with self.load(cluster) as load:
            for _ in range(KILLS):
                load.wait_acknowledged(self.random.randrange(1, 500))
                kill.touch()
                self.assertEqual(node.wait_exit(), -signal.SIGKILL, node.tail())
                kill.unlink()
                node.start()
            load.wait_writable(time.monotonic())
        node.kill()
        say(f"{load.acknowledged} acknowledged, {KILLS} kills; a trace of {trace.stat().st_size >> 20} MiB")
        acknowledging = self.look_at_images(node, load.commands, trace)
        say(f"{IMAGES} images, {acknowledging} of them after the first acknowledgement")
        with self.assertRaises(AssertionError, msg="a disk whose flushes do nothing goes unnoticed"):
            self.look_at_images(node, load.commands, trace, "flushes-lie")

    def test_a_cluster_that_loses_its_power_at_once_has_all_that_clients_were_told(self):
        for number in range(CUTS):
            cluster = self.cluster(directory=f"{self.directory}/cut{number}", nodes=3, ring=8 << 20)
            traces = {node.name: recorded(node)[0] for node in cluster.nodes}
            cluster.start().leader()
            with self.load(cluster) as load:
                load.wait_acknowledged(self.random.randrange(1, 1000))
                load.wait_in_flight()
                moment = time.monotonic_ns()
                load.wait_acknowledged(100)
            for node in cluster.nodes:
                node.kill()
                put_image(node, traces[node.name], moment, self.seed())
            cluster.start().leader()
            with self.load(cluster, tag=b"b") as more:
                more.wait_acknowledged(100)
            load.commands = known_by(load.commands, moment / 1e9) + more.commands
            load.reads = [read for read in load.reads if read.ended <= moment / 1e9] + more.reads
            self.judge(cluster, load)
            cluster.close()

    def look_at_images(self, node, commands, trace, *lie):
        """Check the crash images. Return how many had to contain acknowledged commands."""
        memory = pathlib.Path("/dev/shm")
        if not os.access(memory, os.W_OK) or shutil.disk_usage(memory).free < 1 << 30:
            memory = self.directory
        folder = pathlib.Path(tempfile.mkdtemp(prefix="lockstep-power-", dir=memory))
        self.addCleanup(shutil.rmtree, folder, ignore_errors=True)
        command = process.dies_with_us([settings.CUT, trace, folder, IMAGES, self.seed(), *lie])
        acknowledging = number = 0
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as cut:
            for line in cut.stdout:
                number, nanoseconds = map(int, line.split())
                acknowledging += self.judge_image(node, folder / str(number), commands, nanoseconds / 1e9) > 0
                shutil.rmtree(folder / str(number))
                cut.stdin.write("\n")
                cut.stdin.flush()
        self.assertEqual((cut.returncode, number + 1), (0, IMAGES))
        return acknowledging

    def judge_image(self, node, image, commands, cut_at):
        """Check one image. Return how many commands were acknowledged before the cut."""
        then = known_by(commands, cut_at)
        acknowledged = sum(command.outcome == APPLIED for command in then)
        dump = node.cluster.directory / "image.dump"
        code, _, errors = process.run(
            [settings.DUMP_LOG, image / node.name, node.name, dump, node.cluster.ring, 4 * node.cluster.ring],
            seconds=settings.timeout(60),
        )
        if code != 0:
            self.assertEqual(acknowledged, 0, f"{acknowledged} commands were acknowledged: {errors}")
            self.assertRegex(errors, "holds no complete bootstrap record|cannot be created")
            return 0
        judge(then, [], {node.name: parse_dump(dump.read_bytes())}, WHOLE_LOG)
        return acknowledged


if __name__ == "__main__":
    main()
