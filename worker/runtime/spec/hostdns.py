"""Finds the name servers of the host that a container in its own network namespace can use."""

from __future__ import annotations

from pathlib import Path

from resolver import resolvconf
from worker.runtime.spec import network_files

HOST_FILE = Path("/etc/resolv.conf")
RESOLVED_FILE = Path("/run/systemd/resolve/resolv.conf")
"""The upstream servers of systemd-resolved; see systemd-resolved.service(8)."""


def resolv_conf() -> str:
    """Read the host's resolv.conf; with systemd-resolved, the one with its upstream servers."""
    return network_files.upstream_text(_text(HOST_FILE), _text(RESOLVED_FILE))


def needs_forwarder() -> bool:
    """Tell whether all name servers are on the host's loopback, such as dnsmasq, or use IPv6.

    Containers then ask Swarm's resolver, which forwards from the host's namespace.
    """
    servers = resolvconf.parse(resolv_conf())[0]
    return bool(servers) and not network_files.select_direct_servers(servers)


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except FileNotFoundError:
        return ""
