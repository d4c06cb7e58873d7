"""The manifests and blobs in which a registry stores signatures. Pure.

Anybody who may push can store anything there. So readers skip what is malformed, and it never hides
a valid signature beside it.

Source: cosign's SIGNATURE_SPEC.md and BUNDLE_SPEC.md; the OCI distribution specification,
"Referrers Tag Schema".
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any, NamedTuple

import msgspec

from proto.errors import InvalidError
from proto.images import oci
from proto.images.references import hex_of, is_digest
from proto.images.signatures.keys import PublicKey, fingerprint
from proto.images.signatures.payloads import IN_TOTO, SIGNATURE_PREDICATE
from proto.images.trust import Format, Signature
from proto.parsing.json_text import JsonError, decode_json

SIGNATURES_MAX = 100
"""How many signatures of an image are read, in each format."""
SIGNATURE_BYTES_MAX = 64 * 1024
"""The size of a bundle or payload; larger ones are not read."""
MANIFEST_BYTES_MAX = 4 * 1024 * 1024

OCI_MANIFEST = oci.OCI_MANIFEST
OCI_INDEX = oci.OCI_INDEX
_EMPTY = "application/vnd.oci.empty.v1+json"
_BUNDLE_FAMILY = "application/vnd.dev.sigstore.bundle"
_BUNDLE = f"{_BUNDLE_FAMILY}.v0.3+json"
_SIMPLE_SIGNING = "application/vnd.dev.cosign.simplesigning.v1+json"
_SIGNATURE_ANNOTATION = "dev.cosignproject.cosign/signature"
_PREDICATE_ANNOTATION = "dev.sigstore.bundle.predicateType"
_NEVER = "0001-01-01T00:00:00Z"

Descriptor = oci.define_descriptor_schema(
    "media_type", "size", "digest", "artifact_type", "annotations"
)
"""The schema of the descriptors in these manifests."""
_SCHEMA = oci.define_manifest_schema(Descriptor, "layers", "manifests")


class _EnvelopeSignature(msgspec.Struct):
    sig: bytes


class _Envelope(msgspec.Struct, rename="camel"):
    payload: bytes
    payload_type: str
    signatures: list[_EnvelopeSignature]


class _Bundle(msgspec.Struct, rename="camel"):
    dsse_envelope: _Envelope


class Upload(NamedTuple):
    """A manifest to push under a tag or its digest, after its blobs.

    Attributes:
        entry: how a list of referrers describes it; None if it has no subject.
    """

    reference: str
    manifest: bytes
    blobs: tuple[bytes, ...]
    entry: oci.Descriptor | None = None


def digest_of(data: bytes) -> str:
    """Return the digest of a manifest or blob."""
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def referrers_tag(digest: str) -> str:
    """Return the tag that lists the referrers of a digest in a registry without that API."""
    return f"sha256-{hex_of(digest)}"


def signature_tag(digest: str) -> str:
    """Return the tag of a digest's signatures in the format `TAG`."""
    return f"{referrers_tag(digest)}.sig"


def _manifest(data: bytes) -> oci.Manifest:
    try:
        return oci.convert_manifest(decode_json(data, _SCHEMA))
    except JsonError:
        return oci.Manifest()


def entries_of(index: bytes) -> list[oci.Descriptor]:
    """Return the entries of a list of referrers."""
    return [entry for entry in _manifest(index).manifests or () if is_digest(entry.digest)]


def may_be_bundle(entry: oci.Descriptor) -> bool:
    """Tell whether a referrer may hold a signature. cosign's own lists give the type as empty."""
    predicate = (entry.annotations or {}).get(_PREDICATE_ANNOTATION, SIGNATURE_PREDICATE)
    is_typed = entry.artifact_type.startswith(_BUNDLE_FAMILY) or entry.artifact_type in {"", _EMPTY}
    return is_typed and predicate == SIGNATURE_PREDICATE


def signature_layers(manifest: bytes, form: Format) -> list[oci.Descriptor]:
    """Return the layers of a manifest that hold signatures in a format."""
    prefix = _SIMPLE_SIGNING if form is Format.TAG else _BUNDLE_FAMILY
    layers = [
        layer
        for layer in _manifest(manifest).layers or ()
        if layer.media_type.startswith(prefix)
        and is_digest(layer.digest)
        and layer.size <= SIGNATURE_BYTES_MAX
    ]
    return layers[-SIGNATURES_MAX:] if form is Format.TAG else layers[:1]


