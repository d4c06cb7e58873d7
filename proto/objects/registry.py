"""The repositories of the built-in registry. As in `spec.py`, fields are only added at the end."""

from __future__ import annotations

from typing import override

from proto.ids import NodeID, ServiceID
from proto.objects.spec import Stored

REGISTRY_SETTINGS_ID = "registry"


class RetentionRule(Stored, frozen=True):
    """Removes the tags that match a pattern, unless one of its limits keeps them.

    Attributes:
        keep_last: how many of the most recently pushed tags stay.
        keep_seconds: tags that were pushed within this time stay.
    """

    pattern: str = "*"
    keep_last: int = 0
    keep_seconds: float = 0.0


class Webhook(Stored, frozen=True):
    """A URL that is told of a repository's changes.

    Attributes:
        secret: signs the requests.
        author, author_id: the account that added it; "" for an administrator without one.
    """

    id: str
    url: str = ""
    secret: str = ""
    author: str = ""
    author_id: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the secret, and the URL, whose path is often one."""
        return f"Webhook(id={self.id!r})"


class Repository(Stored, frozen=True):
    """A repository. Its ID is its name, such as `ops/shop`, and all its tags are in its collection.

    Attributes:
        owner_id: the account or organization; "" for a name without a slash.
        immutable_tags: the patterns of the tags that cannot be moved or deleted.
        untagged_seconds: how long a manifest stays without a tag; None is no limit.
        quota_bytes: the limit of its distinct blobs; 0 is none.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    owner_id: str = ""
    collection: str = "/"
    description: str = ""
    is_public: bool = False
    scans_on_push: bool = False
    immutable_tags: tuple[str, ...] = ()
    retention: tuple[RetentionRule, ...] = ()
    untagged_seconds: float | None = None
    quota_bytes: int = 0
    webhooks: tuple[Webhook, ...] = ()


class RepositoryManifest(Stored, frozen=True):
    """A manifest that was pushed to a repository, by `content_id()`.

    Attributes:
        touched_at: when it was last pushed, or its tag moved on.
        subject: the digest of the manifest that it refers to, if any.
        expires_at: what needed it was deleted, and it is removed at this time unless something else
            needs it then; 0 if it stays.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    repository: str = ""
    digest: str = ""
    subject: str = ""
    touched_at: float = 0.0
    expires_at: float = 0.0


class UploadedBlob(Stored, frozen=True):
    """A blob that waits for its manifest, by `content_id()`; `holder` has it on its disk."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    repository: str = ""
    digest: str = ""
    size: int = 0
    holder: NodeID = NodeID("")


def content_id(repository: str, digest: str) -> str:
    """Return the ID of a manifest or an uploaded blob in a repository."""
    return f"{repository}@{digest}"


class Delivery(Stored, frozen=True):
    """A change of a repository, of which a webhook or a service has yet to be told.

    Attributes:
        action: `push` or `delete`.
        actor: the name of who caused it.
        sequence: the version of the state that has the change, which orders deliveries.
        due_at: the time of the next attempt; 0 after the last one.
        error: why the previous attempt failed.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    repository: str = ""
    webhook_id: str = ""
    service_id: ServiceID = ServiceID("")
    action: str = ""
    tag: str = ""
    digest: str = ""
    actor: str = ""
    sequence: int = 0
    attempts: int = 0
    due_at: float = 0.0
    error: str = ""


class RegistrySettings(Stored, frozen=True):
    """The settings of the registry; `webhook_targets` are the URLs that webhooks may be below."""

    id: str = REGISTRY_SETTINGS_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    webhook_targets: tuple[str, ...] = ()
    webhook_ca_pem: str = ""
