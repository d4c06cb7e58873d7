"""Subjects, collections, roles and grants. As in `spec.py`, fields are only added at the end."""

from __future__ import annotations

from typing import override

from proto.objects.spec import Stored

ACCESS_SETTINGS_ID = "access"


class Account(Stored, frozen=True):
    """A user or a service account. Accounts and organizations share one set of names.

    Attributes:
        is_service: whether it is a service account, which has no password and no collection.
        description: a user's full name, or what a service account is for.
        default_collection: where its new objects go; "" means a user's private collection.
        own_collection: a user's private collection if a removed user has left one with the usual
            path; otherwise "".
        password_hash: in PHC string format; "" if the user cannot sign in with a password.
        totp_secret: the key of its second factor; "" if it has none.
        provider_id: the identity provider that knows the user; "" for a local account.
        external_id: what that provider calls the user.
        verified_until: for a provider's user, until when credentials count without a new answer
            of the provider, in seconds since the epoch.
        external_name: the name with which the user has last signed in, by which it is rechecked.
        totp_pending: a key that the user has not confirmed yet.
        totp_step: the time step of the last code that was accepted, so that none counts twice.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    is_service: bool = False
    is_admin: bool = False
    is_disabled: bool = False
    description: str = ""
    default_collection: str = ""
    own_collection: str = ""
    password_hash: str = ""
    totp_secret: str = ""
    provider_id: str = ""
    external_id: str = ""
    verified_until: float = 0.0
    external_name: str = ""
    totp_pending: str = ""
    totp_step: int = 0

    @property
    def is_withdrawn(self) -> bool:
        """Whether its identity provider has disowned it, or was removed."""
        return bool(self.provider_id) and not self.verified_until

    @override
    def __repr__(self) -> str:
        """Hide the password's hash and the key."""
        return f"Account(id={self.id!r}, name={self.name!r})"


class Group(Stored, frozen=True):
    """An organization, or one of its teams. A team's members belong to the organization, too.

    Attributes:
        name: `ops` for an organization, `ops/web` for a team.
        organization_id: a team's organization; "" for an organization.
        external_groups: the groups of identity providers whose users are members, each as
            `PROVIDER:GROUP` with the provider's name.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    organization_id: str = ""
    description: str = ""
    external_groups: tuple[str, ...] = ()


class Membership(Stored, frozen=True):
    """An account in a group; `is_synced` if an identity provider has put it there."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    group_id: str = ""
    account_id: str = ""
    is_synced: bool = False


def membership_id(group_id: str, account_id: str) -> str:
    """Return the ID of the `Membership` of an account in a group."""
    return f"{group_id}.{account_id}"


class Quota(Stored, frozen=True):
    """What the workloads of a collection and those below it may have together; None is no limit."""

    nano_cpus: int | None = None
    memory_bytes: int | None = None
    tasks: int | None = None
    ports: int | None = None
    volume_bytes: int | None = None


class Collection(Stored, frozen=True):
    """A collection. Its ID is its path. A built-in one has a row only after it was changed.

    Attributes:
        owner_id: for a private collection, the ID of its user, who may have been removed.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    description: str = ""
    quota: Quota = Quota()
    owner_id: str = ""


class Role(Stored, frozen=True):
    """A set of actions. The built-in roles are not stored; their IDs are their names."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    description: str = ""
    actions: tuple[str, ...] = ()


class Grant(Stored, frozen=True):
    """Gives an account or a group a role on a collection and on all below it."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    subject_id: str = ""
    role_id: str = ""
    collection: str = ""


class AccessSettings(Stored, frozen=True):
    """The settings of access control. There is at most one such row; without it, defaults apply.

    Attributes:
        schedules_on_shared: whether users have the role Scheduler on the nodes in `/Shared`.
        schedules_on_managers: whether they have it on `/System` although there are workers.
    """

    id: str = ACCESS_SETTINGS_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    schedules_on_shared: bool = True
    schedules_on_managers: bool = False
