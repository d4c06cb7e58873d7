"""A service's rules in a real kernel while they change."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Any

import pytest

from overlay.kernel.nft import Nft, open_nft
from overlay.loadbalancer import service_rules
from overlay.vxlan import segment

from .conftest import CLIENT

pytestmark = pytest.mark.netns

ADDRESS = "192.0.2.50"


def test_a_packet_that_finds_no_rules_is_not_sent_untranslated(
    on_node: Callable[[Any], None],
) -> None:
    """A chain that is just being made has none for packets that came a moment before.

    Here it loses them for longer. Without a translation the connection would never get one.
    """

    async def scenario(lab: Any) -> None:
        nft = open_nft()
        services = {ADDRESS: (CLIENT, CLIENT)}
        (transaction,) = service_rules.changes({}, services)
        nft.run(service_rules.table_text() + transaction.text())
        loop = asyncio.get_running_loop()
        with (
            lab.open_socket(lab.client_namespace, socket.SOCK_DGRAM) as server,
            lab.open_socket(None, socket.SOCK_DGRAM) as one,
            lab.open_socket(None, socket.SOCK_DGRAM) as other,
        ):
            server.bind((CLIENT, 80))
            nft.run(f"flush chain inet {service_rules.TABLE} sw_ip-2")
            with pytest.raises(PermissionError):
                one.sendto(b"lost", (ADDRESS, 80))
            other.sendto(b"to others", (CLIENT, 80))
            assert await loop.sock_recv(server, 100) == b"to others"

            present = service_rules.parse_table(
                nft.list_json(f"list table inet {service_rules.TABLE}")
            )
            assert present is None, "the loss is noticed"
            (transaction,) = service_rules.changes({ADDRESS: (CLIENT,)}, services)
            nft.run(transaction.text())
            one.sendto(b"again", (ADDRESS, 80))
            assert await loop.sock_recv(server, 100) == b"again"
        nft.close()

    on_node(scenario)


def test_table_that_is_deleted_while_it_is_read_counts_as_missing(on_node, monkeypatch):
    """`swarm trace` and `network doctor` then name it, instead of failing on that node."""
    list_json = Nft.list_json

    async def scenario(_lab):
        def delete_and_list(context, command):
            if command == f"list table inet {service_rules.TABLE}":
                nft.run(service_rules.delete_text())
            return list_json(context, command)

        nft = open_nft()
        nft.run(service_rules.table_text())
        assert segment.observe_services("/proc/thread-self/ns/net") == {}
        monkeypatch.setattr(Nft, "list_json", delete_and_list)
        assert segment.observe_services("/proc/thread-self/ns/net") is None
        nft.close()

    on_node(scenario)
