"""Converts the password files and certificates of routes from UTF-16 or UTF-32 to UTF-8. Pure."""

from __future__ import annotations

import codecs

from msgspec.structs import replace

from manager.store.services.route_files import find_route_file
from manager.store.transaction import Transaction
from proto.objects import Secret
from proto.routing.routes import read_routes


def _find_encoding(data: bytes) -> str:
    """Return the encoding in which earlier releases read a text; "" for UTF-8."""
    if data.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    if data[:2].count(0) == 1 and len(data) % 2 == 0:
        return "utf-16-le" if data[0] else "utf-16-be"
    return ""


def convert_route_secrets(tx: Transaction) -> None:
    """Convert each content of the secrets that routes name, so that rollbacks work too.

    The contents keep their numbers, so no task is replaced. Other secrets keep their bytes.
    """
    secrets = (
        find_route_file(tx, Secret, service.spec, name)
        for service in tx.services
        for route in read_routes(service.spec.labels)[0]
        for name in route.options.secrets
    )
    named = {secret.id for secret in secrets if secret}
    for row in [row for row in tx.file_versions if row.file_id in named]:
        if encoding := _find_encoding(row.data):
            tx.update(replace(row, data=row.data.decode(encoding, "replace").encode()))
