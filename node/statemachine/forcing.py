"""The settings that `swarm init` takes together with `--force-new-cluster`. Pure.

The new cluster has the state that this manager has stored. The node's addresses, autolock and the
data path's port can be set anew. All other settings are in the stored state, and `swarm update` and
`swarm node update` change them. So they are refused here, and not ignored.
"""

from __future__ import annotations

from engine.interfaces.backend import InitRequest
from proto.errors import InvalidError
from proto.objects import ClusterSpec, NodeAvailability

# What clients send if the user gave no settings.
_SUBNET_SIZES_UNSAID = frozenset({0, 24})
_FLAGS = {
    "name": "the cluster name",
    "labels": "cluster labels",
    "task_history_retention_limit": "--task-history-limit",
    "raft_snapshot_interval": "--snapshot-interval",
    "raft_keep_old_snapshots": "--max-snapshots",
    "dispatcher_heartbeat_ns": "--dispatcher-heartbeat",
    "node_cert_expiry_ns": "--cert-expiry",
    "external_cas": "--external-ca",
}


def refuse_beside_force(request: InitRequest) -> None:
    """Refuse settings that cannot be given with a forced new cluster.

    Raises:
        InvalidError: such settings were given; the message names them, and what to use instead.
    """
    refused = []
    if request.default_addr_pool:
        refused.append("--default-addr-pool")
    if request.subnet_size not in _SUBNET_SIZES_UNSAID:
        refused.append("--default-addr-pool-mask-length")
    if request.availability is not NodeAvailability.ACTIVE:
        refused.append("--availability")
    unsaid = ClusterSpec()
    refused += [
        _FLAGS.get(name, name)
        for name in ClusterSpec.__struct_fields__
        if name != "auto_lock_managers" and getattr(request.spec, name) != getattr(unsaid, name)
    ]
    if refused:
        raise InvalidError(
            "--force-new-cluster keeps the stored settings, so it does not accept "
            f"{', '.join(refused)}: omit these options and change the settings afterwards (swarm "
            "update, swarm node update)"
        )
