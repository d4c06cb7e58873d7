"""The client of LDAP servers. It always uses TLS, and follows no referrals.

A user is found by a search with the provider's own account, and proves the password by a bind.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from urllib.parse import urlsplit

import sansldap
from sansldap import LDAPResultCode

from engine.signin import ldapstatus
from engine.signin.outbound import RESPONSE_BYTES_MAX, talking_to, tls_context
from manager.control.signin.external import ExternalUser
from proto.errors import InvalidError, ProviderError
from proto.objects import IdentityProvider
from proto.system.machine import create_socket
from proto.text import quoted
from proto.world import get_world

_PORTS = {"ldap": 389, "ldaps": 636}
_READ_BYTES = 1 << 14
_PLACEHOLDER = re.compile(r"\{(username|dn)\}")
# They survive a rename, and are not given to another person: OpenLDAP's and Active Directory's.
_ID_ATTRIBUTES = ("entryUUID", "objectGUID")
# What servers answer for a wrong password, or for an account that is locked or has none.
_REJECTIONS = frozenset(
    {
        LDAPResultCode.INVALID_CREDENTIALS,
        LDAPResultCode.INAPPROPRIATE_AUTHENTICATION,
        LDAPResultCode.CONSTRAINT_VIOLATION,
        LDAPResultCode.UNWILLING_TO_PERFORM,
    }
)


def search_filter(template: str, values: Mapping[str, str]) -> sansldap.LDAPFilter:
    """Fill in a filter, with each byte of the values escaped (RFC 4515, section 3).

    Raises:
        InvalidError: the template is malformed.
    """
    text = _PLACEHOLDER.sub(
        lambda found: "".join(f"\\{byte:02x}" for byte in values.get(found[1], "").encode()),
        template,
    )
    try:
        return sansldap.LDAPFilter.from_string(text)
    except ValueError, RecursionError:
        raise InvalidError(f"invalid LDAP filter {quoted(template)}") from None


def check_filters(provider: IdentityProvider) -> None:
    """Reject malformed filters; raises `InvalidError`."""
    for template in (provider.user_filter, provider.group_filter):
        search_filter(template, {"username": "x", "dn": "x"})


def _values(entry: sansldap.SearchResultEntry, name: str) -> list[bytes]:
    named = (each for each in entry.attributes if each.name.lower() == name.lower())
    return [value for attribute in named for value in attribute.values]


def _texts(entry: sansldap.SearchResultEntry, name: str) -> list[str]:
    return [value.decode(errors="replace") for value in _values(entry, name)]


def _failure(what: str, result: sansldap.LDAPResult) -> ProviderError:
    reason = result.result_code.name.lower().replace("_", " ")
    return ProviderError(f"the LDAP server has rejected {what}: {reason}")


def _parsed(client: sansldap.LDAPClient, data: bytes) -> list[sansldap.LDAPMessage]:
    if not data:
        raise ProviderError("the LDAP server has closed the connection")
    try:
        return client.receive(data)
    except sansldap.LDAPError:
        raise ProviderError("the server has ended the session, or does not speak LDAP") from None


class Directory:
    """A connection with an LDAP server. Its methods raise `ProviderError` if the server fails."""

    def __init__(
        self, provider: IdentityProvider, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Use a connection that has TLS."""
        self._provider = provider
        self._reader = reader
        self._writer = writer
        self._client = sansldap.LDAPClient()

    async def sign_in(self, username: str, password: str) -> ExternalUser | None:
        """Return the user who has this name and password; None if nobody has."""
        entry = await self._find(username)
        # A bind with an empty password succeeds as an anonymous one (RFC 4513, section 5.1.2).
        if entry is None or not entry.object_name or not password:
            return None
        result = await self._bind(entry.object_name, password)
        if result.result_code in _REJECTIONS:
            return None
        if result.result_code != LDAPResultCode.SUCCESS:
            raise _failure("the user's bind", result)
        await self.bind_as_provider()
        return (await self._described(entry))._replace(login=username)

    async def look_up(self, username: str) -> ExternalUser | None:
        """Return a user as the server knows them now; None if they are gone or disabled."""
        entry = await self._find(username)
        return None if entry is None else await self._described(entry)

    async def check_bases(self) -> None:
        """Verify that the base DNs can be searched."""
        await self._find("x")
        await self._groups("cn=x", "x")

    async def bind_as_provider(self) -> None:
        """Use the configured account from now on, or none."""
        result = await self._bind(self._provider.bind_dn, self._provider.secret)
        if result.result_code != LDAPResultCode.SUCCESS:
            raise _failure("the bind DN and its password", result)

    async def _find(self, username: str) -> sansldap.SearchResultEntry | None:
        """Return the only entry that the user filter finds, unless its account is disabled."""
        provider = self._provider
        wanted = search_filter(provider.user_filter, {"username": username})
        attributes = (provider.username_field, *_ID_ATTRIBUTES, *ldapstatus.ATTRIBUTES)
        entries = await self._search(provider.user_base, wanted, attributes, size_limit=2)
        if len(entries) != 1:
            return None
        status = {name: text for name in ldapstatus.ATTRIBUTES for text in _texts(entries[0], name)}
        return None if ldapstatus.is_disabled(status, get_world().clock.wall()) else entries[0]

    async def _described(self, entry: sansldap.SearchResultEntry) -> ExternalUser:
        names = sorted(_texts(entry, self._provider.username_field))
        if not names:
            raise ProviderError(f"the user's entry has no {self._provider.username_field}")
        ids = [value.hex() for name in _ID_ATTRIBUTES for value in _values(entry, name)]
        groups = await self._groups(entry.object_name, names[0])
        return ExternalUser(ids[0] if ids else entry.object_name.lower(), names[0], groups)

    async def _groups(self, dn: str, username: str) -> frozenset[str]:
        """Return the names and the DNs of a user's groups."""
        provider = self._provider
        if not provider.group_base:
            return frozenset()
        wanted = search_filter(provider.group_filter, {"dn": dn, "username": username})
        entries = await self._search(provider.group_base, wanted, (provider.groups_field,))
        return frozenset(
            name
            for entry in entries
            # A name that looks like a DN could pass for another group.
            for name in (*_texts(entry, provider.groups_field), entry.object_name)
            if "=" not in name or name == entry.object_name
        )

    async def _bind(self, dn: str, password: str) -> sansldap.LDAPResult:
        self._client.bind_simple(dn, password)
        return (await self._exchange())[1]

    async def _search(
        self, base: str, wanted: sansldap.LDAPFilter, attributes: Sequence[str], size_limit: int = 0
    ) -> list[sansldap.SearchResultEntry]:
        self._client.search_request(
            base, size_limit=size_limit, filter=wanted, attributes=list(attributes)
        )
        entries, result = await self._exchange()
        if result.result_code != LDAPResultCode.SUCCESS and not 0 < size_limit <= len(entries):
            raise _failure(f"the search in {quoted(base)}", result)
        return entries

    async def _exchange(self) -> tuple[list[sansldap.SearchResultEntry], sansldap.LDAPResult]:
        """Send the pending request, and read up to its result."""
        self._writer.write(self._client.data_to_send())
        entries, size = [], 0
        while size <= RESPONSE_BYTES_MAX:
            data = await self._reader.read(_READ_BYTES)
            size += len(data)
            for message in _parsed(self._client, data):
                if isinstance(message, sansldap.SearchResultEntry):
                    entries.append(message)
                elif isinstance(message, sansldap.SearchResultDone | sansldap.BindResponse):
                    return entries, message.result
        raise ProviderError("the response of the LDAP server is too large")


