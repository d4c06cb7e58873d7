"""Resolves the names of registries with the program getent, which can be cancelled.

A lookup in a thread cannot, so a silent name server would keep the threads that the rest of the
daemon needs. A process can also have shorter DNS timeouts than the daemon.
"""

from __future__ import annotations

import asyncio
import ipaddress
import os
import socket
from typing import override

from aiohttp.abc import AbstractResolver, ResolveResult

from resolver.routes import explain_ipv6_only
from worker.images.registriesconf import LOOKUP_ENVIRONMENT


class Resolver(AbstractResolver):
    """Looks up each name once."""

    def __init__(self) -> None:
        """Begin without known names."""
        self._known: dict[str, list[tuple[int, str]]] = {}

    async def addresses(self, host: str) -> list[tuple[int, str]]:
        """Return the address families and addresses of a host.

        Raises:
            OSError: the name cannot be resolved.
        """
        if host not in self._known:
            try:
                found = [ipaddress.ip_address(host)]
            except ValueError:
                found = [ipaddress.ip_address(text) for text in await _lookup(host)]
            families = {4: socket.AF_INET, 6: socket.AF_INET6}
            self._known[host] = [(families[address.version], str(address)) for address in found]
        return self._known[host]

    @override
    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        """Return the addresses of all families."""
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=address, port=port, family=kind, proto=0, flags=flags)
            for kind, address in await self.addresses(host)
        ]

    @override
    async def close(self) -> None:
        """Nothing to release."""


async def _lookup(host: str) -> list[str]:
    process = await asyncio.create_subprocess_exec(
        *("getent", "--", "ahosts", host),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
        env=LOOKUP_ENVIRONMENT | os.environ,
    )
    try:
        output, _ = await process.communicate()
    except BaseException:
        if process.returncode is None:
            process.kill()
        await asyncio.shield(process.communicate())
        raise
    addresses = [line.split()[0] for line in output.decode(errors="replace").splitlines() if line]
    if not addresses:
        # Without an IPv4 address, the C library does not even ask for those of a name.
        reason = "no such host, or no name server responds" + explain_ipv6_only()
        raise socket.gaierror(socket.EAI_NONAME, reason)
    return list(dict.fromkeys(addresses))
