"""Lets a task of a trial restore open connections only within its overlay networks.

The rules are in the task's own network namespace, so they last as long as it does, whatever becomes
of the daemon. It still answers the proxy and the clients of its published ports.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from overlay.kernel.netns import enter_namespace, in_new_thread, uncancelled
from overlay.kernel.nft import NftError, closing_soon, open_nft
from proto.errors import RuntimeFailedError, reason_of
from proto.world import external

_TABLE = "inet swarm_trial"
# Before the translation of virtual IPs, and after connection tracking.
_HOOK = "type filter hook output priority -150; policy drop;"


def format_rules(addresses: Sequence[str]) -> str:
    """Return the transaction that isolates a task with these addresses."""
    subnets = (ipaddress.ip_interface(address).network for address in addresses)
    rules = (
        'oifname "lo" accept',
        "ct state established,related accept",
        "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
        *(f"{'ip6' if ':' in str(subnet) else 'ip'} daddr {subnet} accept" for subnet in subnets),
        "meta l4proto tcp reject with tcp reset",
        "reject",
    )
    lines = [f"add table {_TABLE}", f"flush table {_TABLE}"]
    lines.append(f"add chain {_TABLE} sw_output {{ {_HOOK} }}")
    return "\n".join([*lines, *(f"add rule {_TABLE} sw_output {rule}" for rule in rules), ""])


def _write_rules(namespace: Path, text: str) -> None:
    enter_namespace(namespace)
    with closing_soon(open_nft()) as nft:
        nft.run(text)


@external
async def isolate_namespace(namespace: Path, addresses: Sequence[str]) -> None:
    """Set the rules for a task with these addresses, each with its prefix length.

    Raises:
        RuntimeFailedError: the kernel has refused them.
    """
    try:
        await uncancelled(in_new_thread(partial(_write_rules, namespace, format_rules(addresses))))
    except (NftError, OSError) as error:
        raise RuntimeFailedError(f"cannot isolate the task: {reason_of(error)}") from error