async def _plain_socket(host: str, port: int) -> socket.socket:
    loop = asyncio.get_running_loop()
    failure = OSError(f"{host} has no address")
    for family, kind, _, _, address in await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM):
        with contextlib.ExitStack() as stack:
            try:
                plain = stack.enter_context(create_socket(family, kind | socket.SOCK_NONBLOCK))
                await loop.sock_connect(plain, address)
            except OSError as error:
                failure = error
            else:
                stack.pop_all()
                return plain
    raise failure


async def _request_tls(plain: socket.socket) -> None:
    """Ask for StartTLS. This has its own parser, so nothing unencrypted is read later."""
    loop, client = asyncio.get_running_loop(), sansldap.LDAPClient()
    client.extended_request(sansldap.ExtendedOperations.LDAP_START_TLS.value)
    await loop.sock_sendall(plain, client.data_to_send())
    for _ in range(RESPONSE_BYTES_MAX // _READ_BYTES):
        for message in _parsed(client, await loop.sock_recv(plain, _READ_BYTES)):
            if not isinstance(message, sansldap.ExtendedResponse):
                continue
            if message.result.result_code != LDAPResultCode.SUCCESS:
                raise _failure("StartTLS", message.result)
            return
    raise ProviderError("the LDAP server has not responded to StartTLS")


@contextlib.asynccontextmanager
async def connected(provider: IdentityProvider) -> AsyncIterator[Directory]:
    """Connect and bind with the provider's account. Make each call within `talking_to`.

    Raises:
        ProviderError: that has failed.
    """
    url = urlsplit(provider.url)
    host = url.hostname or ""
    with contextlib.ExitStack() as stack:
        async with talking_to(provider):
            context = await tls_context(provider)
            plain = stack.enter_context(await _plain_socket(host, url.port or _PORTS[url.scheme]))
            if url.scheme == "ldap":
                await _request_tls(plain)
            stack.pop_all()  # The transport closes the socket, also after a failed handshake.
            reader, writer = await asyncio.open_connection(
                sock=plain, ssl=context, server_hostname=host
            )
            stack.callback(writer.transport.abort)
            directory = Directory(provider, reader, writer)
            await directory.bind_as_provider()
        yield directory
