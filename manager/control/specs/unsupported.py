"""Refuses specifications that ask for something this version of swarmd cannot do yet. Pure.

The message names the setting; none is ever accepted and then ignored. Once swarmd supports a
setting, its line is deleted here.
"""

from __future__ import annotations

from collections.abc import Iterator

from proto.containers.logdrivers import LOG_DRIVERS
from proto.errors import NotImplementedYetError
from proto.objects import (
    ClusterSpec,
    ContainerSpec,
    ServiceSpec,
    TaskSpec,
)


def refuse_unsupported(spec: ServiceSpec) -> None:
    """Refuse a service's spec with settings that this version does not support.

    Raises:
        NotImplementedYetError: the message names all of them.
    """
    unsupported = [*_task(spec.task), *_container(spec.task.container)]
    if unsupported:
        raise NotImplementedYetError(
            f"service {spec.name or '(unnamed)'} uses options that this version of swarmd does "
            f"not support: {', '.join(unsupported)}; remove them"
        )


def refuse_unsupported_cluster(spec: ClusterSpec) -> None:
    """Refuse a cluster's spec with settings that this version does not support.

    Raises:
        NotImplementedYetError: the message names all of them.
    """
    unsupported = []
    if spec.task_log_driver is not None and spec.task_log_driver.name:
        unsupported.append("a default log driver for all tasks (set it for each service)")
    if unsupported:
        raise NotImplementedYetError(
            "the cluster spec uses options that this version of swarmd does not support: "
            f"{', '.join(unsupported)}; remove them"
        )


def _task(task: TaskSpec) -> Iterator[str]:
    if task.runtime != "container":
        yield f"runtime {task.runtime}"
    driver = task.log_driver
    if driver is not None and driver.name and driver.name not in LOG_DRIVERS:
        yield f"log driver {driver.name} (supported: {', '.join(LOG_DRIVERS)})"


def _container(container: ContainerSpec) -> Iterator[str]:
    if container.isolation not in {"", "default"}:
        yield f"isolation {container.isolation} (Windows only)"
    privileges = container.privileges
    if privileges.apparmor_mode not in {"", "default", "disabled"}:
        yield f"AppArmor mode {privileges.apparmor_mode}"
