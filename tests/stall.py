# SPDX-License-Identifier: Apache-2.0
"""stall.py COMMAND...: runs the command on a host that stalls, as virtual machines do.

Every few seconds, the command and all its children are frozen for up to 2.8 s, which is less than the election timeout
of a steady cluster. Needs root and cgroup v2. LOCKSTEP_SEED repeats the times.
"""

import os
import pathlib
import random
import re
import subprocess
import sys
import time

seed = int(os.environ.get("LOCKSTEP_SEED") or random.SystemRandom().getrandbits(32))
print(f"stalls from LOCKSTEP_SEED={seed}", flush=True)
times = random.Random(seed)

mount = re.search(r"(?m)^\S+ (\S+) cgroup2 ", pathlib.Path("/proc/mounts").read_text())[1]
own = re.search(r"(?m)^0::/(.*)", pathlib.Path("/proc/self/cgroup").read_text())[1]
group = pathlib.Path(mount, own, f"lockstep-stall-{os.getpid()}")
group.mkdir()
try:
    command = subprocess.Popen(sys.argv[1:], preexec_fn=lambda: (group / "cgroup.procs").write_text("0"))
    while command.poll() is None:
        (group / "cgroup.freeze").write_text("1")
        time.sleep(times.uniform(0.9, 2.8))
        (group / "cgroup.freeze").write_text("0")
        time.sleep(times.uniform(0, 5))
finally:
    (group / "cgroup.kill").write_text("1")
    while "populated 1" in (group / "cgroup.events").read_text():
        time.sleep(0.1)
    group.rmdir()
sys.exit(command.returncode)
