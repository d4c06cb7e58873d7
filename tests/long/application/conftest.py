"""The shop of `stack.yml` on a lab, and customers who count what becomes of each order."""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

import msgspec
import pytest

from lab.lab import Lab
from proto.errors import SwarmError
from tests.integration.cluster.conftest import Cluster
from tests.long.application.images import make_image
from tests.support import needs

HERE = Path(__file__).parent
PORT, REPLICAS = 8080, 2
CALLERS, PAUSE_SECONDS = 4, 0.01
WITHIN_SECONDS = 60.0
SETTLED = 50


class Order(msgspec.Struct, frozen=True):
    """One order of a customer; `reason` says why it failed, if it did."""

    id: str
    address: str
    begun: float
    ended: float
    reason: str


class Shop(Cluster):
    """A cluster on which the shop runs."""

    def __init__(self, name, managers, workers):
        super().__init__(name, managers, workers, is_formed=True)
        self.orders = []
        self.manager = "m1"
        self._path = self.lab.data / "orders"

    def wait(self, condition, what):
        """Wait until a condition holds; a manager without a leader refuses to say."""
        deadline, refusal = time.monotonic() + WITHIN_SECONDS, ""
        while True:
            try:
                if condition():
                    return
            except SwarmError as error:
                refusal = error.message
            if time.monotonic() > deadline:
                pytest.fail(f"not within {WITHIN_SECONDS} s: {what} {refusal}\n{self.tasks()}")
            time.sleep(0.1)

    def swarm(self, *words, variables=None, check=True):
        """Run `swarm` on a manager, in the directory of the stack's files."""
        host = self.host(self.manager)
        done = subprocess.run(
            host.enter(["env", "-C", str(HERE), "swarm", *words]),
            env={**host.environment, **(variables or {})},
            capture_output=True,
            text=True,
            check=False,
        )
        assert not check or done.returncode == 0, f"swarm {words}: {done.stderr}{done.stdout}"
        return done.stdout

    def deploy(self, *files, variables=None):
        """Deploy the stack by `swarm`, and wait until all tasks run."""
        given = [word for file in files for word in ("-c", file)]
        command = ("stack", "deploy", "--resolve-image=never", "--wait", *given, "shop")
        self.swarm(*command, variables=variables)

    def deploy_by_docker(self, *files, variables=None):
        """Deploy the stack by Docker's client."""
        given = [word for file in files for word in ("-c", str(HERE / file))]
        with pytest.MonkeyPatch.context() as patch:
            for name, value in (variables or {}).items():
                patch.setenv(name, value)
            self.docker(
                *(self.manager, "stack", "deploy", "--resolve-image=never", "--detach"),
                *(*given, "shop"),
            )

    def tasks(self):
        """Show the stack's tasks."""
        return self.swarm("stack", "ps", "--no-trunc", "shop", check=False)

    def get(self, url):
        """Ask a manager."""
        return self.api(self.manager, "GET", url)

    def began(self, service):
        """Return when the first of a service's tasks was healthy, if all still run."""
        found = self.get(f"/services/shop_{service}")["ID"]
        tasks = [task["Status"] for task in self.get("/tasks") if task["ServiceID"] == found]
        assert {status["State"] for status in tasks} == {"running"}
        return min(datetime.fromisoformat(status["Timestamp"]) for status in tasks)

    def running(self, service):
        """Return the tasks of a service that run and are to run, with the names of their nodes."""
        nodes = {node["ID"]: node["Description"]["Hostname"] for node in self.get("/nodes")}
        found = self.get(f"/services/shop_{service}")["ID"]
        return {
            task["ID"]: nodes[task["NodeID"]]
            for task in self.get("/tasks")
            if task["ServiceID"] == found
            and task["Status"]["State"] == task["DesiredState"] == "running"
        }

    def execute(self, task, *command, given=""):
        """Run a command in a task's container; return what it prints."""
        host = self.host(self.manager)
        done = subprocess.run(
            host.enter(["swarm", "exec", task, "--", *command]),
            env=host.environment,
            input=given,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def query(self, sql):
        """Run SQL as the owner of the database; the statements are on no command line."""
        program = "/usr/lib/postgresql/15/bin/psql"
        options = ("-qtA", "-v", "ON_ERROR_STOP=1", "-h", "/tmp", "-U", "owner", "shop")
        return self.execute("shop_database.1", program, *options, given=sql).split()

    def empty(self, node):
        """Drain a node, and wait until all tasks run elsewhere."""
        self.swarm("node", "update", "--availability", "drain", node)

        def is_empty():
            places = [place for one in ("proxy", "web") for place in self.running(one).values()]
            return len(places) == 2 * REPLICAS and node not in places

        self.wait(is_empty, f"{node} is empty")

    def leader(self):
        """Return the name of the manager that leads."""
        nodes = self.nodes(self.manager)
        return next(name for name, n in nodes.items() if n.get("ManagerStatus", {}).get("Leader"))

    def is_open(self):
        """Tell whether the customers' last orders were all answered."""
        # The first line only says that the customers are there, and the last one may not be whole.
        lines = self._path.read_text().splitlines()[1:-1][-SETTLED:]
        reasons = [msgspec.json.decode(line, type=Order).reason for line in lines]
        return len(lines) == SETTLED and not any(reasons)

    def is_updated(self):
        """Tell whether the update of the web servers is complete."""
        status = self.get("/services/shop_web").get("UpdateStatus", {})  # none in the first moment
        return status.get("State") == "completed"

    def lose_leader(self):
        """Cut the leader's power, and wait until another one leads and has changed something."""
        leader = self.leader()
        self.manager = next(name for name in ("m1", "m2") if name != leader)
        self.lab.kill(leader)
        self.wait(lambda: self.leader() != leader, "another manager leads")
        self.swarm("service", "scale", "-d", f"shop_web={REPLICAS + 1}")
        self.wait(lambda: len(self.running("web")) == REPLICAS + 1, "another task runs")

    def ask(self, path, node):
        """Return what the shop says to a customer who asks a node."""
        command = ("busybox", "wget", "-qO-", f"http://{self.host(node).address}:{PORT}{path}")
        return subprocess.run(
            self.lab.switch().enter(command), capture_output=True, text=True, check=True
        ).stdout

    @contextmanager
    def customers(self, *nodes):
        """Let customers order at some nodes meanwhile; yield the orders, which come at the end."""
        addresses = [f"{self.host(name).address}:{PORT}" for name in nodes]
        program = [sys.executable, "-I", str(HERE / "client.py")]
        command = [*program, str(CALLERS), str(PAUSE_SECONDS), *addresses]
        path = self._path
        found = []
        with path.open("w") as lines:
            process = subprocess.Popen(
                self.lab.switch().enter(command), stdin=subprocess.PIPE, stdout=lines
            )
            try:
                self.wait(lambda: path.stat().st_size, "the customers are there")
                yield found
                assert process.poll() is None, "the customers have gone"
            finally:
                process.stdin.close()
                process.wait(WITHIN_SECONDS)
        _, *told = path.read_text().splitlines()
        found += [msgspec.json.decode(line, type=Order) for line in told]
        self.orders += found

    def check_orders(self, node):
        """Check that each order is there once that the shop has confirmed, and no other."""
        stored = self.ask("/orders", node).split()
        confirmed = {order.id for order in self.orders if not order.reason}
        unknown = {order.id for order in self.orders if order.reason}
        assert len(stored) == len(set(stored))
        assert confirmed - set(stored) == set()
        assert set(stored) - confirmed <= unknown
        return len(confirmed), len(unknown)


def failures(orders):
    """Return the orders that failed, as text."""
    return [json.dumps(msgspec.to_builtins(order)) for order in orders if order.reason]


def _make_shop_image(path, *more):
    program = (HERE / "shop.py").read_text()
    make_image(
        path,
        ("haproxy", "redis-server", "python3", *more),
        programs={"srv/shop.py": program},
        users={"redis": 999},
        homes={"data": "redis"},
    )


def _make_database_image(path):
    program = (HERE / "database.sh").read_text()
    make_image(
        path,
        ("postgresql-15",),
        programs={"srv/database.sh": program},
        users={"postgres": 999},
        homes={"data": "postgres"},
    )


@contextmanager
def opened(directory, workers, *, has_database=False):
    """Yield three managers and some workers, of which w1 has the disk; all have the images."""
    needs.root()
    needs.program("docker")
    images = {"shop:1": (_make_shop_image, directory / "shop.tar")}
    if has_database:
        images = {
            "shop:1": (_make_shop_image, directory / "shop.tar", "python3-psycopg2"),
            "postgres:1": (_make_database_image, directory / "postgres.tar"),
        }
    with ThreadPoolExecutor(2) as pool:
        made = [pool.submit(make, *given) for make, *given in images.values()]
        shop = Shop(f"shop{os.getpid()}", 3, workers)
        try:
            for image in made:
                image.result()
            loads = [(f"w{number + 1}", "shop:1") for number in range(workers)]
            loads += [("w1", image) for image in images if image != "shop:1"]

            def load(host, image):
                shop.host(host).exec("swarm", "image", "import", str(images[image][1]), image)

            for loaded in [pool.submit(load, *one) for one in loads]:
                loaded.result()
            shop.swarm("node", "update", "--label-add", "disk=yes", "w1")
            yield shop
        finally:
            # By a handle of its own, since one that knows the killed switch as its own may look
            # for ports in it while it ends.
            Lab(shop.lab.name).down()
