"""Administrators enable, disable and inspect the HTTPS port."""

from __future__ import annotations

import asyncio
import ssl
from http import HTTPStatus

import aiohttp
from aiohttp import web

from engine.consistency.leader import LeaderSession
from engine.convert import signin as wire
from engine.convert.signin import WEB_NODE_PATH
from engine.gate.call import CALL
from engine.http.requests import CLOCK, PEERS, backend_of, body_decoder, flag, json_response
from engine.http.web_state import WEB
from engine.proxy.certificates import certificate_to_json
from engine.signin.port import check_port_free
from engine.ui.files import is_installed
from gotext.timestamps import rfc3339
from manager.allocator.ports import check_port_unused
from manager.certificates.webport import web_anchor_pem, web_status
from manager.control.signin import web as stored
from manager.control.signin.setup import has_administrator, offer_setup
from pki.contexts import server_context
from pki.identity import Credentials
from proto.access.signin import fingerprint_of
from proto.errors import InvalidError
from proto.objects import Node, WebSettings
from proto.parsing.address import join_port, split_port
from proto.parsing.json_text import JsonError, decode_json
from proto.sessions.managers import ManagerPeer
from proto.world import draw_secret

MANAGER_SECONDS_MAX = 3.0
"""How long `inspect` waits for another manager."""
FIREWALL_SECONDS_MAX = 2.0
"""How much of that time a manager may take to read its firewalls."""


async def enable(request: web.Request) -> web.StreamResponse:
    """Store the settings, which each manager then applies."""
    asked = await body_decoder(wire.WireWebSpec)(request)
    control = backend_of(request).control().signin
    view = control.view()
    if flag(request, "keep") and view.web_settings is not None:
        asked = wire.complete_web_spec(asked, view.web_settings)
    settings = stored.web_settings(
        view.require_cluster(),
        request.app[CLOCK].wall(),
        port=asked.port,
        hosts=asked.hosts,
        chain_pem=asked.certificate,
        key_pem=asked.key,
    )
    if asked.certificate_for:
        settings = stored.with_certificate_host(view, settings, asked.certificate_for)
    if view.web_settings is None or view.web_settings.port != settings.port:
        check_port_unused(view, settings.port)  # Its errors say more than that of a bind.
        check_port_free(request.app[WEB], settings.port)
    if settings.certificate_pem:
        _check_usable(settings, view.require_cluster().root_ca_certificate_pem)
    await control.commit(stored.enable_web, settings)
    return web.Response(status=204)


def _check_usable(settings: WebSettings, roots_pem: str) -> None:
    """Reject a certificate that OpenSSL would not load, such as one with a weak signature."""
    credentials = Credentials(
        certificate_pem=settings.certificate_pem.encode(),
        key_pem=settings.key_pem.encode(),
        roots_pem=roots_pem.encode(),
    )
    try:
        server_context(credentials)
    except ssl.SSLError as error:
        raise InvalidError(f"the certificate cannot be used for TLS: {error.reason}") from None


async def disable(request: web.Request) -> web.StreamResponse:
    """Remove the settings."""
    await backend_of(request).control().signin.commit(stored.disable_web)
    return web.Response(status=204)


async def create_setup_link(request: web.Request) -> web.StreamResponse:
    """Return the secret of a link that creates the first administrator."""
    secret = draw_secret(32).hex()
    expiry = await backend_of(request).control().signin.commit(offer_setup, secret)
    return json_response(wire.WireSetupLink(secret, rfc3339(expiry)), 201)


async def _own_state(request: web.Request) -> wire.WireWebNode:
    state = request.app[WEB]
    version, port, error, warning = state.version, state.port, state.error, ""
    if port:
        try:
            async with asyncio.timeout(FIREWALL_SECONDS_MAX):
                warning = await asyncio.to_thread(state.firewall_warning, port)
        except TimeoutError:
            warning = "The firewall could not be read in time. Run swarm doctor to check it."
    return wire.WireWebNode(version, port, error, is_installed(), warning)


async def inspect_node(request: web.Request) -> web.StreamResponse:
    """Return the state of this manager's port."""
    return json_response(await _own_state(request))


async def inspect(request: web.Request) -> web.StreamResponse:
    """Return the settings, and what each manager says about its port."""
    view, peers = backend_of(request).control().view(), request.app[PEERS]
    settings = view.web_settings or WebSettings()
    nodes = sorted((n for n in view.nodes if n.manager_status), key=lambda n: (n.name, n.id))
    session = None if peers is None else LeaderSession(peers.credentials)
    try:
        states = await asyncio.gather(*(_state_of(request, session, node) for node in nodes))
    finally:
        if session is not None:
            await session.close()
    certificate = None
    for leaf in stored.operator_chain(settings)[:1]:
        certificate = wire.WireWebCertificate(
            leaf.subject.rfc4514_string(),
            tuple(stored.certified_hosts(leaf)),
            rfc3339(leaf.not_valid_after_utc.timestamp()),
        )
    anchor = stored.operator_anchor_pem(settings) or view.require_cluster().root_ca_certificate_pem
    now = request.app[CLOCK].wall()
    status, host_anchor = web_status(view, now), web_anchor_pem(view, now)
    managers = tuple(_described(*pair, settings) for pair in zip(nodes, states, strict=True))
    return json_response(
        wire.WireWeb(
            enabled=view.web_settings is not None,
            port=settings.port,
            hosts=settings.hosts,
            fingerprint=fingerprint_of(anchor),
            certificate=certificate,
            managers=managers,
            has_administrator=has_administrator(view),
            host_certificate=None if status is None else certificate_to_json(status, is_admin=True),
            host_fingerprint=host_anchor and fingerprint_of(host_anchor),
        )
    )


async def _state_of(
    request: web.Request, session: LeaderSession | None, node: Node
) -> wire.WireWebNode | None:
    """Return the state of a manager's port; None if it does not tell."""
    own_id = backend_of(request).node_id
    if node.id == own_id:
        return await _own_state(request)
    if session is None or node.manager_status is None:
        return None
    peer, headers = ManagerPeer(node.id, node.manager_status.addr), request[CALL].voucher(own_id)
    asking = session.ask(peer, "GET", WEB_NODE_PATH, body=b"", headers=headers, is_pooled=False)
    try:
        async with asyncio.timeout(MANAGER_SECONDS_MAX), asking as response:
            is_good = response.status == HTTPStatus.OK
            return decode_json(await response.read(), wire.WireWebNode) if is_good else None
    except aiohttp.ClientError, OSError, JsonError:
        return None  # It is shown as unreachable.


def _described(
    node: Node, state: wire.WireWebNode | None, settings: WebSettings
) -> wire.WireWebManager:
    assert node.manager_status is not None
    address = node.manager_status.addr and split_port(node.manager_status.addr, "address")[0]
    url = f"https://{join_port(address, settings.port)}" if settings.port and address else ""
    who = node.id, node.name or node.id, url
    if state is None:
        return wire.WireWebManager(*who, "unreachable", "")
    if state.version != settings.version:
        return wire.WireWebManager(*who, "pending", "", state.has_u_i)
    if state.error:
        return wire.WireWebManager(*who, "failed", state.error, state.has_u_i)
    return wire.WireWebManager(
        *who, "open" if state.port else "closed", "", state.has_u_i, state.warning
    )
