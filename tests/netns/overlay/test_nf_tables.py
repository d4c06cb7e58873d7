"""Changes of services' virtual addresses, written for netlink and as text, in a real kernel."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from overlay.kernel.nft import open_nft
from overlay.loadbalancer import service_rules

pytestmark = pytest.mark.netns

WEB, API, SIX, LAST = "10.0.1.2", "10.0.1.3", "fd00::2", "10.0.1.4"
FORMER: service_rules.Services = {
    WEB: ("10.0.1.10", "10.0.1.11"),
    API: (),
    SIX: ("fd00::10",),
    LAST: ("10.0.1.12",),
}
MANY: service_rules.Services = {
    f"10.9.{number >> 8}.{number & 255}": ("10.0.1.10",) for number in range(4_000)
}


@pytest.mark.parametrize(
    "wanted",
    [
        FORMER | {WEB: ("10.0.1.10", "10.0.1.99"), API: ("10.0.1.13",), SIX: ()},
        FORMER | {WEB: ("10.0.1.10", "10.0.1.11", "10.0.1.13"), SIX: ("fd00::10", "fd00::11")},
        {API: ()},
        FORMER | MANY,
    ],
    ids=["replaced", "grown", "removed", "many"],
)
def test_messages_do_what_the_text_says(
    on_node: Callable[[Any], None], wanted: service_rules.Services
) -> None:
    """The kernel lists the same afterwards; the number in a slot's key is of the host's order."""

    async def scenario(_lab: Any) -> None:
        nft = open_nft()
        table = service_rules.table_text()
        first = "".join(one.text() for one in service_rules.changes({}, FORMER))
        changes = service_rules.changes(FORMER, wanted, service_rules.chains_of(FORMER))

        def listed() -> list[str]:
            listing = nft.list_json(f"list table inet {service_rules.TABLE}")
            assert service_rules.parse_table(listing) == wanted
            described = []
            for item in json.loads(listing)["nftables"]:
                (body,) = item.values()
                body.pop("handle", None)  # They count on.
                if "elem" in body:
                    body["elem"] = sorted(map(str, body["elem"]))
                described.append(json.dumps(item, sort_keys=True))
            return sorted(described)

        nft.run(table + first)
        for transaction in changes:
            nft.run(transaction.text())
        by_text = listed()

        nft.run(service_rules.delete_text() + table + first)
        with NetlinkSocket(NETLINK_NETFILTER) as netfilter:
            for transaction in changes:
                netfilter.transact(transaction.messages())
        assert listed() == by_text
        nft.close()

    on_node(scenario)


def test_a_refused_transaction_changes_nothing(on_node: Callable[[Any], None]) -> None:
    """What has been changed by others is refused, as a whole and at once."""

    async def scenario(_lab: Any) -> None:
        nft = open_nft()
        first = "".join(one.text() for one in service_rules.changes({}, FORMER))
        nft.run(service_rules.table_text() + first)
        gone = {"10.0.1.77": ("10.0.1.10",)}
        (switch, *_) = service_rules.changes(
            gone, {WEB: ("10.0.1.10",)}, service_rules.chains_of(FORMER)
        )
        with NetlinkSocket(NETLINK_NETFILTER) as netfilter, pytest.raises(NetlinkError):
            netfilter.transact(switch.messages())
        listing = nft.list_json(f"list table inet {service_rules.TABLE}")
        assert service_rules.parse_table(listing) == FORMER
        nft.close()

    on_node(scenario)
