"""Pushes signatures to the cluster's registry, by its routes `/v2` on the usual connection."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import closing
from http import HTTPStatus

from cli.connection.http import HttpError, Request
from cli.connection.transport import Engine, decoded
from cli.errors import CommandError, DaemonError
from cli.program import Console
from proto.images.oci import Descriptor
from proto.images.signatures import layout
from proto.images.signatures.keys import PublicKey
from proto.images.trust import Format, Signature, SignedImage


def push_signatures(
    console: Console, image: SignedImage, signatures: Iterable[Signature], key: PublicKey
) -> None:
    """Add signatures to an image's repository.

    Raises:
        SwarmError: the registry refuses one, or cannot be reached.
    """
    engine, base = console.engine, f"/v2/{image.repository}"
    for signature in signatures:
        if signature.format is Format.TAG:
            present = _request(
                engine, "GET", f"{base}/manifests/{layout.signature_tag(image.digest)}"
            )
            upload = layout.tag_upload(signature, image.digest, present)
        else:
            subject = Descriptor(image.media_type, image.digest, image.size)
            upload = layout.bundle_upload(signature, subject, key, console.now)
        for blob in upload.blobs:
            path = f"{base}/blobs/uploads/?digest={layout.digest_of(blob)}"
            _request(engine, "POST", path, blob, "application/octet-stream")
        path = f"{base}/manifests/{upload.reference}"
        _request(engine, "PUT", path, upload.manifest, layout.OCI_MANIFEST)


def _request(
    engine: Engine, method: str, path: str, body: bytes | None = None, media_type: str = ""
) -> bytes | None:
    """Return the body of the response; None if what a GET asks for does not exist."""
    headers = {"Accept": layout.OCI_MANIFEST} if body is None else {"Content-Type": media_type}
    with closing(engine.dial()) as connection:
        try:
            connection.send(Request(method, path, body, headers))
            response = connection.receive()
            data = response.read(layout.MANIFEST_BYTES_MAX)
        except (OSError, HttpError) as error:
            raise CommandError(f"lost the connection to the swarm daemon: {error}") from error
    if method == "GET" and response.status == HTTPStatus.NOT_FOUND:
        return None
    if response.status < HTTPStatus.BAD_REQUEST:
        return data
    try:
        reason = str(json.loads(data)["errors"][0]["message"])
    except ValueError, LookupError, TypeError:
        decoded(response.status, data)  # It is not the registry's own error; this raises it.
        raise
    raise DaemonError(response.status, f"cannot store the signature: {reason}")
