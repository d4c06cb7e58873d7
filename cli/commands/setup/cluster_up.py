"""`swarm cluster up`: from machines with Debian or Ubuntu and SSH to a cluster with a stack.

Only the installation is done by commands on the machines. Everything else is asked of their
daemons, whose sockets SSH forwards. So join tokens are in no argument list and no file, and the
private key of the context never leaves this machine.
"""

from __future__ import annotations

import contextlib
import secrets
import shutil
import socket
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cli.commands.clusters.cluster import LISTEN_DEFAULT
from cli.commands.images.image import show_progress
from cli.commands.signin.client import issued
from cli.connection import contexts
from cli.connection.ssh import SshConnection
from cli.errors import CommandError, joined
from cli.parsing.flags import Flag, Flags
from cli.plans import clusterplan
from cli.plans.clusterplan import MANAGER, PACKAGE, WORKER, MachineFacts, MachinePlan
from cli.program import Console, Spec
from proto.errors import SwarmError
from proto.parsing.address import MANAGER_PORT, join_port

NAME_DEFAULT = "swarm"
STACK_DEFAULT = "app"
MACHINES_AT_ONCE_MAX = 16
READY_SECONDS_MAX = 120.0
_CONNECT_SECONDS_MAX = 5.0
_POLL_SECONDS = 0.1

_SURVEY = f"""
if [ -n "$1" ]; then
    printf 'interface=%s\\n' "$1"
    # Without the program `ip`, which comes with the package, the address is not known yet.
    if ip -V >/dev/null; then
        set -- $(ip -oneline address show dev "$1" scope global)
        echo "interface_address=${{4%/*}}"
    fi
fi
set -- $SSH_CONNECTION
echo "address=$3"
echo "user=$(id -un)"
echo "root=$($root id -u)"
echo "architecture=$(dpkg --print-architecture)"
echo "package=$(dpkg-query -W -f '${{db:Status-Status}}' {PACKAGE})"
echo "state=$($root ls /var/lib/swarm/node.json)"
printf 'swarm=%s\\n' "$($root swarm --context default info --format '{{{{json .Swarm}}}}')"
"""
# Swarm's own recommendations are named here, to leave out those of its dependencies.
_INSTALL = f"""
exec >&2
apt="$root env DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=300"
package={PACKAGE}
if [ -n "$1" ]; then
    package=$(mktemp --suffix .deb)
    trap 'rm -f "$package"' EXIT
    tar --extract --to-stdout --file=- >"$package"
fi
$apt update >/dev/null
if [ -z "$1" ] && ! apt-cache show "$package" >/dev/null 2>&1; then
    echo "apt cannot find the package $package on this host; pass its file with --package"
    exit 1
fi
$apt install --no-install-recommends "$package" bzip2 git wireguard-go
"""
_START = """
exec >&2
$root service swarmd start
[ -z "$root" ] || $root usermod --append --groups swarm "$(id -un)"
"""


