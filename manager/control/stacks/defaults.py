"""The defaults of services that depend on what is deployed. Pure.

The leader sets them, so a stack from an earlier release keeps its own, whichever client deploys it.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.control.deployments.request import Deployment, WantedService
from manager.store import View
from manager.store.tasks.completion import has_completed
from proto.deployments.stacks import IMAGE_LABEL
from proto.images.imagestore import stored_digest
from proto.monitoring.checks import some_of
from proto.objects import ReplicatedMode, RestartCondition, Service, ServiceSpec, is_job
from proto.routing.routes import route_labels
from proto.services.dependencies import ENDS_ON_EXIT, Condition, dependencies_of

_POLICY = "TaskTemplate.RestartPolicy"
_SHORT_DIGEST = len("sha256:") + 12


def list_servers(deployment: Deployment) -> set[str]:
    """Return the names of the services whose health another awaits."""
    return {
        f"{deployment.stack}_{name}"
        for spec in deployment.list_specs()
        for name, condition in dependencies_of(spec.labels).items()
        if condition is Condition.HEALTHY
    }


def end_on_exit(spec: ServiceSpec, former: ServiceSpec | None) -> ServiceSpec:
    """Let a service without a restart policy and without clients end when its program succeeds."""
    has_clients = (spec.endpoint and spec.endpoint.ports) or route_labels(spec.labels)
    is_on_host = any(network.target == "host" for network in spec.task.networks)
    if _POLICY not in (spec.left_out or ()) or has_clients or is_on_host or is_job(spec.mode):
        return spec
    if former is not None and ENDS_ON_EXIT not in former.labels:
        return spec
    policy = replace(spec.task.restart, condition=RestartCondition.ON_FAILURE)
    return replace(
        spec,
        labels={**spec.labels, ENDS_ON_EXIT: "true"},
        task=replace(spec.task, restart=policy),
        left_out=tuple(name for name in spec.left_out or () if name != _POLICY),
    )


def describe_gains(view: View, deployment: Deployment) -> list[str]:
    """Name the services that keep the restart policy of an earlier release, and would end now."""
    names = {wanted.spec.name for wanted in deployment.services} - list_servers(deployment)
    kept = sorted(
        service.spec.name
        for service in view.services.find("stack", deployment.stack)
        if service.spec.name in names and not service.is_one_off
        if end_on_exit(service.spec, None) != service.spec
    )
    text = "an exit with 0 restarts {}, as before; `restart: on-failure` would end them then"
    return [text.format(some_of(kept))] if kept else []


def has_ended(view: View, service: Service) -> bool:
    """Tell whether such a service has ended, so that a deployment starts it again."""
    is_stopped = service.spec.mode == ReplicatedMode(replicas=0)
    return ENDS_ON_EXIT in service.spec.labels and not is_stopped and has_completed(view, service)


def hold_image(
    view: View, wanted: WantedService, service: Service, *, only_databases: bool
) -> tuple[WantedService, str]:
    """Keep the digest of a service with data, whose program may not read it in a newer version.

    The second value names the newer image. One of the cluster's store is the user's own build.
    """
    old, new = service.spec.task.container, wanted.spec.task.container
    name = wanted.spec.labels.get(IMAGE_LABEL, "")
    if name != service.spec.labels.get(IMAGE_LABEL) or "@" in name or stored_digest(old):
        return wanted, ""
    mounts = [m for m in old.mounts if m.keeps_writes]
    if mounts and only_databases:
        from proto.databases.detection import is_database_mount  # noqa: PLC0415 -- only with mounts

        mounts = [mount for mount in mounts if is_database_mount(old, mount)]
    if not mounts:
        return wanted, ""
    from manager.control.consequences.mounts import has_data  # noqa: PLC0415 -- only with mounts

    if not any(has_data(view, service, mount) for mount in mounts):
        return wanted, ""
    placement = replace(wanted.spec.task.placement, platforms=service.spec.task.placement.platforms)
    spec = replace(wanted.spec, task=replace(wanted.spec.task, placement=placement))
    flag = "--resolve-image always" if only_databases else "--pull"
    note, digest = "", new.image.partition("@")[2]
    if digest not in {"", old.image.partition("@")[2]}:
        note = (
            f"service {spec.name} has data, so it keeps its image; {name} is now "
            f"{digest[:_SHORT_DIGEST]}, which {flag} deploys"
        )
    return replace(wanted, spec=spec, keeps_image=True), note


def hold_database(view: View, spec: ServiceSpec, service: Service) -> tuple[ServiceSpec, str]:
    """Do the same for an update that `docker stack deploy` has made of a file."""
    old, new = service.spec.task.container, spec.task.container
    if "@" not in old.image or old.image == new.image:
        return spec, ""
    if old.image.partition("@")[0] != new.image.partition("@")[0]:
        return spec, ""
    wanted, _ = hold_image(view, WantedService(spec), service, only_databases=True)
    if not wanted.keeps_image:
        return spec, ""
    task = replace(wanted.spec.task, container=replace(new, image=old.image))
    note = (
        f"service {spec.name} has a database, so it keeps its image; to upgrade it, run docker "
        f"service update --image {spec.labels[IMAGE_LABEL]} {spec.name}"
    )
    return replace(spec, task=task), note
