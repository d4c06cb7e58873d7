"""The events and instructions of `lifecycle`.

Some instructions have a result. Such an instruction is the last of its list, and an event reports
its result. `WriteIdentity` also ends its list, so that `Lifecycle` always knows which identity is
on the disk.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from engine.interfaces.backend import InitRequest, JoinRequest
from node.host.addresses import InterfaceAddress
from node.stored.identity import Identity
from nodeport.admission import Admission
from pki.identity import Credentials
from pki.kek import Kek
from proto.errors import SwarmError
from proto.sessions.managers import ManagerPeer
from raft.core import NOBODY, RaftID

Role = Literal["manager", "worker"]


class Addresses(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses of a node, as host:port; `data_path_addr` has no port."""

    listen_addr: str
    advertise_addr: str
    data_path_addr: str
    is_own_address: bool
    is_chosen: bool


# --- events: the daemon starts; a user asks ---


class DaemonStarted(msgspec.Struct, frozen=True, kw_only=True):
    """The daemon has started, and has read this identity from the disk.

    `was_founding`: the disk has the mark of `MarkFounding`.
    """

    identity: Identity | None
    was_founding: bool = False


class IdentityUnreadable(msgspec.Struct, frozen=True, kw_only=True):
    """The daemon has started, and cannot read the identity on the disk."""

    error: str


class InitRequested(msgspec.Struct, frozen=True, kw_only=True):
    """A user creates a cluster, or a new one from the state that this manager has stored."""

    request: InitRequest
    machine: tuple[InterfaceAddress, ...]


class JoinRequested(msgspec.Struct, frozen=True, kw_only=True):
    """A user lets the node join a cluster."""

    request: JoinRequest
    machine: tuple[InterfaceAddress, ...]


class UnlockRequested(msgspec.Struct, frozen=True, kw_only=True):
    """A user gives the key that opens a locked manager; None for a text that is no key."""

    key: Kek | None


class LeaveRequested(msgspec.Struct, frozen=True, kw_only=True):
    """A user lets the node leave.

    `reachable` of `total` managers are connected, this one included; `is_alone` tells whether the
    log has no other member.
    """

    is_forced: bool
    is_alone: bool = True
    reachable: int = 1
    total: int = 1


# --- events: the cluster, the disk and the clock ---


class SessionHeard(msgspec.Struct, frozen=True, kw_only=True):
    """The leader has sent the role of this node, and whether its certificate must be renewed.

    `is_expelled` tells whether the managers' group has removed this node's member.
    """

    role: Role
    is_expelled: bool = False
    must_renew: bool = False


class StoreBroke(msgspec.Struct, frozen=True, kw_only=True):
    """The store of the running manager has failed.

    `forgotten_id` is the member's number if its log lacks entries that it had confirmed.
    """

    reason: str
    forgotten_id: RaftID = NOBODY


class AddressesChanged(msgspec.Struct, frozen=True, kw_only=True):
    """The machine or an operator has changed the node's addresses, to those of this identity."""

    identity: Identity


class AttemptDue(msgspec.Struct, frozen=True, kw_only=True):
    """The time `Lifecycle.due` has come."""


# --- events: outcomes of instructions ---


class Done(msgspec.Struct, frozen=True, kw_only=True):
    """A list of instructions without a result was carried out."""


class Failed(msgspec.Struct, frozen=True, kw_only=True):
    """An instruction failed; those after it were not started.

    `can_follow` tells whether the node can use another manager: it has a certificate and knows a
    manager.
    """

    error: BaseException
    can_follow: bool = False


class ClusterCreated(msgspec.Struct, frozen=True, kw_only=True):
    """A log with a new cluster is on the disk, and this node has a certificate of it."""

    identity: Identity
    credentials: Credentials


class LetIn(msgspec.Struct, frozen=True, kw_only=True):
    """A manager has issued a certificate to this node; `remote` is that manager's API address."""

    identity: Identity
    is_manager: bool
    credentials: Credentials
    peers: tuple[ManagerPeer, ...]
    remote: str


