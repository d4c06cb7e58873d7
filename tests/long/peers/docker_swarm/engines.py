"""Starts Debian 13's Docker Engine 26.1 in namespaces, alone or as a swarm; see `README.md`."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from lab.cgroups import CGROUP_PREFIX, remove_stale_cgroups
from lab.host import Host
from lab.image import make_rootfs_tar
from lab.processes import ProcessRef, outer, spawn, wait_for
from lab.switch import Switch
from proto.errors import RuntimeFailedError

IMAGE = "bb:latest"
"""The busybox image that every engine has."""
_TOOL = Path(__file__).parents[4] / "tools" / "docker-peer"
_START_SECONDS_MAX = 120.0
# Inside a host, `Host.run` is mounted at /run/swarm and `Host.state` at /var/lib/swarm.
_DOCKERD = (
    *("dockerd", "--host", "unix:///run/swarm/docker.sock", "--host", "unix:///run/docker.sock"),
    *("--pidfile", "/run/swarm/dockerd.pid", "--data-root", "/var/lib/swarm/docker"),
    *("--storage-driver", "overlay2", "--exec-opt", "native.cgroupdriver=cgroupfs"),
)


def docker_tree() -> Path:
    """Return the Debian tree with Docker in it; the first call downloads it."""
    done = subprocess.run([_TOOL], stdout=subprocess.PIPE, text=True, check=True, timeout=1800)
    return Path(done.stdout.strip())


class DockerEngine:
    """One dockerd on a host with its own namespaces, root file system and cgroup.

    Attributes:
        host: the host; `host.exec` runs commands in it, and `host.address` is its IP address.
        role: `manager` or `worker`.
        options: the additional options of dockerd's next start.
    """

    def __init__(
        self, host: Host, role: str, options: Sequence[str], *, pulls: bool = False
    ) -> None:
        self._pulls = pulls
        self.host = host
        self.role = role
        self.options = options
        self._log = host.root / "dockerd.log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def socket(self) -> Path:
        """The Engine API's socket, for clients outside the host."""
        return self.host.socket

    @property
    def daemon(self) -> ProcessRef:
        """The running dockerd."""
        inner_pid = int((self.host.run / "dockerd.pid").read_text())
        process = outer(self.host.init_pid, inner_pid, "dockerd")
        assert process is not None, f"dockerd does not run on {self.host.name}"
        return process

    def docker(self, *arguments: str, timeout: float = 120.0) -> str:
        """Run Docker's own client in the host, and return its output."""
        return self.host.exec("docker", *arguments, timeout=timeout).stdout

    def start(self) -> None:
        """Start dockerd, also after it was killed, and wait until it answers."""
        self._reap()
        (self.host.run / "dockerd.pid").unlink(missing_ok=True)
        environment = self.host.environment
        if not self._pulls:
            environment["DOCKER_SERVICE_PREFER_OFFLINE_IMAGE"] = "1"
        with self._log.open("ab") as log:
            process = self._process = spawn(
                self.host.enter([*_DOCKERD, *self.options]),
                environment=environment,
                dies_with_us=False,  # it ends with the host
                output=log,
            )

        def answers() -> bool:
            if process.poll() is not None:
                tail = self._log.read_text(errors="replace")[-2000:]
                raise RuntimeFailedError(f"dockerd exited on {self.host.name}:\n{tail}")
            return self.host.exec("docker", "version", check=False).returncode == 0

        message = f"dockerd did not start on {self.host.name}"
        wait_for(answers, message, seconds=_START_SECONDS_MAX, poll_seconds=0.1)

    def kill(self, number: int = signal.SIGKILL) -> None:
        """Send a signal to dockerd, and wait until it has exited."""
        self.daemon.kill(number)
        self._reap()

    def remove(self) -> None:
        """End all processes of the host, and remove its cgroups and files."""
        self.host.stop()
        self._reap()

    def _reap(self) -> None:
        if self._process is not None:
            self._process.wait(60)
            self._process = None


@contextlib.contextmanager
def docker_engines(
    managers: int = 1,
    workers: int = 0,
    *,
    swarm: bool = True,
    options: Sequence[str] = (),
    pulls: bool = False,
) -> Iterator[list[DockerEngine]]:
    """Run Docker engines on one switch, and remove all their traces afterwards.

    Args:
        managers: the number of managers, named m1, m2, ...
        workers: the number of workers, named w1, w2, ...
        swarm: whether the engines form a swarm.
        options: additional options for each dockerd.
        pulls: whether tasks pull their images; otherwise they never contact a registry.

    Yields:
        The engines, managers first. Each has the image `IMAGE`.
    """
    tree = docker_tree()
    roles = {f"m{n}": "manager" for n in range(1, managers + 1)}
    roles |= {f"w{n}": "worker" for n in range(1, workers + 1)}
    remove_stale_cgroups()
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="docker-")))
        switch = Switch()
        stack.callback(switch.stop)
        switch.start(scratch / "switch.log")
        engines = []
        for number, (name, role) in enumerate(roles.items(), 1):
            host = Host(
                name,
                scratch / name,
                address=f"10.77.0.{number}",
                switch=switch,
                # The process ID at the end lets a later run remove the cgroups of a killed one.
                cgroup_parent=f"/{CGROUP_PREFIX}{scratch.name}-{name}-{os.getpid()}",
                system=tree,
            )
            engine = DockerEngine(host, role, options, pulls=pulls)
            stack.callback(engine.remove)
            host.begin()
            host.connect()
            engine.start()
            make_rootfs_tar(host.state / "rootfs.tar")
            engine.docker("import", "/var/lib/swarm/rootfs.tar", IMAGE)
            engines.append(engine)
        if swarm:
            _form_swarm(engines)
        yield engines


def _form_swarm(engines: Sequence[DockerEngine]) -> None:
    first, *others = engines
    first.docker("swarm", "init", "--advertise-addr", first.host.address)
    for engine in others:
        token = first.docker("swarm", "join-token", "--quiet", engine.role).strip()
        engine.docker(
            *("swarm", "join", "--token", token, "--advertise-addr", engine.host.address),
            f"{first.host.address}:2377",
        )

    def are_ready() -> bool:
        states = first.docker("node", "ls", "--format", "{{.Status}}").split()
        return states == ["Ready"] * len(engines)

    message = "Docker's nodes did not become ready"
    wait_for(are_ready, message, seconds=_START_SECONDS_MAX, poll_seconds=0.1)
