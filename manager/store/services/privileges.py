"""Refuses services that want more of the nodes than the cluster's policy allows. Pure."""

from __future__ import annotations

from manager.store.tables import View
from proto.containers.hostaccess import host_access_of, policy_of
from proto.errors import PreconditionError
from proto.objects import ServiceSpec


def refuse_disallowed(view: View, spec: ServiceSpec, former: ServiceSpec | None = None) -> None:
    """Refuse a service whose containers want what the cluster does not allow.

    A service that has it already can still be scaled when the policy has become stricter, but its
    tasks get no new template. This holds for every way back to a former one, too, also for that of
    an update that fails.

    Args:
        view: the state of the cluster.
        spec: the service's new spec.
        former: its spec until now; None if the service is new.

    Raises:
        PreconditionError: the message names what is wanted, and the command that allows it.
    """
    wanted = host_access_of(spec.task.container.labels).words
    if not wanted or (former is not None and former.task == spec.task):
        return
    allowed = view.cluster.spec.allowed if view.cluster is not None else ()
    missing = [word for word in wanted if word not in allowed]
    if missing:
        raise PreconditionError(
            f"service {spec.name} requests {', '.join(missing)}, which this cluster does not "
            "allow because it gives control of the nodes to anyone who can change services. To "
            f"allow it: swarm update --allow {','.join(policy_of((*allowed, *missing)))}"
        )
