"""Isolates the NAT bridge's ports from each other where `br_netfilter` is active. Pure.

dockerd and Kubernetes need `bridge-nf-call-iptables`, which applies to all bridges of the host.
With it, a container's packet to a published port is translated inside the bridge and sent straight
to the backend's port, where the kernel's port isolation would drop it. So the ports are then not
isolated but filtered: a frame has to be addressed to the gateway when it comes in, and broadcasts
reach only the gateway. The forward chain of `rules` still decides on what was translated.
"""

from __future__ import annotations

from overlay.instance import Instance
from overlay.kernel.rtnetlink import DELETED_GROUP, FILTERED_GROUP


def table_text(instance: Instance) -> str:
    """Write the transaction that creates the table, whatever exists of it."""
    table = f"bridge {instance.table}"
    from_port = f"iifgroup {{ {FILTERED_GROUP}, {DELETED_GROUP} }}"
    lines = [f"add table {table}"]
    # Both come before br_netfilter, whose hooks have the priorities 0 and -1.
    for hook, kinds in (("prerouting", "other"), ("forward", "{ broadcast, multicast }")):
        chain = f"{table} sw_{hook}"
        lines += [
            f"add chain {chain} {{ type filter hook {hook} priority -200; policy accept; }}",
            f"flush chain {chain}",
            f"add rule {chain} {from_port} meta pkttype {kinds} drop",
        ]
    return "\n".join(lines) + "\n"


def is_complete(listing: str) -> bool:
    """Tell from the JSON of `list table` whether both rules are there."""
    return listing.count('"drop"') == len(("prerouting", "forward"))


def delete_text(instance: Instance) -> str:
    """Write the transaction that removes the table; it succeeds without one too."""
    return f"add table bridge {instance.table}\ndelete table bridge {instance.table}\n"
