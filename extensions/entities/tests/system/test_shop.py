# SPDX-License-Identifier: Apache-2.0
"""examples/shop, copied as its README says: a campaign of orders while nodes and workers are killed."""

import collections
import pathlib
import shutil
import signal
import time
from concurrent import futures

from harness import node, process, python_client, settings
from harness.api import CALL_SECONDS, again, jobs_pb2
from harness.case import main, say
from harness.waiting import until
from test_entities import EntityCase
from test_machine import build

EXAMPLES = settings.SOURCE / "extensions/entities/examples"
ORDERS, ROUNDS = settings.by_length((300, 2), (300, 2), (100000, 39))
CUSTOMERS = 50
# An order's price is its number. Every tenth order waits less than 2 s for its payment, and usually times out.
PLACING = "order->cents = place->cents;"
HURRY = (
    "if (order->cents % 10 == 0) lockstep_timer_at(turn, turn->time_ns + LOCKSTEP_MILLISECONDS(order->cents % 2000));"
)

# The example's workers. Each notes a job in the file `attempts` and pays. At the first attempt for an order whose price
# is a multiple of $FATAL, the worker is killed before it answers.
PYTHON = """
import lockstep, os, worker
def pay(job):
    with open("attempts", "a") as file:
        file.write(f"{job.id} {job.address} {job.message} python\\n")
    answer = worker.pay(job)
    if job.attempt == 1 and job.fields.get("cents", 1) % int(os.environ["FATAL"]) == 0:
        os.kill(os.getpid(), 9)
    return answer
lockstep.Worker(lockstep.Client(), "payments", pay, concurrency=4, lease=2).run()
"""
NODE = """
const { Client, Worker } = require('lockstep-client'), worker = require('./worker');
new Worker(new Client(), 'payments', async (job) => {
  fs.appendFileSync('attempts', `${job.id} ${job.address} ${job.message} node\\n`);
  const answer = await worker.pay(job);
  if (job.attempt === 1 && job.fields.cents % process.env.FATAL === 0) process.kill(process.pid, 9);
  return answer;
}, { leaseMs: 2000 }).run();
"""
SHELL = """
echo "$JOB_ID $JOB_ENTITY $JOB_MESSAGE sh" >>attempts
./pay.sh || exit
if [ $JOB_ATTEMPT = 1 ] && [ $((${FIELD_cents:-1} % FATAL)) = 0 ]; then kill -9 $PPID; fi
"""
WORKERS = {
    "sh": [settings.PROGRAM, "work", "payments", "--lease", "2s", "--timeout", "60s", "--exec", SHELL],
    "python": [*python_client.command(), "-c", PYTHON],
    "node": ["node", "-e", NODE],
}


