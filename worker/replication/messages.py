"""What the leader and a node say, and what two nodes say. Fields are only added. Pure.

The leader keeps one connection with each node that has copies, on which it sends `Directions` and
gets `Status`. Each step of a migration has a connection of its own. Between nodes, a connection
begins with `Hello` or `Transfer`.
"""

from __future__ import annotations

from collections.abc import Mapping

from proto.channel.messages import Failed, Message, Progress, Text
from proto.ids import NodeID
from proto.objects import RegistryAuth, ReplicatedVolume
from proto.sessions.assignments import Assignment
from proto.volumes.replication.leases import Grant, LeaseRequest
from proto.volumes.replication.reports import CopyReport, LeftCopy
from worker.volume.record import Volume


class Directions(Message, frozen=True, kw_only=True, omit_defaults=True):
    """The leader's message to a node.

    Attributes:
        clock: the leader's monotonic time, which the node repeats.
        rows: all volumes of which the node has or had a copy; None if none has changed.
        addresses: those of their nodes.
        grants: the leases that the `Status` with the number `answers` has asked for, by volume.
        groups: with `rows`, the IDs of the volumes that have to share a moment.
    """

    clock: float
    rows: tuple[ReplicatedVolume, ...] | None = None
    addresses: Mapping[NodeID, str] = {}
    answers: int = 0
    grants: Mapping[str, Grant] = {}
    groups: tuple[tuple[str, ...], ...] = ()


class Status(Message, frozen=True, kw_only=True, omit_defaults=True):
    """A node's message to the leader, every second and after each change."""

    number: int
    clock: float
    copies: Mapping[str, CopyReport] = {}
    requests: Mapping[str, LeaseRequest] = {}


class FindCopies(Message, frozen=True):
    """Asks a node for `Copies`, on a connection of its own."""

    name: str
    new_name: str = ""


class Copies(Message, frozen=True):
    """A node's whole copies with a name, from whichever cluster."""

    copies: tuple[LeftCopy, ...]


class CheckTask(Message, frozen=True):
    """Has the destination of a move check a task's mounts, and fetch its image."""

    operation_id: str
    assignment: Assignment
    auth: RegistryAuth | None = None
    needs_image: bool = True


class ReceiveVolumes(Message, frozen=True, kw_only=True):
    """Has a node take local volumes from `source`. A higher `attempt` discards those before."""

    operation_id: str
    attempt: int
    names: tuple[str, ...]
    collections: Mapping[str, str]
    source: NodeID


class SendVolumes(Message, frozen=True, kw_only=True):
    """Has a node send local volumes, once their tasks have ended."""

    operation_id: str
    names: tuple[str, ...]
    destination: NodeID
    address: str


class DiscardVolumes(Message, frozen=True):
    """Removes what a migration that has failed left on its destination."""

    operation_id: str
    names: tuple[str, ...]


class RetireVolumes(Message, frozen=True):
    """Appends a suffix to the names of the volumes that a migration left on its source."""

    operation_id: str
    names: tuple[str, ...]
    suffix: str


class RenameVolume(Message, frozen=True):
    """Gives the unused local volume with this identity another name."""

    operation_id: str
    name: str
    created_at: float
    new_name: str


class Hello(Message, frozen=True, kw_only=True):
    """An owner begins a connection with a standby, for leases or for snapshots."""

    volume_id: str
    epoch: int
    since: int
    held: float
    is_for_leases: bool


class Renew(Message, frozen=True):
    """Asks a standby for `Renewed`."""

    request: LeaseRequest


class Renewed(Message, frozen=True):
    """A standby's grant."""

    grant: Grant


class Ask(Message, frozen=True):
    """Begins a round, and asks for `Have`."""


class Have(Message, frozen=True):
    """A standby's complete snapshots, the last confirmed one, and its cuts, newest first."""

    snapshots: tuple[str, ...]
    head: str
    cuts: tuple[str, ...] = ()


class Send(Message, frozen=True):
    """The stream of a snapshot follows; the answer is `Text`."""

    snapshot: str
    parent: str


class Confirm(Message, frozen=True):
    """Ends a round: `head` has all writes until its `Have`. The answer is `Text`.

    `bases` are the snapshots for increments that the owner still has. In a group, `head` is a part
    of `cut`, and the standby keeps its part of `whole_cut`.
    """

    head: str
    bases: tuple[str, ...]
    cut: str = ""
    whole_cut: str = ""


class Transfer(Message, frozen=True):
    """The source of a migration begins a connection with its destination."""

    operation_id: str


class Content(Message, frozen=True):
    """The archive of a volume follows, and then `Text` with its digest. The answer is `Text`."""

    volume: Volume


Step = CheckTask | ReceiveVolumes | SendVolumes | DiscardVolumes | RetireVolumes | RenameVolume
FromLeader = Directions | FindCopies | Step
FromNode = Status | Copies | Progress | Text | Failed
FromPeer = (
    Hello | Renew | Renewed | Ask | Have | Send | Confirm | Transfer | Content | Progress | Text
) | Failed
LISTENING = "waiting for the source"
"""The step from which a destination can be connected to."""
