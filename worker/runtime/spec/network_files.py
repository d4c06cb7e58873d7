"""Creates a container's /etc/hosts and /etc/resolv.conf. Pure.

Source: moby `daemon/libnetwork/etchosts`, `daemon/libnetwork/internal/resolvconf`.
"""

from __future__ import annotations

import ipaddress

from resolver import resolvconf
from resolver.rules import ADDRESS
from worker.defaults import ContainerDefaults
from worker.runtime.api import ContainerConfig

_RESOLVED_STUB = "127.0.0.53"
_HOSTS = (
    "127.0.0.1\tlocalhost",
    "::1\tlocalhost ip6-localhost ip6-loopback",
    "fe00::\tip6-localnet",
    "ff00::\tip6-mcastprefix",
    "ff02::1\tip6-allnodes",
    "ff02::2\tip6-allrouters",
)


def hosts(config: ContainerConfig, hostname: str, host_text: str) -> str:
    """Return /etc/hosts: the usual lines, the additional ones, and the container's own address.

    A container in the host's network has the host's lines (`host_text`) in place of the usual ones.
    """
    lines = [*_HOSTS] if config.netns_path else host_text.splitlines()
    own, aliases = config.address.partition("/")[0], list[str]()
    for line in config.hosts:
        address, _, names = line.partition(" ")
        # A reverse lookup takes the first line with an address, which has to be the host name's.
        is_alias = address == own and hostname not in names.split()
        (aliases if is_alias else lines).append(f"{address}\t{names.strip()}")
    if config.address:
        short = hostname.partition(".")[0]
        names = hostname if short == hostname else f"{hostname} {short}"
        lines.append(f"{own}\t{names}")
    return "\n".join([*lines, *aliases]) + "\n"


def resolv_conf(
    config: ContainerConfig,
    host_text: str,
    defaults: ContainerDefaults = ContainerDefaults(),  # noqa: B008 -- frozen
) -> str:
    """Return /etc/resolv.conf: the host's settings, unless the container's config has its own.

    What `defaults` has counts in place of the host's.

    Unless the container is in the host's network, it gets only the host's name servers that
    `select_direct_servers` returns. If there are none, it asks this program's resolver,
    which forwards to them. On a network with service discovery, names without a dot are
    looked up first without the search domains.
    """
    servers, search, options = resolvconf.parse(host_text)
    if config.netns_path and servers:
        servers = select_direct_servers(servers) or [ADDRESS]
    lines = [
        f"nameserver {server}" for server in config.nameservers or defaults.nameservers or servers
    ]
    search = list(config.search_domains or defaults.search_domains) or search
    # "." asks for an empty search list, as `docker run --dns-search .` does.
    if search and search != ["."]:
        lines.append("search " + " ".join(search))
    options = list(config.dns_options or defaults.dns_options) or options
    if ADDRESS in config.nameservers and not any(one.startswith("ndots:") for one in options):
        options.append("ndots:0")
    if options:
        lines.append("options " + " ".join(options))
    return "".join(f"{line}\n" for line in lines)


def select_direct_servers(servers: list[str]) -> list[str]:
    """Return those of the host's name servers that a container asks without the resolver.

    It reaches neither loopback nor link-local addresses of IPv6. A host without an IPv4 name server
    may have no IPv4 at all, and its containers need `resolver.routes`.
    """
    direct = [
        server
        for server in servers
        if not is_loopback(server) and not server.lower().startswith("fe80:")
    ]
    return [] if all(":" in server for server in direct) else direct


def upstream_text(host_text: str, resolved_text: str) -> str:
    """Choose between the host's resolv.conf and that with systemd-resolved's upstream servers."""
    is_stub = has_only_loopback(host_text) and _RESOLVED_STUB in resolvconf.parse(host_text)[0]
    has_upstream = not all(map(is_loopback, resolvconf.parse(resolved_text)[0]))
    return resolved_text if is_stub and has_upstream else host_text


def has_only_loopback(host_text: str) -> bool:
    """Tell whether all name servers of the host are on loopback, as with systemd-resolved."""
    servers = resolvconf.parse(host_text)[0]
    return bool(servers) and all(is_loopback(server) for server in servers)


def is_loopback(server: str) -> bool:
    """Tell whether a text is a loopback address; a malformed one is not."""
    try:
        return ipaddress.ip_address(server.partition("%")[0]).is_loopback
    except ValueError:
        return False