def signature_in(layer: oci.Descriptor, blob: bytes) -> Signature | None:
    """Read one of the `signature_layers`; None if it is malformed."""
    try:
        if layer.media_type.startswith(_SIMPLE_SIGNING):
            text = (layer.annotations or {}).get(_SIGNATURE_ANNOTATION, "")
            value = base64.b64decode(text, validate=True)
            return Signature(Format.TAG, blob, value) if value else None
        envelope = decode_json(blob, _Bundle).dsse_envelope
    except binascii.Error, ValueError:
        return None
    # A bundle has exactly one signature.
    if envelope.payload_type != IN_TOTO or len(envelope.signatures) != 1:
        return None
    return Signature(Format.BUNDLE, envelope.payload, envelope.signatures[0].sig)


def _described(media_type: str, data: bytes, **more: Any) -> oci.Descriptor:
    return oci.Descriptor(media_type, digest_of(data), len(data), **more)


def _order_members(value: object) -> object:
    """Apply the schema to a descriptor, or to those in a list."""
    if isinstance(value, list):
        return [_order_members(item) for item in value]
    return oci.apply_schema(value, Descriptor) if isinstance(value, oci.Descriptor) else value


def _document(media_type: str, **members: object) -> bytes:
    members = {name: _order_members(value) for name, value in members.items()}
    return msgspec.json.encode({"schemaVersion": 2, "mediaType": media_type, **members})


def _kept(data: bytes | None, member: str, tag: str) -> list[dict[str, Any]]:
    """Return the entries of a manifest that is about to be replaced, with all their members."""
    try:
        document = {member: []} if data is None else decode_json(data, dict[str, Any])
        return msgspec.convert(document[member] or [], list[dict[str, Any]])
    except JsonError, KeyError, msgspec.ValidationError:
        raise InvalidError(
            f"cannot add a signature to the tag {tag}, whose manifest has no valid list of "
            f"{member}: remove that tag"
        ) from None


def tag_upload(signature: Signature, digest: str, present: bytes | None) -> Upload:
    """Add a signature to the `present` manifest of `signature_tag`, if there is one.

    Raises:
        InvalidError: that manifest is something else.
    """
    tag = signature_tag(digest)
    annotations = {_SIGNATURE_ANNOTATION: base64.b64encode(signature.value).decode()}
    layer = _described(_SIMPLE_SIGNING, signature.payload, annotations=annotations)
    layers = [*_kept(present, "layers", tag), msgspec.to_builtins(_order_members(layer))]
    config = msgspec.json.encode(
        {
            "architecture": "",
            "created": _NEVER,
            "history": [{"created": _NEVER}] * len(layers),
            "os": "",
            "rootfs": {"type": "layers", "diff_ids": [entry.get("digest") for entry in layers]},
            "config": {},
        }
    )
    manifest = _document(OCI_MANIFEST, config=_described(oci.OCI_CONFIG, config), layers=layers)
    return Upload(tag, manifest, (signature.payload, config))


def bundle_upload(
    signature: Signature, subject: oci.Descriptor, key: PublicKey, now: float
) -> Upload:
    """Return the referrer that holds a key's signature; `now` is in seconds since the epoch."""
    envelope = _Envelope(signature.payload, IN_TOTO, [_EnvelopeSignature(signature.value)])
    bundle = msgspec.json.encode(
        {
            "mediaType": _BUNDLE,
            "verificationMaterial": {"publicKey": {"hint": bytes.fromhex(fingerprint(key))}},
            "dsseEnvelope": envelope,
        }
    )
    annotations = {
        "dev.sigstore.bundle.content": "dsse-envelope",
        _PREDICATE_ANNOTATION: SIGNATURE_PREDICATE,
        "org.opencontainers.image.created": f"{datetime.fromtimestamp(now, UTC):%FT%TZ}",
    }
    config = b"{}"
    manifest = _document(
        OCI_MANIFEST,
        artifactType=_BUNDLE,
        config=_described(_EMPTY, config),
        layers=[_described(_BUNDLE, bundle)],
        subject=subject,
        annotations=annotations,
    )
    entry = _described(OCI_MANIFEST, manifest, artifact_type=_BUNDLE, annotations=annotations)
    return Upload(entry.digest, manifest, (config, bundle), entry)


def index_of(entries: Iterable[object]) -> bytes:
    """Return a list of referrers."""
    return _document(OCI_INDEX, manifests=list(entries))


def index_with(present: bytes | None, entry: oci.Descriptor, digest: str) -> bytes:
    """Add a referrer to the `present` index of `referrers_tag`, if there is one.

    Raises:
        InvalidError: that index is something else.
    """
    kept = _kept(present, "manifests", referrers_tag(digest))
    others = [other for other in kept if other.get("digest") != entry.digest]
    return index_of([*others, entry])