class Admitted(msgspec.Struct, frozen=True, kw_only=True):
    """The managers' group has accepted this node as a member."""

    admission: Admission


class LogOpened(msgspec.Struct, frozen=True, kw_only=True):
    """The manager's log is open, so the unlock key was right if one was needed."""


class AddressFound(msgspec.Struct, frozen=True, kw_only=True):
    """`moved` is the identity with the machine's new addresses; None if the node keeps its own."""

    moved: Identity | None = None


class Serving(msgspec.Struct, frozen=True, kw_only=True):
    """The node works as a manager.

    `is_alone` tells whether it is the only manager, `is_expelled` whether the group has removed it.
    """

    is_alone: bool
    is_expelled: bool = False


class IdentityWritten(msgspec.Struct, frozen=True, kw_only=True):
    """The identity was written to the disk."""

    identity: Identity


type Request = InitRequested | JoinRequested | UnlockRequested | LeaveRequested
"""The requests of users. They wait until the node is at rest."""

type Event = (
    DaemonStarted
    | IdentityUnreadable
    | Request
    | SessionHeard
    | StoreBroke
    | AddressesChanged
    | AttemptDue
    | Done
    | Failed
    | ClusterCreated
    | LetIn
    | Admitted
    | LogOpened
    | AddressFound
    | Serving
    | IdentityWritten
)


# --- instructions: what the disk says of the node ---


class RefuseRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Refuse a request with this error; the only instruction in its list, and no event follows."""

    error: SwarmError


class WriteIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """Write the node's identity durably; leads to `IdentityWritten`."""

    identity: Identity


class RemoveIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """Remove the identity: the node is in no cluster."""


class MarkFounding(msgspec.Struct, frozen=True, kw_only=True):
    """Note durably that the log which is created next is of no use without an identity."""


class UnmarkFounding(msgspec.Struct, frozen=True, kw_only=True):
    """Remove the mark of `MarkFounding` durably, if there is one."""


class ClearRemains(msgspec.Struct, frozen=True, kw_only=True):
    """Remove the other files of a membership: log, keys, certificate, known managers.

    The mark of `MarkFounding` is removed last, so that the next start completes the removal.
    """


class ClearLog(msgspec.Struct, frozen=True, kw_only=True):
    """Remove the manager's log and keys."""


class RememberManagers(msgspec.Struct, frozen=True, kw_only=True):
    """Use these managers from now on, and also after the next start."""

    peers: tuple[ManagerPeer, ...]


class RememberMembers(msgspec.Struct, frozen=True, kw_only=True):
    """Store the members of the group, by which a log that is still empty finds the others."""

    admission: Admission


# --- instructions: the agent and its containers ---


class StartAgent(msgspec.Struct, frozen=True, kw_only=True):
    """Start the agent, which adopts running containers."""

    identity: Identity


class AdoptContainers(msgspec.Struct, frozen=True, kw_only=True):
    """Create an agent that only removes the containers of an earlier one."""

    identity: Identity


class RemoveContainers(msgspec.Struct, frozen=True, kw_only=True):
    """Stop the agent, and remove all containers of the cluster and their network."""


# --- instructions: the certificate ---


class SaveCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """Store the first certificate and use it; its key is encrypted if a log is open."""

    credentials: Credentials


class OpenCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """Use the stored certificate, unless one is in use."""


class SealKey(msgspec.Struct, frozen=True, kw_only=True):
    """Encrypt the certificate's private key with a key of the open log."""


class UnsealKey(msgspec.Struct, frozen=True, kw_only=True):
    """Store the certificate's private key in the clear, since a worker cannot decrypt it."""


class RenewCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """Get a new certificate, for the role that the node has in the cluster's state.

    It fails if the certificate must be a manager's and is not.
    """

    is_manager: bool


class HurryRenewal(msgspec.Struct, frozen=True, kw_only=True):
    """Have the certificate renewed soon, without waiting for it."""


class DropCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """Stop using the certificate."""


class RemoveRules(msgspec.Struct, frozen=True, kw_only=True):
    """Remove the rules of the firewall that protect ports. Never fails."""


