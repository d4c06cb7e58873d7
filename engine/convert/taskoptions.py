"""Shows the options of a task as those of its container, for `docker inspect`. Pure.

Source: moby daemon/cluster/executor/container/container.go (facts, not code).
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from proto.containers.selinux import selinux_label
from proto.objects import NANOSECONDS, DeviceRequest, Mount, Privileges, StandaloneSpec, TaskSpec
from worker.runtime.api import ContainerConfig


def with_task_options(
    spec: StandaloneSpec, task: TaskSpec, mounts: tuple[Mount, ...], config: ContainerConfig
) -> StandaloneSpec:
    """Add a task's options to those that were derived from its container's config.

    `mounts` are the container's, with expanded templates: first the task's, then the image's.
    """
    container, dns = task.container, task.container.dns_config
    grace_ns, shared = container.stop_grace_period_ns, config.shared_with_host
    host = msgspec.structs.replace(
        spec.host,
        init=container.init,
        sysctls=container.sysctls,
        ulimits=container.ulimits,
        group_add=container.groups,
        nameservers=dns.nameservers,
        search_domains=dns.search,
        dns_options=dns.options,
        extra_hosts=tuple(_extra_hosts(container.hosts)),
        mounts=mounts[: len(container.mounts)],
        security_opt=tuple(_security_options(container.privileges)),
        isolation=container.isolation or "default",
        memory_swappiness=task.resources.memory_swappiness,
        ipc_mode="host" if "ipc" in shared else "",
        pid_mode="host" if "pid" in shared else "",
        uts_mode="host" if "uts" in shared else "",
        devices=tuple(
            DeviceRequest(source=device.source, target=device.target, access=device.access)
            for device in config.devices
        ),
    )
    return msgspec.structs.replace(
        spec,
        host=host,
        healthcheck=container.healthcheck,
        stop_signal=container.stop_signal,
        stop_timeout=None if grace_ns is None else grace_ns // NANOSECONDS,
    )


def _extra_hosts(lines: tuple[str, ...]) -> Iterator[str]:
    for line in lines:
        words = line.split()
        yield from (f"{name}:{words[0]}" for name in words[1:])


def _security_options(privileges: Privileges) -> Iterator[str]:
    if privileges.selinux_disable:
        yield "label=disable"
    yield from (f"label={name}:{value}" for name, value in selinux_label(privileges).items())
    if privileges.seccomp_mode == "unconfined":
        yield "seccomp=unconfined"
    elif privileges.seccomp_profile:
        yield f"seccomp={privileges.seccomp_profile.decode(errors='replace')}"
    if privileges.apparmor_mode == "disabled":
        yield "apparmor=unconfined"
    if privileges.no_new_privileges:
        yield "no-new-privileges=true"
