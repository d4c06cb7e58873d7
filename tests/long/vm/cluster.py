"""The two VMs of these tests, and the stack that runs on them."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab.engine import HostEngine
from lab.lab import Lab, known_names
from lab.processes import wait_for
from lab.switch import ipv6_address
from tests.support import needs
from tests.support.labnames import own_name, remove_leftovers

SWARM = str(Path(sys.executable).parent / "swarm")
STACK = Path(__file__).with_name("stack.yml")
SUITES = {"m1": "bookworm", "w1": "trixie"}
HOSTS = tuple(SUITES)
DOWNLOADS = ("ufw", "firewalld", "docker.io", "e2fsprogs")
# Under emulation on a slow host, apt alone can take a quarter of an hour.
SECONDS_MAX = 3600.0
MESH_PORT, HOST_PORT = 8080, 8081
PAGE = "hello from swarm\n"
VERSION = "curl --silent --fail --unix-socket /var/run/docker.sock http://swarm/version"
APT = "DEBIAN_FRONTEND=noninteractive apt -qq -y -o Dpkg::Options::=--force-unsafe-io"


def run(*command, check=True, seconds=SECONDS_MAX):
    """Run a command on this machine and return its output."""
    done = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=seconds,
    )
    assert not check or done.returncode == 0, f"{command}: {done.stdout[-3000:]}{done.stderr}"
    return done.stdout


def eventually(read, expected, *, seconds=240.0):
    """Wait until a function returns what is expected; at the deadline, show the difference."""
    seen = []

    def is_reached():
        seen[:] = [read()]
        return seen == [expected]

    try:
        wait_for(is_reached, "timed out", seconds=seconds, poll_seconds=1.0)
    except Exception as error:
        error.add_note(f"expected {expected!r}, last saw {seen!r}")
        raise


def on_both(action):
    """Call a function for each host at the same time, and return the results by host."""
    with ThreadPoolExecutor(len(HOSTS)) as pool:
        return dict(zip(HOSTS, pool.map(action, HOSTS), strict=True))


def list_stops(journal):
    """Return the units that systemd has stopped, each with the uptime in seconds at that moment."""
    return {
        entry["UNIT"]: int(entry["__MONOTONIC_TIMESTAMP"]) / 1e6
        for entry in journal
        if (entry.get("JOB_TYPE"), entry.get("JOB_RESULT")) == ("stop", "done")
    }


class Cluster:
    """Commands for the lab.

    `swarm` and `docker` run on this machine and use a VM's forwarded socket, which is much faster
    than starting a client under emulation. `sh` runs inside a VM.
    """

    def __init__(self, name):
        self.name = name

    def lab(self, verb, *arguments, **more):
        """Run `swarm lab VERB` for this lab."""
        return run(SWARM, "lab", verb, "--name", self.name, *arguments, **more)

    def host(self, name):
        """Return a host as it is now."""
        return Lab(self.name).running(name)

    def sh(self, host, script, **more):
        """Run a shell script in a VM."""
        return run(*self.host(host).enter(["sh", "-ec", script]), **more)

    def swarm(self, host, *arguments, **more):
        """Run `swarm` against a host's daemon."""
        return run(SWARM, "-H", f"unix://{self.host(host).socket}", *arguments, **more)

    def docker(self, host, *arguments, **more):
        """Run Docker's client against a host's swarmd."""
        address = f"unix://{self.host(host).socket}"
        return run(needs.program("docker"), "-H", address, *arguments, **more)

    def get(self, host, path):
        """Return the response of a host's daemon to a GET request."""
        return HostEngine(self.host(host).socket, seconds=SECONDS_MAX)("GET", path)

    def install(self, host, *packages):
        """Install Debian packages from the lab's mirror."""
        names = " ".join(packages)
        self.sh(host, f"{APT} update; {APT} install --no-install-recommends {names}")

    def install_swarm(self, host):
        """Install Swarm's package as the README does."""
        self.sh(host, f"{APT} update; {APT} install ./swarm-orchestrator_*.deb")

    def container(self, host, service):
        """Return the ID of the container of a service of the stack."""
        label = f"label=com.docker.swarm.service.name=app_{service}"
        return self.docker(host, "ps", "--quiet", "--filter", label).strip()

    def running_tasks(self):
        """Return the IDs of the tasks that run and are meant to."""
        return sorted(
            task["ID"]
            for task in self.get("m1", "/tasks")
            if task["DesiredState"] == task["Status"]["State"] == "running"
        )

    def processes(self):
        """Return the ID, PID and start time of each host's running containers."""

        def read(host):
            ids = self.docker(host, "ps", "--quiet").split()
            form = "{{.Id}} {{.State.Pid}} {{.State.StartedAt}}"
            return sorted(self.docker(host, "inspect", "--format", form, *ids).splitlines())

        return on_both(read)

    def wait_for_stack(self):
        """Wait until each service has a task on both hosts, and all published ports answer."""
        services = len(self.get("m1", "/services"))
        eventually(lambda: len(self.running_tasks()), services * len(HOSTS))
        self.wait_for_ports()

    def fetch(self, address, port):
        """Return the page that a client outside gets, or "" if it gets none."""
        url = f"http://[{address}]:{port}/" if ":" in address else f"http://{address}:{port}/"
        curl = ["curl", "--silent", "--noproxy", "*", "--max-time", "5", url]
        return run(*Lab(self.name).outside(curl), check=False)

    def closed_ports(self):
        """Return the published ports that fail from outside, by IPv4 or IPv6.

        The routing mesh is asked several times, so that it uses the other node's task too.
        """
        ipv4 = [self.host(host).address for host in HOSTS]
        return [
            (address, port)
            for address in (*ipv4, *map(ipv6_address, ipv4))
            for port, times in ((MESH_PORT, 4), (HOST_PORT, 1))
            if any(self.fetch(address, port) != PAGE for _ in range(times))
        ]

    def wait_for_ports(self):
        """Wait until all published ports answer."""
        eventually(self.closed_ports, [], seconds=120.0)

    def peers_seen(self, host):
        """Return how many `web` tasks a host's own one reaches over the encrypted network."""
        script = (
            "for ip in $(nslookup -type=a tasks.web. | awk '/^Address/ && !/:53$/ {print $2}'); "
            "do timeout 10 wget -q -O - http://$ip/; done"
        )
        web = self.container(host, "web")
        return self.docker(host, "exec", web, "sh", "-c", script, check=False).count(PAGE)

    def record(self, host, name):
        """Return the lines of a file that a container wrote to its volume."""
        volume = self.get(host, "/volumes/app_records")["Mountpoint"]
        return self.sh(host, f"cat {volume}/{name}").splitlines()

    def doctor(self, host):
        """Return the checks of `swarm doctor --node`."""
        output = self.swarm(host, "doctor", "--node", "--format", "json", check=False)
        return [json.loads(line) for line in output.splitlines()]

    def complaints(self, host):
        """Return the doctor's warnings and failures, except that an emulated node is slow."""
        checks = self.doctor(host)
        assert checks, "the doctor answers"
        return [
            check
            for check in checks
            if check["Grade"] in {"warning", "failure"} and "is slow" not in check["What"]
        ]

    def journal(self, host, options):
        """Return entries of a host's journal."""
        fields = "--output-fields=MESSAGE,PRIORITY,UNIT,JOB_TYPE,JOB_RESULT"
        output = self.sh(host, f"journalctl --quiet --all --output=json {fields} {options}")
        return [json.loads(line) for line in output.splitlines()]


@contextlib.contextmanager
def open_lab(label, *options, kept=None):
    """Provide a lab of emulated VMs, which is created with these options of `swarm lab up`.

    With `kept` the lab has that name, may exist already, and stays up.
    """
    needs.root()
    remove_leftovers()
    lab = Cluster(kept or own_name(label))
    if lab.name not in known_names():
        if packages := os.environ.get("SWARM_PACKAGES"):
            options += (f"--package={packages}",)
        print(lab.lab("up", "--vm", "--accel=tcg", *options))
    try:
        yield lab
    finally:
        if not kept:
            lab.lab("down")


def read_kept_name(suffix=""):
    """Return the name of a lab that is to stay up, if SWARM_VM_LAB asks for that."""
    name = os.environ.get("SWARM_VM_LAB")
    return name and name + suffix
