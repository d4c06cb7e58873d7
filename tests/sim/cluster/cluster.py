"""The hosts of one simulation, and the trace of all that happens on them."""

import asyncio
import contextlib
import gc
import json
import random
import tempfile
import traceback
import warnings
from pathlib import Path

import structlog

from proto.world import get_world
from tests.sim.node.trace import SimulationError, Trace

from .client import run_command
from .host import Host
from .kernel import replace_kernel
from .loop import ClusterLoop


class Cluster(Trace):
    """Time passes only inside its methods."""

    def __init__(self, seed, root):
        super().__init__(ClusterLoop(random.Random(f"{seed}/network")), root)
        self.seed = seed
        self.hosts, self.features, self.reached = {}, {}, set()
        self.installed = contextlib.ExitStack()
        self.loop.set_exception_handler(self._report_exception)

    def log(self, logger, method, event):
        """Add the host's name. A daemon logs a traceback only for a bug."""
        if not hasattr(get_world(), "host") or self.loop.is_dead():
            raise structlog.DropEvent
        if error := event.pop("exc_info", None):
            is_given = isinstance(error, BaseException)
            text = (
                "".join(traceback.format_exception(error)) if is_given else traceback.format_exc()
            )
            self.violate(f"a daemon logged {event['event']}: {text}")
        super().log(logger, method, {"on": get_world().host.name, **event})

    def reach(self, state):
        """Note that a rare state has occurred."""
        if state not in self.reached:
            self.reached.add(state)
            self.note(f"reached: {state}")

    def raise_violations(self):
        """End the run with the first violation, of which the others are often consequences."""
        if self.violations:
            raise SimulationError(self.violations[0])

    def _report_exception(self, _loop, context):
        error = context.get("exception")
        text = "".join(traceback.format_exception(error)) if error else ""
        self.violate(f"an error reached the event loop: {context['message']}\n{text}")

    def form(self, managers, workers):
        """Start the hosts n1, n2 and so on, and join them; the managers come first."""
        for number in range(1, managers + workers + 1):
            host = Host(self, number)
            self.hosts[host.name] = host
            host.start()
            self.wait(0.1)
            if number == 1:
                self.require("n1", "init")
            else:
                role = "manager" if number <= managers else "worker"
                token = self.require("n1", f"join-token -q {role}").strip()
                self.require(host.name, f"join --token {token} {self.hosts['n1'].address}")

    def start_server(self, address, serve):
        """Run an outside service on a machine of its own."""
        program = len(self.loop.network.hosts)
        self.loop.network.hosts[program] = address
        self.loop.run_until_complete(self.loop.start(program, serve))

    def is_of_feature(self, service):
        """Tell whether a feature checks the service with this name."""
        return service.startswith((*self.features, "swarm-restore-"))

    def find_leader(self):
        """Return the host that leads in the newest term; n1 if none does."""
        return max(self.hosts.values(), key=lambda host: host.store.term if host.store else 0)

    def wait(self, seconds):
        """Let time pass."""
        self.loop.run_until_complete(asyncio.sleep(seconds))
        self.raise_violations()

    def run(self, name, line, text=""):
        """Run a command of `swarm` on a host, with a text as its input."""
        outcome = run_command(self.loop, self.hosts[name], line, text=text)
        self.raise_violations()
        return outcome

    def require(self, name, line, text=""):
        """Return the output of a command that has to succeed."""
        outcome = self.run(name, line, text)
        if outcome.code:
            raise SimulationError(f"a command failed: {line}: {outcome.errors.strip()}")
        return outcome.output

    def list(self, name, line):
        """Return the rows of a command such as `node ls`."""
        return list(map(json.loads, self.require(name, f"{line} --format json").splitlines()))

    def inspect(self, name, kind):
        """Return all objects of a kind."""
        ids = " ".join(self.require(name, f"{kind} ls -q").split())
        return json.loads(self.require(name, f"{kind} inspect {ids}")) if ids else []

    def close(self):
        """Kill the daemons, and free what they have held."""

        async def bury():
            self.loop.bury()

        self.loop.set_exception_handler(lambda *_: None)
        for host in self.hosts.values():
            host.kill()
        for program in filter(None, self.loop.network.hosts):
            self.loop.kill(program)
        self.loop.run_until_complete(bury())
        self.loop.close()


@contextlib.contextmanager
def open_cluster(seed):
    """Provide a cluster without hosts. The garbage collector would act at arbitrary moments."""
    logging = structlog.get_config()
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as root,
        replace_kernel(),
        warnings.catch_warnings(),
    ):
        # Killed daemons close nothing.
        warnings.simplefilter("ignore", ResourceWarning)
        cluster = Cluster(seed, Path(root))
        structlog.configure(processors=[cluster.log], cache_logger_on_first_use=False)
        gc.disable()
        try:
            yield cluster
        finally:
            gc.enable()
            with cluster.installed:
                cluster.close()
            structlog.configure(**logging)
