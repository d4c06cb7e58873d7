"""A host with containers that ask for names: network and mount namespaces made by the test.

A scenario is a coroutine in a thread whose namespaces nobody else has. The host's name server is a
part of the test, at 127.0.0.1 port 53 of the host.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import hashlib
import socket
import subprocess
import threading
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import dnslib
import pytest

from overlay.kernel import netns
from proto.ids import ContainerID, NetworkID, NodeID
from proto.networking.networks import (
    Endpoint,
    NetworkUpdate,
    OverlayNetwork,
    ServiceAddress,
    Subnet,
)
from resolver.api import Asker
from resolver.client import ResolverProcess
from tests.support.repetitions import choose_count

SERVER = ("127.0.0.11", 53)
APP = NetworkID("app-id")
_NEW_NETWORK_AND_MOUNTS = 0x40000000 | 0x00020000
_MS_BIND = 0x1000
_MS_PRIVATE_RECURSIVE = (1 << 18) | (1 << 14)
# What a flood sends.
MESSAGES = choose_count(20_000, 100_000)
_SCENARIO_SECONDS_MAX = 240.0 + MESSAGES / 2000
_ANSWER_SECONDS_MAX = 30.0

Scenario = Callable[["Lab"], Awaitable[None]]


def in_thread(function: Callable[[], Any]) -> Any:
    """Run `function` in a thread that ends with it; what it raises is raised here."""
    box: list[Any] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            box.append(function())
        except BaseException as error:  # noqa: BLE001 -- raised again below
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
    return box[0]


def service(name: str, address: str = "10.0.1.2", **more: Any) -> ServiceAddress:
    """Make a service on the network `app`."""
    values = {
        "id": f"{name}-id",
        "network_id": APP,
        "names": (name,),
        "addresses": (address,) if address else (),
    }
    return ServiceAddress(**(values | more))


def endpoint(name: str, address: str, service_name: str = "", **more: Any) -> Endpoint:
    """Make an endpoint on the network `app`."""
    values = {
        "id": f"{name}-id",
        "network_id": APP,
        "node_id": NodeID("node"),
        "addresses": (address,),
        "names": (name,),
        "service_id": f"{service_name}-id" if service_name else "",
    }
    return Endpoint(**(values | more))


def copy(*records: ServiceAddress | Endpoint, is_complete: bool = True) -> NetworkUpdate:
    """Make an update with the network `app` and these records."""
    return NetworkUpdate(
        version=1,
        is_complete=is_complete,
        networks=(
            OverlayNetwork(id=APP, name="app", vni=4097, subnets=(Subnet(cidr="10.0.1.0/24"),)),
        ),
        services=tuple(record for record in records if isinstance(record, ServiceAddress)),
        endpoints=tuple(record for record in records if isinstance(record, Endpoint)),
    )


def answer_from(records: dict[str, str], asked: list[str], data: bytes) -> bytes:
    """Answer as a name server that has these addresses; notes the name in `asked`."""
    query = dnslib.DNSRecord.parse(data)
    name = str(query.q.qname).rstrip(".").lower()
    asked.append(name)
    reply = query.reply()
    if name in records:
        reply.add_answer(dnslib.RR(query.q.qname, rdata=dnslib.A(records[name]), ttl=60))
    else:
        reply.header.rcode = dnslib.RCODE.NXDOMAIN
    return reply.pack()


def ask_once(opened: socket.socket, question: dnslib.DNSRecord) -> dnslib.DNSRecord:
    """Ask by UDP."""
    opened.send(question.pack())
    return dnslib.DNSRecord.parse(opened.recv(65535))


def converse(opened: socket.socket, *questions: dnslib.DNSRecord) -> Any:
    """Ask by TCP, all at once; gives the answer, or the answers to several questions."""
    messages = [question.pack() for question in questions]
    opened.sendall(b"".join(len(one).to_bytes(2, "big") + one for one in messages))
    with opened.makefile("rb") as answers:
        found = [
            dnslib.DNSRecord.parse(answers.read(int.from_bytes(answers.read(2), "big")))
            for _ in questions
        ]
    return found if len(found) > 1 else found[0]


class Container:
    """A container's network namespace."""

    def __init__(self, number: int, folder: Path) -> None:
        """Make it, with its loopback link up."""
        self.id = ContainerID(hashlib.sha256(str(number).encode()).hexdigest())
        self.path = folder / self.id
        in_thread(
            lambda: (
                netns.enter_new_namespace(),
                netns.pin(self.path),
                subprocess.run(["ip", "link", "set", "lo", "up"], check=True),
                # Programs ask for IPv4 addresses only if they have one themselves.
                subprocess.run(["ip", "addr", "add", "10.0.1.200/32", "dev", "lo"], check=True),
            )
        )

    def asker(self, *networks: str, **more: Any) -> Asker:
        """Describe it to the resolver; on the network `app` unless told otherwise."""
        return Asker(
            container_id=self.id,
            netns_path=str(self.path),
            networks=tuple(map(NetworkID, networks)) or (APP,),
            **more,
        )

    def open(self, kind: int = socket.SOCK_DGRAM) -> socket.socket:
        """Open a socket in it, connected to the resolver."""

        def make() -> socket.socket:
            netns.enter_namespace(self.path)
            made = socket.socket(socket.AF_INET, kind)
            made.settimeout(_ANSWER_SECONDS_MAX)
            made.connect(SERVER)
            return made

        opened = in_thread(make)
        assert isinstance(opened, socket.socket)
        return opened

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a program in it."""
        return subprocess.run(
            ["nsenter", f"--net={self.path}", *command],
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )

    def query(self, name: str, kind: str = "A", *, is_stream: bool = False) -> dnslib.DNSRecord:
        """Ask once, and read the answer."""
        question = dnslib.DNSRecord.question(name, kind)
        with self.open(socket.SOCK_STREAM if is_stream else socket.SOCK_DGRAM) as opened:
            return converse(opened, question) if is_stream else ask_once(opened, question)

    def ask(self, name: str, kind: str = "A") -> list[str] | str:
        """Ask once; what the records say, sorted, or the name of the error."""
        answer = self.query(name, kind)
        code = dnslib.RCODE[answer.header.rcode]
        return sorted(str(record.rdata) for record in answer.rr) if code == "NOERROR" else code


class Lab:
    """The host of one scenario."""

    def __init__(self, folder: Path) -> None:
        """Give the host a loopback link and a resolv.conf; the caller is in its namespaces."""
        self.folder = folder
        self.run = folder / "run"
        self._resolvers: list[ResolverProcess] = []
        self._containers: list[Container] = []
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self.resolv_conf("nameserver 127.0.0.1\n")

    def resolv_conf(self, text: str) -> None:
        """Change the host's /etc/resolv.conf."""
        file = self.folder / "resolv.conf"
        is_new = not file.exists()
        file.write_text(text)
        if is_new:
            libc = ctypes.CDLL(None, use_errno=True)
            source, target = str(file).encode(), b"/etc/resolv.conf"
            assert libc.mount(source, target, None, _MS_BIND, None) == 0

    def resolver(self, known: Callable[[], NetworkUpdate | None]) -> ResolverProcess:
        """Make the daemon's side of a resolver."""
        resolver = ResolverProcess(self.run, known)
        self._resolvers.append(resolver)
        return resolver

    def container(self) -> Container:
        """Make a container."""
        container = Container(len(self._containers), self.folder)
        self._containers.append(container)
        return container

    async def close(self) -> None:
        """Remove everything."""
        for resolver in self._resolvers:
            await resolver.close()
        await ResolverProcess(self.run, lambda: None).destroy()
        for container in self._containers:
            netns.unpin(container.path)

    @contextlib.contextmanager
    def name_server(
        self, records: dict[str, str], address: str = "127.0.0.1"
    ) -> Iterator[list[str]]:
        """Serve names by UDP and TCP on the host; gives the list of the names that are asked."""
        asked: list[str] = []

        def answer(data: bytes) -> bytes:
            return answer_from(records, asked, data)

        datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        datagrams.bind((address, 53))
        listener.bind((address, 53))
        listener.listen()

        def serve_datagrams() -> None:
            while True:
                data, client = datagrams.recvfrom(4096)
                if not data:
                    return
                datagrams.sendto(answer(data), client)

        def serve_streams() -> None:
            while True:
                with listener.accept()[0] as client:
                    length = client.recv(2)
                    if not length:
                        return
                    reply = answer(client.recv(int.from_bytes(length, "big")))
                    client.sendall(len(reply).to_bytes(2, "big") + reply)

        threads = [threading.Thread(target=one) for one in (serve_datagrams, serve_streams)]
        for thread in threads:
            thread.start()
        try:
            yield asked
        finally:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as last:
                last.sendto(b"", (address, 53))
            socket.create_connection((address, 53)).close()
            for thread in threads:
                thread.join()
            datagrams.close()
            listener.close()


@pytest.fixture
def on_host(tmp_path: Path) -> Callable[[Scenario], None]:
    """Run a scenario on a fresh host."""
    libc = ctypes.CDLL(None, use_errno=True)

    async def play(scenario: Scenario) -> None:
        lab = Lab(tmp_path)
        try:
            async with asyncio.timeout(_SCENARIO_SECONDS_MAX):
                await scenario(lab)
        finally:
            await lab.close()

    def run(scenario: Scenario) -> None:
        if libc.unshare(_NEW_NETWORK_AND_MOUNTS) != 0:
            pytest.fail("this test needs root")
        assert libc.mount(b"none", b"/", None, _MS_PRIVATE_RECURSIVE, None) == 0
        asyncio.run(play(scenario))

    return lambda scenario: in_thread(lambda: run(scenario))
