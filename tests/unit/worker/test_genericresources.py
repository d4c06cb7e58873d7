"""What containers get of user-defined resources."""

import pytest

from proto.errors import InvalidError
from proto.objects import GenericResource
from worker.options.gpus import gpu_variables
from worker.runtime.api import DeviceMapping
from worker.task.genericresources import gpu_requests, resource_devices, resource_variables


def gpu_settings(resources):
    """Return the result of `gpu_requests`, with the requests as variables for NVIDIA's hook."""
    requests, has_devices = gpu_requests(resources)
    return gpu_variables(requests), has_devices


def test_each_kind_has_a_variable_and_paths_of_devices_open_them():
    """As in Docker: names are joined by commas, the kind is in capitals."""
    given = (
        GenericResource(kind="gpu", value="/dev/nvidia1", is_named=True),
        GenericResource(kind="gpu", value="UUID-2", is_named=True),
        GenericResource(kind="ssd", value="3"),
    )
    assert resource_variables(given) == (
        "DOCKER_RESOURCE_GPU=/dev/nvidia1,UUID-2",
        "DOCKER_RESOURCE_SSD=3",
    )
    assert resource_devices(given) == (DeviceMapping(source="/dev/nvidia1"),)


def named(*names):
    """Return GPUs with these names."""
    return [GenericResource(kind="gpu", value=name, is_named=True) for name in names]


def test_gpus_are_told_to_the_hook_of_their_driver():
    """Which a node can do without if the names are those of devices."""
    variables = ("NVIDIA_VISIBLE_DEVICES=1,0",)
    assert gpu_settings(named("/dev/nvidia1", "/dev/nvidia0")) == (variables, True)
    assert gpu_settings(named("GPU-3a")) == (("NVIDIA_VISIBLE_DEVICES=GPU-3a",), False)
    assert gpu_settings(named("/dev/dri/renderD128")) == ((), True)
    with pytest.raises(InvalidError, match="--node-generic-resource gpu=/dev/nvidia0"):
        gpu_settings([GenericResource(kind="gpu", value="2")])
