"""The JSON of the routes for signatures and image policies. Pure."""

from __future__ import annotations

from enum import StrEnum

import msgspec

POLICIES_PATH = "/trust/v1/policies"
SIGNATURES_PATH = "/trust/v1/signatures"

SIGNATURE, SEVERITY = POLICY_KINDS = ("signature", "severity")

REVIEW_SECONDS_MAX = 120.0
"""How long a request waits for the signatures and scans of its images."""


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class Format(StrEnum):
    """How a registry stores a signature."""

    BUNDLE = "bundle"
    """A DSSE envelope in a Sigstore bundle, as a referrer of the image: cosign 3."""
    TAG = "tag"
    """A layer of the manifest with the tag `sha256-….sig`: cosign 2, skopeo and Podman."""


class Signature(_Wire, frozen=True):
    """A payload and the signature of it, which may be invalid."""

    format: Format
    payload: bytes
    value: bytes


class SignedImage(_Wire, frozen=True, kw_only=True):
    """An image with its signatures, which nobody has verified.

    Attributes:
        name: its repository, with the registry if that was named.
        repository: its repository in the cluster's registry; "" if it is in another one.
        size: that of its manifest, in bytes.
        error: why some of its signatures could not be read; "" if all could.
    """

    name: str
    repository: str
    digest: str
    media_type: str
    size: int
    signatures: tuple[Signature, ...]
    error: str


class NewSignatures(_Wire, frozen=True, kw_only=True):
    """Signatures for an image in another registry, and the key that verifies them, in PEM."""

    public_key: str = ""
    signatures: tuple[Signature, ...] = ()


class PolicySpec(_Wire, frozen=True, kw_only=True):
    """New requirements for a collection; one that is left out stays as it is. Keys are in PEM."""

    keys: tuple[str, ...] = ()
    max_severity: str = ""
    warn_only: bool = False


class WireKey(_Wire, frozen=True, kw_only=True):
    """A public key, and the SHA-256 hash of its DER encoding."""

    fingerprint: str
    pem: str = msgspec.field(name="PEM")


class WirePolicy(_Wire, frozen=True, kw_only=True):
    """A policy; changing it takes the permission `trust.update` on the collection `Authority`."""

    collection: str
    kind: str
    keys: tuple[WireKey, ...]
    max_severity: str
    warn_only: bool
    authority: str
    updated_at: str


class PolicyChange(_Wire, frozen=True, kw_only=True):
    """What a new policy has replaced, and which services it does not cover."""

    warnings: tuple[str, ...] = ()