# --- instructions: the way to the leader ---


class RecallManagers(msgspec.Struct, frozen=True, kw_only=True):
    """Use the managers that are stored on the disk."""


class FollowLeader(msgspec.Struct, frozen=True, kw_only=True):
    """Connect the agent to the leader, on whichever node it is."""


class StopFollowing(msgspec.Struct, frozen=True, kw_only=True):
    """End the agent's session and forget the managers. With a goodbye, the leader is told."""

    is_goodbye: bool = False


class AskToJoin(msgspec.Struct, frozen=True, kw_only=True):
    """Ask managers for a certificate, with a join token; leads to `LetIn`."""

    request: JoinRequest
    machine: tuple[InterfaceAddress, ...]


class ReachManagers(msgspec.Struct, frozen=True, kw_only=True):
    """Check that a manager can be reached at its node port."""

    peers: tuple[ManagerPeer, ...]


class WithdrawNode(msgspec.Struct, frozen=True, kw_only=True):
    """Have the cluster remove a node that was let in but could not start. Never fails."""

    letter: LetIn


class AskToBeAdmitted(msgspec.Struct, frozen=True, kw_only=True):
    """Ask the leader to make this node a member of the group; leads to `Admitted`."""


class LeaveGroup(msgspec.Struct, frozen=True, kw_only=True):
    """Ask the other managers to remove this one from their group; give up soon. Never fails."""


# --- instructions: the manager ---


class CreateCluster(msgspec.Struct, frozen=True, kw_only=True):
    """Create a log with a new cluster; leads to `ClusterCreated`."""

    request: InitRequest
    addresses: Addresses


class CreateMember(msgspec.Struct, frozen=True, kw_only=True):
    """Create an empty log for a new member of the group."""

    admission: Admission


class OpenLog(msgspec.Struct, frozen=True, kw_only=True):
    """Open the log, with this key or the one that opened it last; leads to `LogOpened`."""

    key: Kek | None = None


class ForceLog(msgspec.Struct, frozen=True, kw_only=True):
    """Remove all other members from the log's configuration."""


class FindAddress(msgspec.Struct, frozen=True, kw_only=True):
    """Look for a new address if the machine has lost the node's; leads to `AddressFound`."""


class RefuseCopy(msgspec.Struct, frozen=True, kw_only=True):
    """Fail if the machine lacks the node's address, and a manager with this identity is there."""


class Serve(msgspec.Struct, frozen=True, kw_only=True):
    """Start the manager with the open log; leads to `Serving`."""


class ServeLocked(msgspec.Struct, frozen=True, kw_only=True):
    """Answer nodes that want to join that this manager is locked. Never fails."""


class ForgetOthers(msgspec.Struct, frozen=True, kw_only=True):
    """Make all other managers of the cluster workers."""


class SettleForced(msgspec.Struct, frozen=True, kw_only=True):
    """Store the settings that were given with a forced new cluster."""

    request: InitRequest


class StopManager(msgspec.Struct, frozen=True, kw_only=True):
    """Stop the manager and close the log, as far as they are open. Never fails."""


type Instruction = (
    RefuseRequest
    | WriteIdentity
    | RemoveIdentity
    | MarkFounding
    | UnmarkFounding
    | ClearRemains
    | ClearLog
    | RememberManagers
    | RememberMembers
    | StartAgent
    | AdoptContainers
    | RemoveContainers
    | SaveCertificate
    | OpenCertificate
    | SealKey
    | UnsealKey
    | RenewCertificate
    | HurryRenewal
    | DropCertificate
    | RemoveRules
    | RecallManagers
    | FollowLeader
    | StopFollowing
    | AskToJoin
    | ReachManagers
    | WithdrawNode
    | AskToBeAdmitted
    | LeaveGroup
    | CreateCluster
    | CreateMember
    | OpenLog
    | ForceLog
    | FindAddress
    | RefuseCopy
    | Serve
    | ServeLocked
    | ForgetOthers
    | SettleForced
    | StopManager
)

type Instructions = tuple[Instruction, ...]
"""Instructions in the order in which they are carried out, until one fails."""
