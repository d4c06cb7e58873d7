"""/containers/json over HTTP: which containers of the node are shown."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from unittest import mock
from urllib.parse import quote

import msgspec
import pytest

from engine.interfaces.backend import ContainerPlace
from proto.errors import NotFoundError, UnavailableError
from proto.ids import ContainerID, ImageID, NetworkID, TaskID
from proto.objects import (
    Mount,
    Network,
    NetworkSpec,
    PortConfig,
    ServiceSpec,
    SubnetConfig,
    Task,
    TaskStatus,
)
from proto.states import TaskState
from tests.support.containers import container_of
from worker.images.api import Image

if TYPE_CHECKING:
    from tests.unit.engine.conftest import Served

BASE = Image(id=ImageID("sha256:base"), diff_ids=("d1",))
WEB = Image(id=ImageID("sha256:web"), diff_ids=("d1", "d2"))
HTTP = PortConfig(target_port=80, published_port=8080)
DATA = Mount(source="data", target="/var/data")
OTHER = Image(id=ImageID("sha256:other"), diff_ids=("d3",))


@pytest.fixture
def containers(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give a worker four containers, the newest last in the alphabet."""

    def made(name: str, state: TaskState, exit_code: int | None = None, **changes: Any) -> Any:
        status = TaskStatus(state=state, exit_code=exit_code, host_ports=changes.pop("ports", ()))
        task = Task(id=TaskID(name), created_at=float(ord(name)), status=status)
        return container_of(task, ServiceSpec(name=name), id=ContainerID(name * 64), **changes)

    served.backend.is_manager = False
    served.backend.present_containers = (
        made("a", TaskState.RUNNING, health="healthy", image_id=WEB.id),
        made("b", TaskState.RUNNING, image_id=OTHER.id, ports=(HTTP,), mounts=(DATA,)),
        made("c", TaskState.FAILED, 3, image_id=WEB.id),
        made("d", TaskState.COMPLETE, 0, image_id=BASE.id),
    )
    images = {"base": BASE, "web": WEB, "other": OTHER}

    def resolve(ref: str) -> Image:
        if ref not in images:
            raise NotFoundError("image", ref)
        return images[ref]

    served.backend.images.present = tuple(images.values())
    monkeypatch.setattr(served.backend.images, "resolve", resolve)


@pytest.mark.usefixtures("containers")
@pytest.mark.parametrize(
    ("query", "filters", "expected"),
    [
        ("", {}, "ba"),
        ("all=1", {}, "dcba"),
        ("limit=3", {}, "dcb"),
        ("", {"volume": ["data"]}, "b"),
        ("", {"volume": ["/var/data"]}, "b"),
        ("", {"volume": ["dat"]}, ""),
        ("", {"publish": ["8080"]}, "b"),
        ("", {"publish": ["1", "8000-8080/tcp"]}, "b"),
        ("", {"publish": ["8080/udp"]}, ""),
        ("limit=-1", {}, "ba"),
        ("all=1", {"exited": ["3"]}, "c"),
        ("all=1", {"exited": ["0", "3"]}, "dc"),
        ("", {"exited": ["3"]}, ""),
        ("", {"health": ["healthy"]}, "a"),
        ("all=1", {"health": ["none"]}, "dcb"),
        ("", {"status": ["exited"]}, "dc"),
        ("all=1", {"ancestor": ["base"]}, "dca"),
        ("all=1", {"ancestor": ["web"]}, "ca"),
        ("all=1", {"ancestor": ["gone"]}, ""),
        ("all=1", {"is-task": ["false"]}, ""),
    ],
)
async def test_which_containers_are_listed(
    served: Served, query: str, filters: Any, expected: str
) -> None:
    """The newest first, on a worker as on a manager."""
    text = quote(msgspec.json.encode(filters).decode())
    answer = await served.ask("GET", f"/containers/json?{query}&filters={text}")
    assert "".join(one["Id"][0] for one in answer.json()) == expected


@pytest.mark.parametrize(
    ("query", "sentence"),
    [
        ("limit=x", "invalid limit 'x'"),
        ('filters={"exited":["x"]}', "invalid filter 'exited=x'"),
        ('filters={"health":["x"]}', "invalid filter 'health=x'"),
        ('filters={"status":["x"]}', "invalid filter 'status=x'"),
        ('filters={"publish":["x"]}', "invalid filter 'publish=x'"),
        ('filters={"before":["x"]}', "invalid filter 'before'"),
    ],
)
async def test_what_is_not_understood_is_refused(served: Served, query: str, sentence: str) -> None:
    """Instead of an answer to another question."""
    answer = await served.ask("GET", f"/containers/json?{quote(query, safe='=')}")
    assert answer.status == 400
    assert answer.json()["message"].startswith(sentence)


@pytest.mark.usefixtures("containers")
async def test_the_networks_of_containers(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each container shows its addresses, and is found by its network's name or ID."""
    subnets = (SubnetConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"),)
    app = Network(id=NetworkID("net1"), spec=NetworkSpec(name="app"), subnets=subnets)
    place = ContainerPlace(
        container_id=ContainerID("a" * 64),
        name="a.1",
        endpoint_id="e1",
        mac="02:42:0a:00:01:05",
        addresses=("10.0.1.5/24", "fd00::5/64"),
    )
    other = Network(id=NetworkID("net2"), spec=NetworkSpec(name="other"))
    map_places = mock.Mock(return_value={"net1": (place,)})
    monkeypatch.setattr(served.backend.node_networks, "here", lambda: (app, other))
    monkeypatch.setattr(served.backend.node_networks, "map_places", map_places)
    await served.ask("GET", "/containers/json")
    assert map_places.call_count == 1, "one pass over the containers serves all networks"
    for wanted in ("app", "net1"):
        text = quote(msgspec.json.encode({"network": [wanted]}).decode())
        (found,) = (await served.ask("GET", f"/containers/json?filters={text}")).json()
        assert found["Id"][0] == "a"
    (shown,) = found["NetworkSettings"]["Networks"].items()
    assert shown[0] == "app"
    assert (shown[1]["IPAddress"], shown[1]["IPPrefixLen"]) == ("10.0.1.5", 24)
    assert (shown[1]["Gateway"], shown[1]["GlobalIPv6Address"]) == ("10.0.1.1", "fd00::5")
    answer = await served.ask("GET", "/containers/json?filters=" + quote('{"network":["none"]}'))
    assert answer.json() == []


@pytest.mark.usefixtures("containers")
async def test_containers_are_listed_before_their_networks_are_known(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Right after the daemon's start, or while the kernel refuses its networks."""

    def here() -> None:
        raise UnavailableError("the node's overlay networks are not started")

    monkeypatch.setattr(served.backend.node_networks, "here", here)
    assert len((await served.ask("GET", "/containers/json")).json()) == 2
    assert (await served.ask("GET", "/system/df")).status == 200


@pytest.mark.usefixtures("containers")
async def test_disk_usage_of_one_kind(served: Served) -> None:
    """The others are not measured."""
    answer = (await served.ask("GET", "/system/df?type=container&type=build-cache")).json()
    assert len(answer["Containers"]) == 4
    assert (answer["Images"], answer["Volumes"], answer["BuildCache"]) == (None, None, [])
    refused = await served.ask("GET", "/system/df?type=network")
    assert (refused.status, refused.json()["message"][:28]) == (400, "unknown object type: network")
