# SPDX-License-Identifier: Apache-2.0
"""Program paths, test lengths and the seed. Each comes from the environment and has a default.

LOCKSTEP_BUILD     the build folder (default: build/ beside this tree)
LOCKSTEP_SEED      replays the random choices of a printed seed; the timing of processes and disks is not replayed
LOCKSTEP_FULL=1    every loop at full length: 20 kill rounds
LOCKSTEP_SHORT=1   every loop at minimum length, for sanitizer builds: 1 round
LOCKSTEP_TRANSPORT_SHARED_MEMORY=off   all nodes replicate by TCP alone (test_shared_memory and test_tail then fail)
"""

import os
import pathlib
import random
import sys

SOURCE = pathlib.Path(__file__).resolve().parents[3]
BUILD = pathlib.Path(os.environ.get("LOCKSTEP_BUILD", SOURCE / "build")).resolve()
EXTENSIONS = {path.parent.name for path in SOURCE.glob("extensions/*/meson.build")}  # those that this tree has
# For cc, after a machine's sources.
MACHINE_FLAGS = [
    "-shared",
    "-fPIC",
    f"-I{SOURCE}",
    f"-I{BUILD}",
    f"-I{SOURCE}/sdk/include",
    f"-L{BUILD}/sdk",
    "-llockstep-machine",
    "-Wl,-Bsymbolic",
]
PROGRAM = BUILD / "lockstep"
DEMO = BUILD / "lockstep-demo"
PROGRAM_WITH_FAULTS = BUILD / "tests" / "support" / "lockstep-faults"  # applies the rules in LOCKSTEP_FAULTS
DUMP_LOG = BUILD / "tests" / "system" / "dump_log"
IN_FLIGHT = BUILD / "tests" / "system" / "in_flight"  # a load through the C client
KEYED_LOAD = BUILD / "tests" / "system" / "keyed_load"  # a load of commands with dated keys
PROPOSE_LINES = BUILD / "tests" / "system" / "propose_lines"  # blocking calls of the C client
CALL_LINES = BUILD / "tests" / "system" / "call_lines"  # the same for the methods of a service
WRONG_CLOCK = BUILD / "tests" / "system" / "wrong_clock.so"  # preloaded: sets the wall clock a day ahead
BAD_DISK = BUILD / "tests" / "system" / "bad_disk.so"  # preloaded: makes the disk slow, hang or fail
RECORDER = BUILD / "tests" / "model" / "powercut" / "recorder.so"  # preloaded: records every call that changes a file
CUT = BUILD / "tests" / "model" / "powercut" / "cut"  # makes crash images from a recording
TEMPORARY = BUILD / "tests" / "system" / "tmp"  # not /tmp, which may be in memory instead of on a disk

FULL = os.environ.get("LOCKSTEP_FULL", "") not in ("", "0")
SHORT = not FULL and os.environ.get("LOCKSTEP_SHORT", "") not in ("", "0")
SLOW = os.environ.get("LOCKSTEP_SANITIZER", "none") != "none"  # instrumented programs: several times slower

SHARED_MEMORY = os.environ.get("LOCKSTEP_TRANSPORT_SHARED_MEMORY", "")  # "" = the nodes' default

SEED = int(os.environ.get("LOCKSTEP_SEED") or random.SystemRandom().getrandbits(32))

# All clients must connect to the nodes directly, even if a proxy is configured.
for _name in ("no_proxy", "NO_PROXY"):
    os.environ[_name] = ",".join(filter(None, [os.environ.get(_name), "127.0.0.1", "localhost"]))

# Node.js parses all its root certificates at each start if this variable is set, which takes several times as long as
# the rest of the start. Only downloads need them.
DOWNLOAD_ENVIRONMENT = {}
if _certificates := os.environ.pop("NODE_EXTRA_CA_CERTS", None):
    DOWNLOAD_ENVIRONMENT["NODE_EXTRA_CA_CERTS"] = _certificates

# While calls fail at once because a node is not running yet, only gRPC's backup poller notices that a dial has
# succeeded. The default interval is 5 s.
os.environ.setdefault("GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS", "100")

# The stubs are made by meson.
sys.path.insert(0, str(BUILD / "tests" / "system" / "stubs"))


def faults(rules):
    """The environment for PROGRAM_WITH_FAULTS, which does not lie beside the shipped machines."""
    return {"LOCKSTEP_FAULTS": rules, "LOCKSTEP_MACHINES": str(BUILD)}


def by_length(short, normal, full):
    return short if SHORT else full if FULL else normal


def timeout(seconds):
    """Turn the seconds that a busy host needs into a limit that only a hang reaches. Sanitizer builds get more."""
    return seconds * (4 if SLOW else 2)


HANG_SECONDS = timeout(150)  # limit for a test or a page, except at full length; longer than any single wait