class _ClusterSetup:
    """One run of the command."""

    def __init__(self, console: Console, flags: Flags, cleanup: contextlib.ExitStack) -> None:
        self._console = console
        self._flags = flags
        self._cleanup = cleanup
        self._name = flags.text("name") or NAME_DEFAULT
        self._stack = flags.text("stack") or STACK_DEFAULT
        self._connections: dict[str, SshConnection] = {}
        self._archives: dict[str, str] = {}
        self._daemons: dict[str, Console] = {}
        self._started = console.monotonic

    def check(self) -> None:
        """Refuse what is wrong on this machine, before another one is asked."""
        flags = self._flags
        if not flags.many(MANAGER):
            raise CommandError("specify at least one manager: --manager root@HOST")
        if shutil.which("ssh") is None:
            raise CommandError("ssh is not installed: apt-get install openssh-client")
        contexts.check_name(self._name)
        for name in ("key", "package", "image", "compose-file"):
            for path in flags.many(name):
                if not Path(path).is_file():
                    raise CommandError(f"--{name} {path}: no such file")
        if flags.many("compose-file"):
            from cli.commands.stacks.files import check  # noqa: PLC0415 -- takes 80 ms

            check(self._console, flags, self._stack)

    def survey(self) -> list[MachinePlan]:
        """Look at the machines in turn, since `ssh` may ask about each; change nothing."""
        directory = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory()))
        options = [word for key in self._flags.many("key") for word in ("-i", key)]
        found: list[MachineFacts] = []
        for role in (MANAGER, WORKER):
            for target in (one for given in self._flags.many(role) for one in given):
                connection = SshConnection(target, directory / str(len(found)), options)
                self._cleanup.callback(connection.close)
                self._connections[target] = connection
                said = connection.run(_SURVEY, self._flags.text("interface"))
                found.append(clusterplan.facts_of(target, role, said))
        plans = clusterplan.plan(found, self._flags.many("package"))
        if contexts.exists(self._name) and not self._is_context_of(plans[0].facts):
            raise CommandError(
                f'the context "{self._name}" belongs to another swarm; choose another --name, or '
                f"remove it with: swarm context rm {self._name}"
            )
        return plans

    def _is_context_of(self, first: MachineFacts) -> bool:
        roots = contexts.read(self._name).tls.get(contexts.DOCKER, {}).get("ca.pem", b"")
        root = ((first.swarm.get("Cluster") or {}).get("TLSInfo") or {}).get("TrustRoot", "")
        return bool(root) and root.encode() in roots

    def ask(self, plans: Sequence[MachinePlan]) -> None:
        """Show the plan, and return if the user agrees."""
        console = self._console
        console.line(clusterplan.described(plans))
        for image in self._flags.many("image"):
            console.line(f"The image in {image} will be loaded on every machine.")
        if not contexts.exists(self._name):
            console.line(
                f'The context "{self._name}" will be created on this machine to manage the swarm.'
            )
        if files := self._flags.many("compose-file"):
            console.line(f"The stack {self._stack} will be deployed from {', '.join(files)}.")
        if not self._flags.is_on("yes"):
            console.write("Continue? [y/N] ")
            console.flush()
            if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
                raise CommandError("nothing was changed; answer y, or add --yes")
        console.flush()

    def carry_out(self, plans: Sequence[MachinePlan]) -> None:
        """Install everywhere, and only when that has succeeded form the cluster."""
        self._started = self._console.monotonic
        first, *others = plans
        for package in {one.package for one in plans if one.package}:
            self._archives[package] = self._pack(package)
        _on_all(plans, self._install)
        for one in plans:
            self._connect(one.facts)
        _on_all(plans, self._load_images)
        manager = self._daemons[first.facts.target]
        if not first.facts.is_member:
            manager.engine.post("/swarm/init", self._addresses(first.facts))
            self._say(f"{first.facts.target} created the swarm")
        # One at a time, as each new manager changes the majority.
        for one in others:
            if not one.facts.is_member:
                self._join(one.facts, manager)
        if not contexts.exists(self._name):
            self._make_context(first.facts, manager)
        if self._flags.many("compose-file"):
            from cli.commands.stacks.deploy import deploy  # noqa: PLC0415 -- takes 80 ms

            deploy(manager, Flags({**self._flags, "wait": True, "quiet": True}), self._stack)
            self._say(f"The stack {self._stack} is running")
        self._console.line(
            f"The swarm is up. List its nodes with: swarm --context {self._name} node ls"
        )

    def _say(self, line: str) -> None:
        self._console.line(f"[{self._console.monotonic - self._started:5.1f} s] {line}")
        self._console.flush()

    def _pack(self, package: str) -> str:
        """Return an archive of a package. Unlike `cat`, `tar` is the same on all machines."""
        path = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory()), "package.tar")
        try:
            with tarfile.open(path, "w", dereference=True) as archive:
                archive.add(package, "package.deb")
        except OSError as error:
            raise CommandError(f"cannot copy {package} to {path}: {error.strerror}") from None
        return str(path)

    def _install(self, one: MachinePlan) -> None:
        connection = self._connections[one.facts.target]
        if not one.facts.is_installed:
            archive = self._archives.get(one.package, "")
            connection.run(_INSTALL, "file" if archive else "", stdin=archive)
            self._say(f"Installed Swarm on {one.facts.target}")
        connection.run(_START)

    def _connect(self, facts: MachineFacts) -> None:
        connection = self._connections[facts.target]
        if facts.user != "root":
            connection.close()  # A new group counts from the next login.
        daemon = self._daemons[facts.target] = Console.at(connection.daemon())
        self._cleanup.callback(daemon.close)
        try:
            daemon.engine.get("/version")
        except CommandError as error:
            raise CommandError(
                f"the daemon on {facts.target} is not responding over SSH; check that it is "
                "running and that sshd allows forwarding (AllowTcpForwarding, "
                "AllowStreamLocalForwarding)"
            ) from error

    def _load_images(self, one: MachinePlan) -> None:
        daemon = self._daemons[one.facts.target]
        for image in self._flags.many("image"):
            with Path(image).open("rb") as file:
                stream = daemon.engine.stream("POST", "/images/load", {"quiet": "1"}, upload=file)
                show_progress(daemon, stream)

    def _addresses(self, facts: MachineFacts) -> dict[str, str]:
        address = self._flags.text("interface") or facts.address
        return {"ListenAddr": LISTEN_DEFAULT, "AdvertiseAddr": address}

    def _join(self, facts: MachineFacts, manager: Console) -> None:
        managers = manager.engine.get("/info")["Swarm"]["RemoteManagers"]
        request = {
            **self._addresses(facts),
            "RemoteAddrs": [one["Addr"] for one in managers],
            "JoinToken": manager.engine.get("/swarm")["JoinTokens"][facts.role.title()],
        }
        engine = self._daemons[facts.target].engine
        try:
            engine.post("/swarm/join", request)
        except SwarmError as error:
            raise CommandError(f"{facts.target} could not join: {error.message}") from error
        node_id = engine.get("/info")["Swarm"]["NodeID"]
        deadline = self._console.monotonic + READY_SECONDS_MAX
        while True:
            node = manager.engine.get(f"/nodes/{node_id}")
            has_vote = (node.get("ManagerStatus") or {}).get("Reachability") == "reachable"
            if node["Status"]["State"] == "ready" and (has_vote or facts.role == WORKER):
                break
            if self._console.monotonic > deadline:
                raise CommandError(
                    f"{facts.target} did not become ready; run swarm info on that host"
                )
            time.sleep(_POLL_SECONDS)
        self._say(f"{facts.target} joined as a {facts.role}")

    def _make_context(self, first: MachineFacts, manager: Console) -> None:
        # The user's name for the machine may be one that only ssh knows.
        hosts = (clusterplan.host_of(first.target).strip("[]"), first.address)
        host = next((one for one in hosts if _answers(one)), "")
        address = join_port(host or hosts[0], MANAGER_PORT)
        if not host:
            self._console.warn(
                f"{address} is not reachable from this machine; the context needs access to that "
                "port"
            )
        _, files = issued(manager, f"cluster-up-{secrets.token_hex(3)}")
        contexts.write(contexts.made(self._name, f"tcp://{address}", files))
        self._say(f'The context "{self._name}" points to {address}')


