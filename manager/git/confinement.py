"""What a preview must not have, beyond what the rights of its account deny."""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.deployments.request import Deployment
from proto.access.collections import API_ACCOUNT_LABEL
from proto.objects import ServiceSpec
from proto.routing.routes import read_routes
from proto.text import printable


def find_preview_problems(deployment: Deployment, host: str) -> Iterator[str]:
    """Yield why a deployment is refused as a preview with a host."""
    specs = [wanted.spec for wanted in deployment.services]
    containers = [spec.task.container for spec in specs]
    defined = {
        "network": {spec.name for spec in deployment.networks},
        "secret": {spec.name for spec in deployment.secrets},
        "config": {spec.name for spec in deployment.configs},
        "service": {spec.name for spec in specs},
        "volume": {
            mount.source
            for container in containers
            for mount in container.mounts
            if mount.type == "volume" and mount.source
        },
    }
    used = {
        "network": {
            *deployment.external_networks,
            *(attachment.target for spec in specs for attachment in spec.task.networks),
        },
        "secret": {ref.secret_name for container in containers for ref in container.secrets},
        "config": {ref.config_name for container in containers for ref in container.configs},
    }
    # No file chooses these names. They are cut short, and a volume's first content is sent once.
    mounts = deployment.project.mounts if deployment.project else ()
    parts = {part for mount in mounts for part in mount.parts}
    defined["secret"] -= parts
    used["secret"] -= parts
    for noun, names in defined.items():
        foreign = {name for name in names if not name.startswith(f"{deployment.stack}_")}
        for name in sorted(foreign | (used.get(noun, set()) - names)):
            yield f"{noun} {printable(name, 100)}: a preview cannot use external or named objects"
    for network in deployment.networks:
        if any(config.subnet for config in network.subnets):
            yield f"network {printable(network.name, 100)}: a preview cannot choose its subnet"
    for spec in specs:
        yield from (f"service {spec.name}: {reason}" for reason in _check_service(spec, host))


def _check_service(spec: ServiceSpec, host: str) -> Iterator[str]:
    if spec.endpoint is not None and spec.endpoint.ports:
        yield "a preview cannot publish ports"
    # With an API socket, it could create what is refused here.
    if spec.task.container.labels.get(API_ACCOUNT_LABEL):
        yield "a preview cannot have a service account"
    own = (
        f"its own host, {host}" if host else "a host of its own, and has none: set --preview-domain"
    )
    for other in sorted({route.host for route in read_routes(spec.labels)[0]} - {host}):
        yield f"route {other}: a preview can only route {own}"
