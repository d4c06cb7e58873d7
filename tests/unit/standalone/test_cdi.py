"""Devices that vendors have described in files of the node."""

import json

import pytest

from proto.errors import ConflictError, InvalidError
from proto.ids import ContainerID
from proto.objects import DriverRequest
from worker.runtime.api import ContainerConfig, ContainerHook, DeviceMapping
from worker.standalone.cdi import edits_of, requested, with_devices

JSON = json.dumps(
    {
        "cdiVersion": "0.6.0",
        "kind": "vendor.com/net",
        "containerEdits": {"env": ["VENDOR=1"], "additionalGIDs": [7]},
        "devices": [
            {
                "name": "one",
                "containerEdits": {
                    "deviceNodes": [{"path": "/dev/v1", "hostPath": "/dev/null", "major": 1}],
                    "mounts": [
                        {"hostPath": "/usr/v", "containerPath": "/v", "options": ["ro", "bind"]}
                    ],
                    "hooks": [{"hookName": "createContainer", "path": "/bin/x", "args": ["x"]}],
                },
            },
            {"name": "two", "containerEdits": {"deviceNodes": [{"path": "/dev/v2"}]}},
        ],
    }
).encode()
YAML = b"""
cdiVersion: 0.5.0
kind: vendor.com/net
devices:
- name: two
  containerEdits:
    deviceNodes:
    - path: /dev/other
      permissions: rw
    additionalGids: [0, 44]
"""


def test_what_devices_change():
    """What concerns all devices of a file comes once, and later files count."""
    files = {"/etc/cdi/a.json": JSON, "/var/run/cdi/b.yaml": YAML, "/var/run/cdi/c.json": b"{"}
    edits = edits_of(files, ("vendor.com/net=one", "vendor.com/net=two"))
    made = with_devices(ContainerConfig(id=ContainerID("c"), env=("A=1",)), edits)
    assert made.env == ("A=1", "VENDOR=1")
    assert made.groups == ("7", "44")
    assert made.devices == (
        DeviceMapping("/dev/null", "/dev/v1", "rwm"),
        DeviceMapping("/dev/other", "/dev/other", "rw"),
    )
    (mount,) = made.mounts
    assert (mount.source, mount.target, mount.read_only) == ("/usr/v", "/v", True)
    assert made.hooks == (ContainerHook("createContainer", "/bin/x", ("x",)),)


def test_devices_that_there_are_not():
    """The sentence names them, and a file that may have been meant to describe them."""
    with pytest.raises(ConflictError) as caught:
        edits_of({"/etc/cdi/a.json": b"{"}, ("vendor.com/net=three",))
    assert "unresolvable CDI devices vendor.com/net=three: no file in" in caught.value.message
    assert "/etc/cdi/a.json cannot be read" in caught.value.message
    wrong = DriverRequest(driver="cdi", device_ids=("vendor.com/net",))
    with pytest.raises(InvalidError, match="use VENDOR/CLASS=NAME"):
        requested([wrong])
