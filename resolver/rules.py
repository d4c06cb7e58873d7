"""The nftables rules that send a container's DNS queries to the resolver. Pure.

The rules are in the container's network namespace, where the resolver listens on a high port, so
that port 53 stays free for a name server of the container. They rewrite the port of each query and
of each answer without connection tracking. So a query needs no entry in the table of connections,
and another process of the resolver can take over between a query and its answer.

If no process listens for a moment, the client does not fail: the kernel's "port unreachable" names
the high port, which does not match the client's socket, so the client repeats its query later.

In a network that belongs to a container's own users, newer kernels refuse rules that rewrite
packets. There queries are translated with connection tracking.
"""

from __future__ import annotations

ADDRESS = "127.0.0.11"
TABLE = "swarm_dns"
PORT = 53


_EMPTY_TABLE = (f"add table ip {TABLE}", f"delete table ip {TABLE}", f"add table ip {TABLE}")


def redirection(port: int) -> str:
    """Return the nft commands that redirect port 53 to `port` and replace earlier rules."""
    lines = [*_EMPTY_TABLE]
    lines.append(f"add chain ip {TABLE} sw_output {{ type filter hook output priority raw; }}")
    for protocol in ("udp", "tcp"):
        there = f"ip daddr {ADDRESS} {protocol} dport {PORT} notrack {protocol} dport set {port}"
        back = f"ip saddr {ADDRESS} {protocol} sport {port} notrack {protocol} sport set {PORT}"
        lines += [f"add rule ip {TABLE} sw_output {rule}" for rule in (there, back)]
    return "\n".join(lines) + "\n"


def translation(port: int) -> str:
    """Return nft commands with the effect of `redirection` that track connections."""
    lines = [*_EMPTY_TABLE]
    lines.append(f"add chain ip {TABLE} sw_output {{ type nat hook output priority -100; }}")
    lines += [
        f"add rule ip {TABLE} sw_output ip daddr {ADDRESS} {protocol} dport {PORT} "
        f"dnat to {ADDRESS}:{port}"
        for protocol in ("udp", "tcp")
    ]
    return "\n".join(lines) + "\n"
