"""The requests and responses of /registry/v1. Pure."""

from __future__ import annotations

from typing import override

import msgspec


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class WireRule(_Wire, frozen=True):
    """A retention rule: of the tags that match, the last ones and the recent ones stay."""

    pattern: str = "*"
    keep_last: int = 0
    keep_seconds: float = 0.0


class WireRepositoryChange(_Wire, frozen=True):
    """New settings; `Name` counts only for a new repository. -1 lifts `UntaggedSeconds`."""

    name: str = ""
    collection: str = ""
    description: str | None = None
    public: bool | None = None
    scan_on_push: bool | None = None
    immutable_tags: tuple[str, ...] | None = None
    retention: tuple[WireRule, ...] | None = None
    untagged_seconds: float | None = None
    quota_bytes: int | None = None


class WireRepository(_Wire, frozen=True):
    """A repository. `Size` counts each blob once; `Owner` is "" if it has none."""

    name: str
    owner: str
    collection: str
    description: str
    public: bool
    scan_on_push: bool
    immutable_tags: tuple[str, ...]
    retention: tuple[WireRule, ...]
    untagged_seconds: float | None
    quota_bytes: int
    size: int
    tags: int
    created_at: str


class WireTag(_Wire, frozen=True):
    """A tag, or with `Tag` "" a manifest that nothing in its repository needs.

    Attributes:
        kind: `image`, `index` or `artifact`.
    """

    tag: str
    digest: str
    kind: str
    platforms: list[str]
    size: int
    pushed_at: str
    is_immutable: bool
    is_deployed: bool


class WireWebhookSpec(_Wire, frozen=True):
    """A new webhook; with a `Secret`, its requests are signed."""

    u_r_l: str
    secret: str = ""

    @override
    def __repr__(self) -> str:
        """Hide both."""
        return "WireWebhookSpec()"


class WireWebhook(_Wire, frozen=True):
    """A webhook, with the number of its deliveries that are pending, and that were given up."""

    i_d: str
    u_r_l: str
    is_signed: bool
    pending: int
    failed: int
    last_error: str


class WireDelivery(_Wire, frozen=True):
    """A call of a webhook or an update of a service that has not succeeded yet.

    Attributes:
        next_attempt_at: None if it was given up.
    """

    webhook_i_d: str
    service: str
    action: str
    tag: str
    digest: str
    created_at: str
    attempts: int
    next_attempt_at: str | None
    error: str


class WireTargets(_Wire, frozen=True):
    """The URLs that webhooks may be below, and the CA that is trusted besides the system's."""

    targets: tuple[str, ...]
    c_a_certificate: str


class WireTargetsChange(_Wire, frozen=True):
    """A change of the allowed targets."""

    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()
    c_a_certificate: str | None = None
