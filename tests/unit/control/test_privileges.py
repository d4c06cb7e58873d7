"""Services that want more of the nodes than the cluster allows."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from manager.control import Control
from manager.control.services.submission import Rollback
from proto.containers.hostaccess import (
    DEVICES,
    GPUS,
    NAMESPACES,
    PRIVILEGED,
    Device,
    HostAccess,
    host_access_of,
)
from proto.errors import InvalidError, PreconditionError
from proto.objects import ReplicatedMode

replace = msgspec.structs.replace


async def allow(control: Control, *words: str) -> None:
    """Set the cluster's policy."""
    cluster = control.cluster.get()
    spec = replace(cluster.spec, allowed=words)
    await control.cluster.update(cluster.version, spec)


async def test_the_policy_is_off_and_named_by_the_refusal(control: Control, make_spec: Any):
    """The message has the command that allows what is missing, and keeps what is allowed."""
    spec = make_spec("web", labels={PRIVILEGED: "true", NAMESPACES["pid"]: "host"})
    await allow(control, "devices")

    with pytest.raises(PreconditionError, match="web requests privileged, host-pid") as refused:
        await control.services.create(spec)

    assert refused.value.message.endswith("swarm update --allow privileged,devices,host-pid")
    await allow(control, "privileged", "devices", "host-pid")
    await control.services.create(spec)


async def test_a_stricter_policy_stops_changes_and_ways_back(control: Control, make_spec: Any):
    """What a service has it keeps, and it can be scaled; nothing leads around the policy."""
    await allow(control, "privileged")
    spec = make_spec("web", labels={PRIVILEGED: "true"})
    await control.services.create(spec)
    first = control.services.get("web")
    await allow(control)

    await control.services.update(
        "web", first.version, replace(spec, mode=ReplicatedMode(replicas=5))
    )
    service = control.services.get("web")
    changed = make_spec("web", image="web:2", labels={PRIVILEGED: "true"})
    with pytest.raises(PreconditionError, match="web requests privileged"):
        await control.services.update("web", service.version, changed)
    await control.services.update("web", service.version, make_spec("web"))
    version = control.services.get("web").version
    with pytest.raises(PreconditionError, match="web requests privileged"):
        await control.services.update("web", version, make_spec("web"), rollback=True)
    with pytest.raises(PreconditionError, match="web requests privileged"):
        await control.services.submit(Rollback("web", version, first.spec_version))


async def test_unknown_words_are_refused(control: Control):
    """A typing error allows nothing."""
    with pytest.raises(InvalidError, match="unknown host access 'root': valid values are priv"):
        await allow(control, "root")


async def test_capabilities_need_no_policy(control: Control, make_spec: Any):
    """Docker Swarm takes them from everybody, and so do the files that people have."""
    await control.services.create(make_spec("web", capability_add=("ALL",)))
    assert control.services.get("web").spec.task.container.capability_add == ("ALL",)


def test_the_labels():
    """Devices are written as for `docker run`."""
    labels = {DEVICES: "/dev/fuse, /dev/a:/dev/b, /dev/c:r, /dev/d:/dev/e:rw"}
    assert host_access_of(labels).devices == (
        Device("/dev/fuse", "/dev/fuse", "rwm"),
        Device("/dev/a", "/dev/b", "rwm"),
        Device("/dev/c", "/dev/c", "r"),
        Device("/dev/d", "/dev/e", "rw"),
    )
    assert host_access_of({PRIVILEGED: "false"}) == HostAccess()


def test_gpus_are_written_as_for_single_containers():
    """The policy counts them among the devices."""
    found = {text: host_access_of({GPUS: text}).gpus for text in ("all", "2", "0", "")}
    assert found == {"all": ("all",), "2": ("2",), "0": (), "": ()}
    some = host_access_of({GPUS: '"device=0,GPU-3a"'})
    assert (some.gpus, some.words) == (("/dev/nvidia0", "GPU-3a"), ("devices",))


@pytest.mark.parametrize(
    ("labels", "sentence"),
    [
        ({PRIVILEGED: "yes"}, "swarm.privileged is 'yes': use false or true"),
        ({NAMESPACES["ipc"]: "shareable"}, "use private or host"),
        ({GPUS: "some"}, "invalid GPU request 'some': use all, a number, or device=0,1"),
        ({GPUS: "device=0,0"}, "invalid GPU request"),
        ({DEVICES: "fuse"}, "invalid device 'fuse': use HOST_PATH"),
        ({DEVICES: "/dev/a:/dev/b:rx"}, "invalid device"),
        ({DEVICES: ",".join(f"/dev/tty{i}" for i in range(65))}, "has 65 devices: the limit is 64"),
    ],
)
async def test_labels_without_a_meaning(control: Control, make_spec: Any, labels, sentence: str):
    """They are refused when the service is created, not by its nodes."""
    with pytest.raises(InvalidError, match=sentence):
        await control.services.create(make_spec("web", labels=labels))
