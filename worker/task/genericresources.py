"""What a container gets of its node's user-defined resources: variables, devices, GPUs. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.errors import InvalidError
from proto.objects import DriverRequest, GenericResource
from worker.runtime.api import DeviceMapping

_DEVICES = "/dev/"
_NVIDIA = "/dev/nvidia"


def resource_variables(resources: Iterable[GenericResource]) -> tuple[str, ...]:
    """Return a variable for each kind, with its count or its names.

    Source: moby daemon/cluster/executor/container, swarmkit api/genericresource.
    """
    values: dict[str, list[str]] = {}
    for one in resources:
        values.setdefault(f"DOCKER_RESOURCE_{one.kind}".upper(), []).append(one.value)
    return tuple(f"{name}={','.join(some)}" for name, some in sorted(values.items()))


def resource_devices(resources: Iterable[GenericResource]) -> tuple[DeviceMapping, ...]:
    """Return the devices among the resources, which are those with the path of one as their name.

    Whoever has configured the node has given them to services by that, so no policy of the cluster
    has to allow them.
    """
    return tuple(
        DeviceMapping(source=one.value)
        for one in resources
        if one.is_named and one.value.startswith(_DEVICES)
    )


def gpu_requests(resources: Iterable[GenericResource]) -> tuple[tuple[DriverRequest, ...], bool]:
    """Return a task's GPUs as `--gpus` requests them, and whether NVIDIA's hook can be spared.

    It can if all of them are named after their devices, which the container gets in any case.

    Raises:
        InvalidError: the node has a number of GPUs, from which nobody knows which the task has.
    """
    gpus = [one for one in resources if one.kind == "gpu"]
    if not all(one.is_named for one in gpus):
        raise InvalidError(
            "the service requests GPUs, but this node advertises only a GPU count: start swarmd "
            "with the device names, such as --node-generic-resource gpu=/dev/nvidia0"
        )
    names = [one.value.removeprefix(_NVIDIA) for one in gpus]
    known = tuple(name for name in names if not name.startswith(_DEVICES))
    request = DriverRequest(device_ids=known, capabilities=(("gpu",),))
    return (request,) if known else (), all(one.value.startswith(_DEVICES) for one in gpus)
