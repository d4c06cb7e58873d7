"""Says where the published ports of a service answer."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from http import HTTPStatus
from typing import Any

from cli.connection.transport import Answer
from cli.errors import DaemonError
from cli.program import Console
from proto.services.portaddresses import read_addresses


def describe_ports(service: Mapping[str, Any], node: Callable[[], str]) -> Iterator[str]:
    """Yield the address of each published port; `node` returns that of a node."""
    ports = [port for port in service["Endpoint"].get("Ports") or () if port.get("PublishedPort")]
    if not ports:
        return
    address_of = read_addresses(service["Spec"]["Labels"])
    for port in ports:
        address = address_of(port["Protocol"], port["PublishedPort"]) or node()
        host = f"[{address}]" if ":" in address else address
        number = f"{port['PublishedPort']}/{port['Protocol']}".removesuffix("/tcp")
        is_local = port.get("PublishMode") == "host"
        yield f"port {number} of its node" if is_local else f"{host}:{number}"


def find_address(console: Console) -> str:
    """Return the address of the node that is asked; "*" if the user may not know it."""
    return await_address(console.engine.ask("/info"))


def await_address(info: Answer) -> str:
    """Do as `find_address`, given the request for `/info`."""
    try:
        return str(info()["Swarm"].get("NodeAddr") or "*")
    except DaemonError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return "*"
