"""Finds services that read Docker's log files, which Swarm writes only on request. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from proto.monitoring.checks import Check, some_of
from proto.objects import Mount, ServiceSpec
from proto.parsing.names import clean_target

_DOCKER_ROOT = "/var/lib/docker"
_DOCKER_LOGS = f"{_DOCKER_ROOT}/containers"


def log_shipper_checks(specs: Iterable[ServiceSpec]) -> Iterator[Check]:
    """Point to `format=json` if services mount Docker's directory of containers."""
    names = sorted(spec.name for spec in specs if any(map(_has_logs, spec.task.container.mounts)))
    if names:
        yield Check(
            "logs",
            "warning",
            f"These services mount {_DOCKER_LOGS}, where Swarm writes no logs: {some_of(names)}.",
            "Set the log option format=json for each service, or for all in the daemon's "
            "configuration (log-opt), and mount the directory 'containers' below the Docker Root "
            f"Dir of swarm info (/var/lib/swarm/containers) at {_DOCKER_LOGS}.",
        )


def _has_logs(mount: Mount) -> bool:
    source = clean_target(mount.source)
    is_below = f"{source}/".startswith(f"{_DOCKER_LOGS}/")
    return mount.type == "bind" and (is_below or source == _DOCKER_ROOT)
