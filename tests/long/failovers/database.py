"""A database on a replicated volume, in a lab of namespaces or VMs, with the checks of its data."""

import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

from lab.engine import HostEngine
from tests.long.failovers.client import PORTS, Client, check_one_writer, measure_loss
from tests.long.restores.databases import IMAGE, write_image
from tests.long.vm.cluster import SWARM, run
from tests.support.storagelab import until


class Control:
    """Sends requests to a lab's managers.

    Attributes:
        avoided: the hosts that a fault affects.
        slowness: the factor for timeouts.
    """

    def __init__(self, lab):
        self.lab, self.avoided = lab, set()
        self.hosts = [host.name for host in lab.state.hosts]
        self.managers = [name for name in self.hosts if name.startswith("m")]
        self.slowness = lab.host("m1").slowness

    def _find_socket(self):
        return self.lab.host(next(m for m in self.managers if m not in self.avoided)).socket

    def get(self, path):
        """Return the response to a GET request."""
        return HostEngine(self._find_socket(), seconds=60 * self.slowness)("GET", path)

    def swarm(self, *arguments):
        """Run `swarm`, and return its output."""
        return run(SWARM, "-H", f"unix://{self._find_socket()}", *arguments)

    def wait_for(self, condition):
        """Return the first true result of a function."""

        def ask():
            time.sleep((self.slowness - 1) / 5)  # Requests would keep an emulated node busy.
            return condition()

        return until(ask, 120 * self.slowness)

    def import_image(self, directory, kinds):
        """Give every node the image with some databases."""
        command = write_image(archive := directory / "databases.tar", kinds)

        def load(host):
            run(SWARM, "-H", f"unix://{self.lab.host(host).socket}", *command)

        with ThreadPoolExecutor() as pool:
            list(pool.map(load, self.hosts))
        archive.unlink()

    def find_leader(self):
        """Return the name of the leader."""

        def find():
            return [n for n in self.get("/nodes") if n.get("ManagerStatus", {}).get("Leader")]

        return self.wait_for(find)[0]["Description"]["Hostname"]

    def is_whole(self):
        """Tell whether all nodes are up, and the leader reaches all managers."""
        return all(
            node["Status"]["State"] == "ready"
            and node.get("ManagerStatus", {}).get("Reachability", "reachable") == "reachable"
            for node in self.get("/nodes")
        )


class Database:
    """A service and a volume of one name, and their client."""

    def __init__(self, control, kind, name="", port=0):
        self.name, self.port = name or kind, port or PORTS[kind]
        self.client = Client(control.lab, kind, self.port, 5 * control.slowness)
        self._control, self._kind = control, kind
        self._lost = set()

    @property
    def lost_count(self):
        """How many acknowledged commits `verify` has found missing."""
        return len(self._lost)

    def create_volume(self, *options):
        """Create the replicated volume; without it, the service gets a local one."""
        flags = (f"--opt={option}" for option in options)
        self._control.swarm("volume", "create", "--driver=replicated", *flags, self.name)

    def create_service(self, *options):
        """Start the server, with empty tables."""
        self._control.swarm(
            *("service", "create", "--detach", "--no-resolve-image", "--name", self.name),
            *("--hostname={{.Task.ID}}", "--env=SERVICE=", "--restart-delay=200ms"),
            *("--stop-signal", "SIGINT" if self._kind == "postgres" else "SIGTERM"),
            *("--stop-grace-period=60s", f"--mount=source={self.name},target=/data"),
            f"--publish=mode=host,published={self.port},target={PORTS[self._kind]}",
            *(*options, IMAGE, "/srv/main.sh", self._kind, "serve"),
        )
        self.execute("/srv/main.sh", self._kind, "publish")

    def execute(self, *command):
        """Run a command in the task, once it runs; return its output."""

        def is_running():
            tasks = self._control.get(f'/tasks?filters={{"service":["{self.name}"]}}')
            wanted = [task for task in tasks if task["DesiredState"] == "running"]
            return [task["Status"]["State"] for task in wanted] == ["running"]

        self._control.wait_for(is_running)
        return self._control.swarm("exec", self.name, *command)

    def inspect(self):
        """Return the volume as the leader describes it."""
        path = f"/replication/v1/volumes?name={self.name}"
        return self._control.wait_for(lambda: self._control.get(path))[0]

    def wait_for_copies(self):
        """Wait until the volume has just its copies, all confirmed; return them by node."""
        last = []

        def is_whole():
            last[:] = [volume := self.inspect()]
            states = [copy["State"] for copy in volume["Copies"]]
            count = int(volume["Options"]["copies"])
            return volume["State"] == "ready" and states == ["ready"] * count

        try:
            self._control.wait_for(is_whole)
        except AssertionError as error:
            error.add_note(f"the volume: {last}")
            raise
        return {copy["Node"]: copy for copy in last[0]["Copies"]}

    def wait_until_sent(self):
        """Wait until the standby has all writes until now; return the bytes that it was sent."""
        began = time.monotonic()

        def find_standby():
            time.sleep(1)  # Nodes report every second.
            return list(self.wait_for_copies().values())[1]

        self._control.wait_for(lambda: find_standby()["AgeSeconds"] < time.monotonic() - began)
        return find_standby()["SentBytes"]

    def wait_for_commit(self, other_than=""):
        """Return a commit that is acknowledged from now on, by another task if one is given."""
        count, commits = len(self.client.commits), self.client.commits

        def find():
            return next((commit for commit in commits[count:] if commit.task != other_than), None)

        try:
            return until(find, 120 * self._control.slowness)
        except AssertionError as error:
            error.add_note(f"the client's errors: {self.client.errors}")
            error.add_note(f"the volume: {self.inspect()}")
            raise

    def measure_pause(self, since):
        """Return the longest time between two acknowledgements, from a commit on."""
        times = [commit.at for commit in self.client.commits if commit.at >= since.at]
        return max(after - before for before, after in pairwise(times))

    def verify(self):
        """Check all commits, and run the server's own check; return the newly lost ones' span.

        Returns:
            Their number, and the seconds between the first and the last.
        """
        self.wait_for_commit()
        commits = list(self.client.commits)
        check_one_writer(commits)
        notes = self.client.read_notes()
        assert notes.isdisjoint(self._lost), "a lost commit has returned"
        missing = [c for c in commits if c.note not in notes and c.note not in self._lost]
        seconds = measure_loss(commits, missing)
        self._lost.update(commit.note for commit in missing)
        rows, highest, balance = self.execute("/srv/main.sh", self._kind, "check").split()
        assert rows == highest == balance
        return len(missing), seconds

    def read_reported_loss(self):
        """Return the seconds that the last promotion said could be lost."""
        operations = self._control.get("/replication/v1/operations")
        own = (found for found in operations if self.name in found["Volumes"])
        return next(found["LossSeconds"] for found in own if found["Kind"] == "promote")

    def remove_unsent(self, *, is_expected):
        """Remove the snapshots of unsent writes, which would fill the volume in the end."""

        def find():
            return [s["Name"] for s in self.inspect()["Snapshots"] if s["Kind"] == "unsent"]

        for name in self._control.wait_for(find) if is_expected else find():
            self._control.swarm("volume", "snapshot", "rm", self.name, name)
