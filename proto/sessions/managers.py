"""The address of a manager, for those who want to call it.

Other facts about managers have types of their own. `objects.ManagerStatus` is what the cluster's
state shows: whether a manager leads and is reachable. `raft.core.Member` is a manager's membership
in the replicated log. `node.stored.remembered` is the file from which a node knows the managers
after a restart.
"""

from __future__ import annotations

import msgspec

from proto.ids import NodeID


class ManagerPeer(msgspec.Struct, frozen=True):
    """A manager that can be called.

    Attributes:
        node_id: the manager's node ID; "" if only the address is known.
        address: `host:port` of its node port, or of its API port where a field or function says so.
        weight: how strongly this manager is preferred, according to whoever named it.
    """

    node_id: NodeID
    address: str
    weight: int = 10
