"""The kept versions of a service, and the way back to one of them."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from manager.control import Control
from manager.control.services.submission import Rollback
from manager.store import Store
from manager.store.tasks.spec_versions import unused_specs
from proto.errors import PreconditionError, SequenceConflictError
from proto.objects import (
    EndpointSpec,
    FileSpec,
    PortConfig,
    PortMode,
    ReplicatedMode,
    SecretReference,
    ServiceSpec,
)
from proto.services.choices import SPECS_KEPT

replace = msgspec.structs.replace


async def change(control: Control, spec: ServiceSpec) -> int:
    """Update the service, and return the number of its version."""
    service = control.services.get(spec.name)
    await control.services.update(spec.name, service.version, spec)
    return control.services.get(spec.name).spec_version


async def go_to(control: Control, number: int) -> None:
    """Return the service `web` to a version."""
    await control.services.submit(Rollback("web", control.services.get("web").version, number))


def images(control: Control) -> list[str]:
    """List the images of the kept versions."""
    return [one.row.spec.task.container.image for one in control.services.history("web")]


async def test_the_newest_versions_are_kept_whoever_uses_them(
    control: Control, store: Store, make_spec: Any
):
    """Of twelve versions ten stay; with a label, as many as it says."""
    await control.services.create(make_spec("web", image="web:0"))
    for number in range(1, 12):
        await change(control, make_spec("web", image=f"web:{number}"))
    service = control.services.get("web")

    assert images(control) == [f"web:{number}" for number in range(11, 1, -1)]
    unused = [row.spec.task.container.image for row in unused_specs(store.view(), service.id)]
    assert sorted(unused) == ["web:0", "web:1"]

    await change(control, replace(service.spec, labels={SPECS_KEPT.label: "2"}))
    assert images(control) == ["web:11", "web:10"]
    assert [one.is_present for one in control.services.history("web")] == [True, False]


async def test_a_version_brings_back_its_template_and_nothing_else(
    control: Control, make_spec: Any
):
    """The replicas, labels and update settings stay, and the present spec is the way back."""
    await control.services.create(make_spec("web", image="web:1"))
    first = control.services.get("web").spec_version
    await change(control, make_spec("web", image="web:2"))
    spec = make_spec("web", image="web:3")
    await change(control, replace(spec, mode=ReplicatedMode(replicas=7), labels={"a": "b"}))

    await go_to(control, first)

    service = control.services.get("web")
    assert service.spec_version == first
    assert service.spec.task.container.image == "web:1"
    assert (service.spec.mode, service.spec.labels) == (ReplicatedMode(replicas=7), {"a": "b"})
    assert service.previous_spec.task.container.image == "web:3"
    assert service.update_status.state == "rollback_started"


async def test_host_ports_belong_to_a_version(control: Control, make_spec: Any):
    """They decide where tasks can be; ports that every node answers are as they are now."""
    host = PortConfig(target_port=80, published_port=8080, publish_mode=PortMode.HOST)
    mesh = PortConfig(target_port=81, published_port=9090)
    spec = replace(make_spec("web"), endpoint=EndpointSpec(ports=(host,)))
    await control.services.create(spec)
    first = control.services.get("web").spec_version
    await change(control, replace(spec, endpoint=EndpointSpec(ports=(mesh,))))

    await go_to(control, first)

    assert control.services.get("web").spec.endpoint.ports == (mesh, host)


async def test_passwords_are_the_present_ones_and_removed_ones_are_missed(
    control: Control, make_spec: Any
):
    """A new content makes no version to go back to; without its secret a version cannot be had."""
    secret_id = await control.secrets.create(FileSpec(name="key", data=b"one"))
    reference = SecretReference(secret_name="key")
    await control.services.create(make_spec("web", image="web:1", secrets=(reference,)))
    first = control.services.get("web").spec_version
    secret = control.secrets.get("key")
    await control.secrets.update("key", secret.version, FileSpec(name="key", data=b"two"))
    assert images(control) == ["web:1"]
    await change(control, make_spec("web", image="web:2"))

    await go_to(control, first)
    (used,) = control.services.get("web").spec.task.container.secrets
    assert (used.secret_id, used.version) == (secret_id, 2)

    await change(control, make_spec("web", image="web:2"))
    await control.secrets.remove("key")
    with pytest.raises(PreconditionError, match=f"version {first} because its secret key was rem"):
        await go_to(control, first)


async def test_forced_updates_push_nothing_out(control: Control, make_spec: Any):
    """Restarting a service ten times is no reason to forget its former images."""
    spec = make_spec("web", image="web:1")
    await control.services.create(spec)
    for number in range(1, 4):
        await change(control, replace(spec, task=replace(spec.task, force_update=number)))

    assert images(control) == ["web:1"]
    assert control.services.history("web")[0].is_present


async def test_ways_back_that_are_refused(control: Control, make_spec: Any):
    """A number that is not kept, the present one, and a service that was changed meanwhile."""
    await control.services.create(make_spec("web"))
    service = control.services.get("web")

    with pytest.raises(PreconditionError, match="version 99 of service web is not in its history"):
        await go_to(control, 99)
    with pytest.raises(PreconditionError, match="web is already at version"):
        await go_to(control, service.spec_version)
    await change(control, make_spec("web", image="web:2"))
    with pytest.raises(SequenceConflictError):
        await control.services.submit(Rollback("web", service.version, service.spec_version))
