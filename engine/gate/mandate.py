"""What a manager tells a node along with a request for its volumes or containers. Pure.

A worker has no cluster state. So the manager sends the caller's rights, and what it has decided or
looked up for this one request. The node applies them with the code that a manager uses for its own.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Mapping

import msgspec

from manager.access.quotas import Allowance
from manager.access.rights import Rights
from proto.errors import DeniedError

_KINDS = ("container.", "volume.", "network.", "image.", "host.")


class ClusterNetwork(msgspec.Struct, frozen=True):
    """A network of the cluster that the caller may see."""

    id: str
    name: str
    collection: str


class Mandate(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The caller's rights on a node. A node that does not know one of the fields refuses it.

    Attributes:
        granted: the caller's actions on each collection and below it.
        may_schedule: whether the caller may place workloads on this node.
        collection: where a new object goes. The manager has checked that it exists.
        networks: those of the cluster that a new container names, by what it calls them.
        allowances: the quotas that apply, with what services use of them.
        ports: the protocol, number and collection of each port that a service publishes.
        stored_image: the image of a new container in the cluster's store, if that has it.
        needs_review: whether image policies apply to a new container.
        admitted_image: the ID of the image that they have admitted; `warnings` are theirs.
    """

    account_id: str = ""
    name: str = ""
    is_admin: bool = False
    default_collection: str = ""
    granted: Mapping[str, frozenset[str]] = {}
    may_schedule: bool = False
    collection: str = ""
    networks: Mapping[str, ClusterNetwork] = {}
    allowances: tuple[Allowance, ...] = ()
    ports: tuple[tuple[str, int, str], ...] = ()
    stored_image: str = ""
    needs_review: bool = False
    admitted_image: str = ""
    warnings: tuple[str, ...] = ()

    def rights(self) -> Rights:
        """Return the caller's rights."""
        return Rights(
            account_id=self.account_id,
            name=self.name,
            is_admin=self.is_admin,
            default_collection=self.default_collection,
            inherited=self.granted,
        )


class ImageToReview(msgspec.Struct, frozen=True):
    """A node's response instead of a new container whose image the manager has not admitted yet."""

    id: str
    repo_digests: tuple[str, ...]


def mandate_for(rights: Rights, *, may_schedule: bool) -> Mandate:
    """Return the mandate of a caller, with only those actions that concern a node."""
    granted = {
        path: frozenset(action for action in actions if action.startswith(_KINDS))
        for path, actions in rights.inherited.items()
    }
    return Mandate(
        account_id=rights.account_id,
        name=rights.name,
        is_admin=rights.is_admin,
        default_collection=rights.default_collection,
        granted={path: actions for path, actions in granted.items() if actions},
        may_schedule=may_schedule,
    )


def header_of(mandate: Mandate) -> str:
    """Return the value of the header. Grants repeat their actions, so it is compressed."""
    return base64.b64encode(zlib.compress(msgspec.json.encode(mandate), 1)).decode("ascii")


def mandate_in(header: str) -> Mandate:
    """Read the value of the header.

    Raises:
        DeniedError: it is malformed, or a later version has written it.
    """
    try:
        text = zlib.decompress(base64.b64decode(header, validate=True))
        return msgspec.json.decode(text, type=Mandate)
    except ValueError, zlib.error, msgspec.DecodeError:
        raise DeniedError(
            "this node cannot read the rights that the manager has sent: upgrade swarmd on it"
        ) from None