class Shop(EntityCase):
    def setUp(self):
        super().setUp()
        self.shop = shutil.copytree(EXAMPLES / "shop", pathlib.Path(self.directory, "shop"))
        (self.shop / "node_modules").symlink_to(node.modules())
        source = self.shop / "order.c"
        source.write_text(source.read_text().replace(PLACING, PLACING + HURRY))
        self.machine = build(source, self.shop / "order.so")
        self.workers, self.deaths = {}, 0

    def start(self, **options):
        self.nodes = self.cluster(machine=self.machine, **options)
        self.nodes.machine_may_fail = False
        self.nodes.start().settled()

    def command(self, *words, to=None):
        return super().command(*words, to=",".join(self.nodes.endpoints()))

    def start_worker(self, kind, fatal):
        environment = {"FATAL": str(fatal), "LOCKSTEP_ENDPOINTS": ",".join(self.nodes.endpoints())}
        self.workers[kind] = process.start(WORKERS[kind], self.shop / f"{kind}.log", environment, self.shop)
        self.addCleanup(process.end, self.workers[kind])
        return self.workers[kind]

    def work_until(self, key, at_most):
        """Replace killed workers until so few jobs are left."""

        def is_reached():
            for kind, worker in self.workers.items():
                if worker.poll() is not None:
                    self.assertEqual(
                        worker.returncode, -signal.SIGKILL, (self.shop / f"{kind}.log").read_text()[-2000:]
                    )
                    self.deaths += 1
                    self.start_worker(kind, fatal=997)
            queue = again(
                lambda: self.nodes.leader().client.jobs.GetQueue(
                    jobs_pb2.QueueName(queue="payments"), timeout=CALL_SECONDS
                )
            )
            return getattr(queue, key) <= at_most

        self.wait(is_reached, 100)

    def place_and_ship(self, numbers):
        """No command may be refused, as a command would that is applied twice."""
        self.propose_all(
            [
                *(f'order/{n} place {{"customer":{n % CUSTOMERS},"cents":{n}}}' for n in numbers),
                *(f"{order['address']} ship" for order in self.objects("list", "order", "--phase", "paid")),
            ]
        )

    def kill_during(self, numbers, victim):
        position = victim.status_now().applied_position
        with futures.ThreadPoolExecutor() as pool:
            placing = pool.submit(self.place_and_ship, numbers)
            position += self.random.randrange(len(numbers))
            until(
                lambda: placing.done() or victim.status_now().applied_position > position,
                settings.timeout(60),
                "orders",
                0.001,
            )
            victim.kill()
            placing.result()
        victim.start()

    def check_books(self):
        attempts = [tuple(line.split()) for line in (self.shop / "attempts").read_text().splitlines()]
        ledger = {link.name: int(link.readlink().name) for link in (self.shop / "ledger").iterdir()}
        jobs = {attempt[:3] for attempt in attempts}
        self.assertCountEqual([job for job, _, _ in jobs], ledger.keys(), "each id stands for one job, which was done")
        payments, bought = collections.defaultdict(list), collections.defaultdict(collections.Counter)
        for job, address, message in jobs:
            payments[address, message].append(ledger[job])
        orders = self.objects("list", "order")
        self.assertCountEqual([order["address"] for order in orders], [f"order/{n + 1}" for n in range(ORDERS)])
        for order in orders:
            address, phase, fields = order["address"], order["phase"], order["fields"]
            self.assertIn(phase, ["shipped"] if fields["cents"] % 10 else ["shipped", "cancelled"], order)
            self.assertEqual(payments[address, "charge"], [fields["payment"]], order)
            self.assertEqual(len(payments[address, "refund"]), int(phase == "cancelled"), order)
            if phase == "shipped":
                bought[f"customer/{fields['customer']}"].update(orders=1, cents=fields["cents"])
        self.assertEqual(
            {customer["address"]: customer["fields"] for customer in self.objects("list", "customer")}, bought
        )
        self.assertEqual(self.objects("dead-letters"), [])
        self.assertGreaterEqual(len(attempts) - len(jobs), len(WORKERS))
        say(
            f"orders {dict(collections.Counter(order['phase'] for order in orders))}; "
            f"{len(jobs)} payments and refunds in "
            f"{len(attempts)} attempts {dict(collections.Counter(attempt[3] for attempt in attempts))}"
        )

    def test_each_order_has_one_right_end_and_one_payment(self):  # BG2
        self.start(sections={"storage": {"snapshot_after": "4MiB"}})
        begin, size = time.monotonic(), ORDERS // (ROUNDS + 1)
        first, *waves = (range(start, start + size) for start in range(1, ORDERS, size))
        self.place_and_ship(first)
        self.wait(lambda: self.json("show", "order/10")["phase"] == "cancelled")
        for kind in WORKERS:  # in turn, so that a worker of each kind dies
            self.start_worker(kind, fatal=7).wait(settings.timeout(60))
        for number, wave in enumerate(waves):
            self.work_until("waiting", size // 2)
            leader = self.nodes.settled()
            self.kill_during(wave, leader if number % 2 == 0 else self.random.choice(self.nodes.nodes))
        self.work_until("jobs", 0)
        for worker in self.workers.values():
            process.end(worker)
        self.place_and_ship([])
        self.check_books()
        self.wait_level()
        say(f"{ROUNDS} nodes and {self.deaths} workers were killed in {time.monotonic() - begin:.0f} s")


if __name__ == "__main__":
    main()
