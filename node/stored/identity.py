"""The node's identity, in a file that is written last when joining and removed last when leaving.

The file holds nothing secret. A node without it is in no swarm, whatever else a crash has left in
the directories. The next start removes what an interrupted `init` or restore has left
(`plans.founding`), and the next `init` or `join` removes anything else.
"""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import msgspec

from disk.files import disk_error, sync_directory
from disk.replace import replace_file
from proto.errors import CorruptError
from proto.ids import ClusterID, NodeID
from proto.parsing.address import split_port


class Anchor(msgspec.Struct, frozen=True):
    """Where the machine first had an address of the node.

    Attributes:
        address: that address, to which the node returns whenever the machine has it.
        interface: its interface, whose next address replaces it; "" if it was not alone there.
        default: the setting `default-advertise-addr` at that time.
    """

    address: str
    interface: str
    default: str = ""


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """Who this node is in its cluster. Addresses are host:port.

    `is_own_address`: the machine has had the advertised address; behind a NAT it has not.
    `is_chosen`: an operator has named that address. An address without an anchor never changes.
    `is_forced`: the node is to be the only manager of its cluster, and the others are still to be
    removed. `is_leaving`: the node leaves its cluster, and something of that is still to be done.
    """

    format: int = 1
    node_id: NodeID
    cluster_id: ClusterID
    role: Literal["manager", "worker"]
    advertise_addr: str
    listen_addr: str
    data_path_addr: str = ""
    is_own_address: bool = False
    is_forced: bool = False
    is_leaving: bool = False
    is_chosen: bool = False
    anchor: Anchor | None = None
    data_path_anchor: Anchor | None = None

    @property
    def chosen_data_path(self) -> str:
        """The address for container traffic; "" leaves it to where the managers see the node."""
        advertised = split_port(self.advertise_addr, "address")[0] if self.is_chosen else ""
        return self.data_path_addr or advertised


def read_identity(path: Path) -> Identity | None:
    """Return the stored identity, or None if this node is in no swarm.

    Raises:
        CorruptError: the file does not hold an identity.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    try:
        return msgspec.json.decode(data, type=Identity)
    except msgspec.DecodeError as error:
        raise CorruptError(str(path), 0, f"not a valid node identity ({error})") from error


def write_identity(path: Path, identity: Identity) -> None:
    """Write the file as a whole or not at all; it is durable on return.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    try:
        replace_file(path, msgspec.json.format(msgspec.json.encode(identity)))
    except OSError as error:
        raise disk_error(path, error) from error


def remove_identity(path: Path) -> None:
    """Remove the file durably, if there is one.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    try:
        path.unlink(missing_ok=True)
        sync_directory(path.parent)
    except OSError as error:
        raise disk_error(path, error) from error