def _answers(host: str) -> bool:
    try:
        socket.create_connection((host, MANAGER_PORT), _CONNECT_SECONDS_MAX).close()
    except OSError:
        return False
    return True


def _on_all(plans: Sequence[MachinePlan], act: Callable[[MachinePlan], None]) -> None:
    """Act on the machines at once, and report all failures."""
    errors: list[SwarmError] = []
    pool = ThreadPoolExecutor(MACHINES_AT_ONCE_MAX)
    try:
        for future in [pool.submit(act, one) for one in plans]:
            try:
                future.result()
            except SwarmError as error:
                errors.append(error)
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
    if errors:
        raise joined(errors)


def _up(console: Console, flags: Flags, _arguments: list[str]) -> None:
    with contextlib.ExitStack() as cleanup:
        setup = _ClusterSetup(console, flags, cleanup)
        setup.check()
        plans = setup.survey()
        setup.ask(plans)
        try:
            setup.carry_out(plans)
        except SwarmError as error:
            advice = "Fix this and run the command again; it resumes from here."
            raise CommandError(f"{error.message}\n{advice}") from error


UP = Spec(
    _up,
    (
        Flag("compose-file", "file", "Compose file of a stack to deploy", "c", many=True),
        Flag("image", "file", "Image archive to load on every machine", many=True),
        Flag(
            "interface",
            "string",
            "Network interface for traffic between nodes (default: the one that SSH connects to)",
        ),
        Flag("key", "file", "Private key for SSH", many=True),
        Flag(MANAGER, "list", "Managers, as [USER@]HOST[:PORT],...", "", clusterplan.targets, True),
        Flag("name", "string", f'Name of the context to create (default "{NAME_DEFAULT}")'),
        Flag(
            "package",
            "file",
            "Debian package to install, one per architecture (default: install from each "
            "machine's apt sources)",
            many=True,
        ),
        Flag("stack", "string", f'Name of the stack (default "{STACK_DEFAULT}")'),
        Flag("with-registry-auth", "", "Send registry authentication details to Swarm agents"),
        Flag(WORKER, "list", "Workers, as [USER@]HOST[:PORT],...", "", clusterplan.targets, True),
        Flag("yes", "", "Do not prompt for confirmation", "y"),
    ),
    "[OPTIONS]",
)
