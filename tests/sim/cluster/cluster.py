"""The hosts of one simulation, and the trace of all that happens on them."""

import asyncio
import contextlib
import gc
import json
import math
import random
import tempfile
import traceback
import warnings
from dataclasses import dataclass
from pathlib import Path

import structlog

from proto.world import get_world
from tests.sim.node.trace import SimulationError, Trace

from .client import run_command
from .containers import Container
from .faults import INJECTED
from .host import Host
from .kernel import replace_kernel
from .ledger import Ledger
from .loop import ClusterLoop
from .rare import LOGGED

SETTLE_SECONDS_MAX = 660.0
"""An alert that has flapped ends after ten minutes."""
CALM_SECONDS = 30.0
"""So long after a fault, and as long again as it has lasted, everything has to work."""


@dataclass
class Fault:
    """A fault that has begun; `managers` are those of that time, `seconds` its story's."""

    kind: str
    hosts: list
    managers: list
    began: float
    seconds: float
    ended: float = math.inf


class Cluster(Trace):
    """Time passes only inside its methods.

    Attributes:
        committed: the state after the last write.
        on_change: functions that get the old and the new row of each change that is committed.
    """

    def __init__(self, seed, root):
        super().__init__(ClusterLoop(random.Random(f"{seed}/network")), root)
        self.seed = seed
        self.hosts, self.features, self.reached = {}, {}, set()
        self.faults, self.ledger, self.data = [], Ledger(), None
        self._inspected, self._unlocked_at, self.committed = {}, {}, None
        self.on_change = []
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
            if INJECTED not in text.splitlines()[-1]:
                self.violate(f"a daemon logged {event['event']}: {text}")
        if event["event"] == "node_state_changed" and "LOCKED" in event.values():
            is_locked = event["state"] == "LOCKED"
            self._unlocked_at[get_world().host] = math.inf if is_locked else self.loop.time()
        if state := LOGGED.get(event["event"]):
            self.reach(state)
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
        if str(error) == INJECTED:
            return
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
                options = " ".join(feature.init_options for feature in self.features.values())
                self.require("n1", f"init {options}")
            else:
                role = "manager" if number <= managers else "worker"
                token = self.require("n1", f"join-token -q {role}").strip()
                options = " ".join(f.prepare_join(host) for f in self.features.values())
                self.require(
                    host.name, f"join {options} --token {token} {self.hosts['n1'].address}"
                )

    def start_server(self, address, serve):
        """Run an outside service on a machine of its own."""
        program = len(self.loop.network.hosts)
        self.loop.network.hosts[program] = address
        self.loop.run_until_complete(self.loop.start(program, serve))

    def is_of_feature(self, service):
        """Tell whether a feature checks the service with this name."""
        prefixes = (*self.features, "swarm-restore-")
        return service.startswith(prefixes) and not service.startswith("replicated")  # A mode.

    def find_leader(self):
        """Return the host that leads in the newest term; n1 if none does."""
        return max(self.hosts.values(), key=lambda host: host.store.term if host.store else 0)

    def list_running(self, prefix=""):
        """Return the containers that run, of those whose names begin with the prefix."""
        return [
            Container(host, config)
            for host in self.hosts.values()
            for config in host.machine.runtime.running().values()
            if config.name.startswith(prefix)
        ]

    @contextlib.contextmanager
    def disturb(self, kind, hosts=(), seconds=0.0):
        """Record a fault that lasts as long as the block; without hosts, it concerns all."""
        managers = [host for host in self.hosts.values() if host.store]
        fault = Fault(kind, list(hosts or self.hosts.values()), managers, self.loop.time(), seconds)
        self.faults.append(fault)
        self.note(f"{kind} begins", on=[host.name for host in hosts])
        yield
        fault.ended = self.loop.time()
        self.note(f"{kind} ends", on=[host.name for host in hosts])

    def is_calm(self):
        """Tell whether all faults are long past, and no node is locked or has left."""
        is_past = not self.list_recent_faults() and not self.was_locked()
        return is_past and all(host.node and host.node.agent for host in self.hosts.values())

    def list_recent_faults(self):
        """Return the faults from which the cluster may still be recovering."""
        now = self.loop.time()
        return [f for f in self.faults if now <= 2 * f.ended - f.began + CALM_SECONDS]

    def was_locked(self):
        """Tell whether a manager is locked, or has been of late."""
        return any(self.loop.time() <= at + CALM_SECONDS for at in self._unlocked_at.values())

    def repeat(self, seconds, function):
        """Call a function at this interval from now on."""
        self.loop.after(seconds, self.repeat, seconds, function)
        function()

    def settle(self, *wanted, seconds_max=SETTLE_SECONDS_MAX):
        """Wait until the checks, which get the cluster and the leader's name, find nothing."""
        began = self.loop.time()
        while True:
            manager = self.find_leader().name
            try:
                finding = next((text for check in wanted for text in check(self, manager)), "")
            except SimulationError as error:
                finding = str(error)
            self.raise_violations()
            if not finding:
                return
            self.note("not settled", finding=finding)
            if self.loop.time() - began > seconds_max:
                self._describe(manager)
                raise SimulationError(finding)
            self.wait(4 + (self.loop.time() - began) / 3)

    def _describe(self, manager):
        services = " ".join(self.run(manager, "service ls -q").output.split())
        for command in ("node ls", f"service ps --no-trunc {services}"):
            self.note(f"{command}\n{self.run(manager, command).output}")

    def wait(self, seconds):
        """Let time pass."""
        self.loop.run_until_complete(asyncio.sleep(seconds))
        self.raise_violations()

    def run(self, name, line, text=""):
        """Run a command of `swarm` on a host, with a text as its input."""
        # A revision stores its file's path, which would differ from run to run.
        line = line.replace(f"-c {self.root}/", "-c ")
        outcome = run_command(self.loop, self.hosts[name], line, text=text)
        self.raise_violations()
        return outcome

    def attempt(self, name, line, text=""):
        """Tell whether a valid command has succeeded, as it must on a manager without faults."""
        was_calm, count = self.is_calm() and self.hosts[name].store, len(self.faults)
        outcome = self.run(name, line, text)
        self.note(f"exit {outcome.code}", errors=outcome.errors.strip())
        if outcome.code and was_calm and len(self.faults) == count:
            raise SimulationError(f"a valid command failed: {line}: {outcome}")
        return not outcome.code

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
        """Return all objects of a kind. Services are read again only after a write."""
        store = self.hosts[name].store
        state, (former, rows) = store and store.view(), self._inspected.get(kind, (None, None))
        if state is None or state is not former or kind != "service":
            ids = " ".join(self.require(name, f"{kind} ls -q").split())
            rows = json.loads(self.require(name, f"{kind} inspect {ids}")) if ids else []
            self._inspected[kind] = state, rows
        return rows

    def inspect_service(self, name, service):
        """Return one service."""
        return json.loads(self.require(name, f"service inspect {service}"))[0]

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
        contextlib.chdir(root),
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
