"""Policies for images. Fields are only added at the end."""

from __future__ import annotations

from proto.objects.spec import Stored


class TrustPolicy(Stored, frozen=True):
    """What the images of a collection must satisfy."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
