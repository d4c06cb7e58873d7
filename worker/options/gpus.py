"""Translates requests for GPUs (`--gpus`) into what NVIDIA's hook reads. Pure.

Source: moby daemon/nvidia_linux.go and daemon/devices.go (facts, not code); the user guide of
NVIDIA's container toolkit, "Environment variables".
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from proto.errors import InvalidError
from proto.objects import DriverRequest

CDI_DRIVER = "cdi"
_DRIVER_CAPABILITIES = ("compat32", "compute", "display", "graphics", "utility", "video")
_CAPABILITIES = frozenset({"gpu", "nvidia", *_DRIVER_CAPABILITIES})


def gpu_variables(requests: Sequence[DriverRequest]) -> tuple[str, ...]:
    """Return the variables by which the hook knows a container's GPUs; none without a request.

    Raises:
        InvalidError: no driver can do what is asked for, or the request contradicts itself. The
            messages are Docker's.
    """
    variables: list[str] = []
    for one in requests:
        if one.driver == CDI_DRIVER:
            continue
        if one.count and one.device_ids:
            raise InvalidError("cannot set both Count and DeviceIDs on device request")
        fitting = (each for each in one.capabilities if _CAPABILITIES.issuperset(each))
        chosen = next(fitting, None)
        if one.driver not in {"", "nvidia"} or chosen is None:
            raise no_driver(one)
        if one.device_ids or one.count:
            devices = one.device_ids or tuple(map(str, range(one.count))) or ("all",)
            variables.append(f"NVIDIA_VISIBLE_DEVICES={','.join(devices)}")
        wanted = [name for name in chosen if name in _DRIVER_CAPABILITIES]
        if wanted:
            variables.append(f"NVIDIA_DRIVER_CAPABILITIES={','.join(wanted)}")
    return tuple(variables)


def no_driver(request: DriverRequest) -> InvalidError:
    """Return the error for a request that no driver of the node takes."""
    asked = msgspec.json.encode(request.capabilities).decode().replace('"', "").replace(",", " ")
    return InvalidError(
        f'could not select device driver "{request.driver}" with capabilities: {asked}'
    )
