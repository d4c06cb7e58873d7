"""What is signed in each of cosign's two formats, and whether a signature counts. Pure.

A signature counts for a digest if the key has signed its payload, and that payload says that it is
an image signature for this digest. As in cosign, the repository's name in it does not matter, so
signatures stay valid when they are copied with their image. An attestation is not a signature.

Source: cosign's SIGNATURE_SPEC.md and BUNDLE_SPEC.md; the DSSE protocol.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from proto.images.references import hex_of
from proto.images.signatures.keys import PrivateKey, PublicKey, sign, verifies
from proto.images.trust import Format, Signature
from proto.parsing.json_text import JsonError, decode_json

IN_TOTO = "application/vnd.in-toto+json"
SIGNATURE_PREDICATE = "https://sigstore.dev/cosign/sign/v1"
_STATEMENT = "https://in-toto.io/Statement/v1"
_SIMPLE_SIGNING = "cosign container image signature"


class _Image(msgspec.Struct, rename="kebab"):
    docker_manifest_digest: str


class _Critical(msgspec.Struct):
    image: _Image
    type: str


class _SimpleSigning(msgspec.Struct):
    critical: _Critical


class _Subject(msgspec.Struct):
    digest: dict[str, str]


class _Statement(msgspec.Struct, rename="camel"):
    subject: list[_Subject]
    predicate_type: str


def _message(form: Format, payload: bytes) -> bytes:
    if form is Format.TAG:
        return payload
    return b"DSSEv1 %d %b %d %b" % (len(IN_TOTO), IN_TOTO.encode(), len(payload), payload)


def new_signature(key: PrivateKey, form: Format, name: str, digest: str) -> Signature:
    """Sign the image with a digest in the repository `name`."""
    document: dict[str, object]
    if form is Format.TAG:
        critical = {
            "identity": {"docker-reference": name},
            "image": _Image(digest),
            "type": _SIMPLE_SIGNING,
        }
        document = {"critical": critical, "optional": None}
    else:
        document = {
            "_type": _STATEMENT,
            "subject": [{"digest": {"sha256": hex_of(digest)}, "annotations": {}}],
            "predicateType": SIGNATURE_PREDICATE,
            "predicate": {},
        }
    payload = msgspec.json.encode(document)
    return Signature(form, payload, sign(key, _message(form, payload)))


def is_about(signature: Signature, digest: str) -> bool:
    """Tell whether a payload is that of an image signature for a digest."""
    try:
        if signature.format is Format.TAG:
            critical = decode_json(signature.payload, _SimpleSigning).critical
            return critical == _Critical(_Image(digest), _SIMPLE_SIGNING)
        statement = decode_json(signature.payload, _Statement)
    except JsonError:
        return False
    return statement.predicate_type == SIGNATURE_PREDICATE and any(
        subject.digest.get("sha256") == hex_of(digest) for subject in statement.subject
    )


def signed_formats(key: PublicKey, signatures: Iterable[Signature], digest: str) -> list[Format]:
    """Return the formats in which a key has signed a digest, sorted."""
    found: set[Format] = set()
    for signature in signatures:
        if (
            signature.format not in found
            and is_about(signature, digest)
            and verifies(key, _message(signature.format, signature.payload), signature.value)
        ):
            found.add(signature.format)
    return sorted(found)


def describe_others(count: int) -> str:
    """Say what an image has instead of a signature that counts, given how many it has."""
    if not count:
        return "it has no signature"
    subject = "its signature is" if count == 1 else f"its {count} signatures are"
    return f"{subject} by another key or for another image"
