"""The JSON of the routes /uses/v1. Pure."""

from __future__ import annotations

from typing import Literal

import msgspec

UserKind = Literal["service", "container", "stack", "volume"]


class WireObjectUser(msgspec.Struct, frozen=True, rename="pascal"):
    """What uses an object.

    Attributes:
        node_i_d: the node of a standalone container.
        notes: for what, such as `route shop.example.com`, where the kind does not say enough.
    """

    kind: UserKind
    name: str
    node_i_d: str
    notes: list[str]


class WireObjectUse(msgspec.Struct, frozen=True, rename="pascal"):
    """The users of an object, and what the caller cannot do with it.

    Attributes:
        i_d: for a local volume `NODE_ID/NAME`; for a replicated one its name; for an image one of
            its names, or else its digest.
        hidden: how many more users it has, which the caller may not see.
        refusals: the error that each action would get now: `remove`; for a node also `role`, a
            promotion or demotion; for a secret or config that `id` names also `update`.
    """

    i_d: str
    users: list[WireObjectUser]
    hidden: int
    refusals: dict[str, str]


class WireHeldContainer(msgspec.Struct, frozen=True, rename="pascal"):
    """A standalone container, with its networks: their IDs, or else what it calls them."""

    i_d: str
    name: str
    collection: str
    image_i_d: str
    networks: list[str]


class WireHeldVolume(msgspec.Struct, frozen=True, rename="pascal"):
    """A volume, with the containers that keep it from being removed, also those of tasks."""

    name: str
    collection: str
    container_i_ds: list[str]


class WireHoldings(msgspec.Struct, frozen=True, rename="pascal"):
    """What only a node knows about the use of objects."""

    containers: list[WireHeldContainer] = []
    volumes: list[WireHeldVolume] = []
