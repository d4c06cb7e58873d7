"""Loads gRPC when a node first needs it. Other rooms use gRPC only through `connect`.

gRPC takes 13 MiB of memory, which a single node without others can save. So this module imports it
at the first call of `connect`, when there are other nodes. The modules that do not import grpc may
be used at any time: `remotes`, `admission`, and `revocation`, `validation` and `rate_limit` of
`access`.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from nodeport.remotes import Remotes
from pki.identity import CredentialsSource
from proto.ids import ClusterID

if TYPE_CHECKING:
    from nodeport.connections import Connections


def connect(
    cluster_id: ClusterID, credentials: CredentialsSource, remotes: Remotes, *, rng: random.Random
) -> Connections:
    """Return the clients that this node needs to talk to other nodes; they connect when used.

    Args:
        cluster_id: the ID of this node's cluster.
        credentials: returns this node's credentials; called for each connection.
        remotes: the known managers.
        rng: chooses among the managers.
    """
    from nodeport.connections import Connections  # noqa: PLC0415 -- see the module

    return Connections(cluster_id, credentials, remotes, rng)
