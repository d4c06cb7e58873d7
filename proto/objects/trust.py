"""Policies for images. Fields are only added at the end."""

from __future__ import annotations

from proto.objects.spec import Stored


class TrustPolicy(Stored, frozen=True):
    """One requirement on the images of a collection and of all below it, by `policy_id()`.

    It has either keys or a severity.

    Attributes:
        keys: public keys in PEM, of which one must have signed an image.
        max_severity: the worst finding that an image may have.
        is_warn_only: whether a violation causes only a warning.
        authority: the highest collection on which its author could set policies. Changing it takes
            that right there.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    collection: str = "/"
    keys: tuple[str, ...] = ()
    max_severity: str = ""
    is_warn_only: bool = False
    authority: str = "/"


def policy_id(collection: str, kind: str) -> str:
    """Return the ID of a collection's policy of one of `proto.images.trust.POLICY_KINDS`."""
    return f"{kind}:{collection}"
