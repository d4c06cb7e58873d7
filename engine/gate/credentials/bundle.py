"""Packs a client bundle as a zip file. Pure."""

from __future__ import annotations

import io
import stat
import zipfile

from manager.control.clients import IssuedClient
from manager.control.signin.web import public_host
from manager.store import View
from proto.access.signin import env_script
from proto.errors import PreconditionError
from proto.parsing.address import join_port, split_port

_MODE = (stat.S_IFREG | 0o600) << 16


def bundle_address(view: View, manager_id: str) -> str:
    """Return the `DOCKER_HOST` of a bundle: the HTTPS port if it is open, else the API port.

    Raises:
        PreconditionError: the manager that was asked has no address.
    """
    settings, node = view.web_settings, view.nodes.get(manager_id)
    if settings is not None and (host := public_host(settings)):
        return f"tcp://{join_port(host, settings.port)}"
    if node is None or node.manager_status is None or not node.manager_status.addr:
        raise PreconditionError("this manager's address is not known yet: try again")
    host, port = split_port(node.manager_status.addr, "address")
    # An operator's certificate with only wildcards is not valid for an address.
    is_web = settings is not None and not settings.certificate_pem
    return f"tcp://{join_port(host, settings.port if settings and is_web else port)}"


def zipped(issued: IssuedClient, key_pem: bytes, host: str, web_ca_pem: str) -> bytes:
    """Return the zip file, whose members only their owner may read."""
    files = {
        "ca.pem": issued.roots_pem + web_ca_pem.encode(),
        "cert.pem": issued.certificate_pem,
        "key.pem": key_pem,
        "env.sh": env_script(issued.id, host),
    }
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, content in files.items():
            member = zipfile.ZipInfo(name)
            member.external_attr = _MODE
            archive.writestr(member, content)
    return packed.getvalue()
