"""What versions 1.51 to 1.56 of the API have changed: each change on both sides of its version."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import msgspec
import pytest

from engine.convert import older
from engine.convert.container import container_to_json
from engine.convert.network import status_to_json
from engine.convert.stats import stats_to_json
from engine.convert.wire import decoded
from engine.listing.events import container_event, image_event
from engine.listing.journal import JOURNAL
from proto.errors import InvalidError
from proto.ids import ContainerID, ImageID, TaskID
from proto.objects import HostSettings, ServiceSpec, StandaloneSpec, SubnetConfig, Task, TaskStatus
from proto.states import TaskState
from tests.support.containers import container_of
from worker.images.api import Image
from worker.runtime.api import ContainerConfig, ResourceUsage
from worker.task.summary import ContainerSummary

if TYPE_CHECKING:
    from tests.unit.engine.conftest import Served

WEB = ImageID("sha256:web")


def container(name: str = "a", state: TaskState = TaskState.RUNNING, **more: Any) -> Any:
    """Return a container of a task."""
    task = Task(id=TaskID(name), status=TaskStatus(state=state))
    return container_of(task, ServiceSpec(name=name), id=ContainerID(name * 64), **more)


@pytest.fixture
def used(served: Served) -> Served:
    """A node with an image of 10 bytes, of which 4 are shared, and containers of it."""
    served.backend.images.present = (
        Image(id=WEB, size_bytes=10, diff_ids=("d1", "d2")),
        Image(id=ImageID("sha256:idle"), size_bytes=7, diff_ids=("d1",)),
    )
    served.backend.images.layers = {"d1": 4, "d2": 6}
    served.backend.present_containers = (
        container("a", image_id=WEB),
        container("b", TaskState.FAILED, image_id=WEB, health="unhealthy", failing_streak=3),
    )
    served.backend.container_bytes = lambda: {ContainerID("a" * 64): 5, ContainerID("b" * 64): 3}
    return served


async def get(served: Served, path: str) -> Any:
    """Return the JSON of a path."""
    answer = await served.ask("GET", path)
    assert answer.status == 200, answer.body
    return answer.json()


async def test_images_tell_how_many_containers_use_them(used: Served) -> None:
    """Since 1.51; before, the number was never determined."""
    counts = {"sha256:web": 2, "sha256:idle": 0}
    new = await get(used, "/v1.51/images/json")
    assert {one["Id"]: one["Containers"] for one in new} == counts
    old = await get(used, "/v1.50/images/json")
    assert {one["Containers"] for one in old} == {-1}


async def test_the_sums_of_disk_usage(used: Served) -> None:
    """Since 1.52 there are sums; the lists stay for clients that do not ask for details."""
    lists = {"LayersSize", "Images", "Containers", "Volumes", "BuildCache"}
    sums = {"ImageUsage", "ContainerUsage", "VolumeUsage", "BuildCacheUsage"}
    old = await get(used, "/v1.51/system/df?verbose=1")
    assert old.keys() == lists
    assert (old["LayersSize"], len(old["Images"]), len(old["Containers"])) == (10, 2, 2)

    new = await get(used, "/v1.52/system/df")
    assert new.keys() == lists | sums
    assert new["ImageUsage"] == {
        "ActiveCount": 1,
        "TotalCount": 2,
        "Reclaimable": 3,
        "TotalSize": 10,
    }
    assert new["ContainerUsage"] == {
        "ActiveCount": 1,
        "TotalCount": 2,
        "Reclaimable": 3,
        "TotalSize": 8,
    }
    detailed = await get(used, "/system/df?verbose=1&type=container&type=volume")
    assert detailed.keys() == {"ContainerUsage", "VolumeUsage"}
    assert [one["SizeRw"] for one in detailed["ContainerUsage"]["Items"]] == [5, 3]


async def test_lists_of_containers_have_their_health(used: Served) -> None:
    """Since 1.52."""
    new = await get(used, "/v1.52/containers/json?all=1")
    assert [one["Health"] for one in new] == [
        {"Status": "none", "FailingStreak": 0},
        {"Status": "unhealthy", "FailingStreak": 3},
    ]
    assert all("Health" not in one for one in await get(used, "/v1.51/containers/json?all=1"))


@pytest.mark.parametrize(
    ("version", "accept", "kind", "start"),
    [
        ("1.51", "", "application/json", b""),
        ("1.52", "", "application/jsonl", b""),
        ("1.56", "*/*", "application/jsonl", b""),
        ("1.51", "application/x-ndjson", "application/x-ndjson", b""),
        ("1.56", "application/json-seq", "application/json-seq", b"\x1e"),
        ("1.56", "application/json-seq;q=0.5, application/jsonl", "application/jsonl", b""),
        ("1.56", "application/json-seq;q=0, text/html;q=x", "application/jsonl", b""),
    ],
)
async def test_events_come_in_the_form_that_the_client_accepts(
    served: Served, version: str, accept: str, kind: str, start: bytes
) -> None:
    """A client that takes everything gets the form of its version."""
    journal = served.listener._runner.app[JOURNAL]
    journal.add(image_event("pull", "sha256:a", "web:1", now=time.time()))
    headers = {"Accept": accept} if accept else {}
    path = f"/v{version}/events?since=1&until={time.time() + 0.1}"
    answer = await served.ask("GET", path, headers=headers)
    assert answer.headers["content-type"] == kind
    [line] = answer.body.splitlines()
    assert line.startswith(start + b"{")
    assert msgspec.json.decode(line.removeprefix(start))["Action"] == "pull"


async def test_events_cannot_end_before_they_begin(served: Served) -> None:
    """The sentence is Docker's."""
    answer = await served.ask("GET", "/events?since=20&until=10")
    assert answer.status == 400
    sentence = "`since` time (20) cannot be after `until` time (10)"
    assert answer.json()["message"] == sentence


def test_events_of_old_clients_say_things_twice() -> None:
    """Until 1.51 those of containers and images had `status`, `id` and `from`."""
    one = container_event("start", container("a", image="web:1"), {}, now=1.0)
    assert older.event(one, (1, 52)) == one
    former = older.event(one, (1, 51))
    assert {name: former[name] for name in former.keys() - one.keys()} == {
        "status": "start",
        "id": "a" * 64,
        "from": "web:1",
    }
    pulled = image_event("pull", "sha256:a", "web:1", now=1.0)
    assert older.event(pulled, (1, 51)).keys() - pulled.keys() == {"status", "id"}


def test_a_container_has_its_place_on_the_bridge_once() -> None:
    """Until 1.51 it was in the settings of the network, too."""
    places = {"bridge": {"IPAddress": "172.17.0.2", "IPPrefixLen": 16, "Gateway": "172.17.0.1"}}
    one = container("a")
    config = ContainerConfig(id=one.id, argv=("x",))
    new = container_to_json(one, config, places, "/containers/a")
    assert older.container(new, (1, 52)) == new
    assert new["NetworkSettings"].keys() == {"SandboxID", "SandboxKey", "Ports", "Networks"}
    settings = older.container(new, (1, 51))["NetworkSettings"]
    assert (settings["IPAddress"], settings["IPPrefixLen"]) == ("172.17.0.2", 16)
    assert (settings["MacAddress"], settings["Bridge"]) == ("", "")


def test_usage_names_the_operating_system() -> None:
    """For clients that show a container of Windows in another way."""
    one: ContainerSummary = container("a")
    usage = ResourceUsage()
    found = stats_to_json(one, usage, None, node_memory_bytes=1, now=1.0, earlier=0.0)
    assert found["os_type"] == "linux"


async def test_swap_of_services(served: Served) -> None:
    """Since 1.52; older clients could not mean it."""
    resources = {"Limits": {"MemoryBytes": 1 << 20}, "SwapBytes": 0, "memoryswappiness": 10}
    template = {"ContainerSpec": {"Image": "web"}, "Resources": resources}
    for version, expected in (("1.51", (None, None)), ("1.52", (0, 10))):
        body = {"Name": f"web{version[-1]}", "TaskTemplate": template}
        answer = await served.ask("POST", f"/v{version}/services/create", body)
        shown = await get(served, f"/v{version}/services/{answer.json()['ID']}")
        found = shown["Spec"]["TaskTemplate"]["Resources"]
        assert (found.get("SwapBytes"), found.get("MemorySwappiness")) == expected


@pytest.mark.parametrize(
    ("subnet", "addresses", "used", "free"),
    [
        (SubnetConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"), (), 3, 253),
        (SubnetConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"), ("10.0.1.9/24",), 4, 252),
        (SubnetConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"), ("10.0.2.9/24", ""), 3, 253),
        (
            SubnetConfig(subnet="10.0.1.0/24", gateway="10.0.1.1", ip_range="10.0.1.64/26"),
            ("10.0.1.9/24", "10.0.1.65/24"),
            5,
            63,
        ),
        (SubnetConfig(subnet="fd00::/64", gateway="fd00::1"), ("fd00::9/64",), 3, 2**64 - 3),
        (SubnetConfig(subnet="fd00::/48"), (), 1, 2**64 - 1),
    ],
)
def test_addresses_of_a_network(
    subnet: SubnetConfig, addresses: tuple[str, ...], used: int, free: int
) -> None:
    """Those that nobody may have count as used; numbers are limited to 64 bits."""
    found = status_to_json([subnet], addresses)["IPAM"]["Subnets"]
    assert found == {subnet.subnet: {"IPsInUse": used, "DynamicIPsAvailable": free}}


def test_a_mac_address_for_the_whole_container() -> None:
    """Since 1.52 it is refused by Docker's sentence; before, by one that says what is missing."""
    body = {"Image": "web", "macaddress": "02:42:ac:11:00:02"}
    assert older.check_new_container(body, (1, 51)) == []
    with pytest.raises(InvalidError, match="container-wide MAC address no longer supported"):
        older.check_new_container(body, (1, 52))


def test_ports_without_a_place_are_warned_of() -> None:
    """Since 1.52."""
    bindings = {"80/tcp": [], "81/tcp": [{"HostPort": "81"}], "82/tcp": None}
    body = {"HostConfig": {"PortBindings": bindings}}
    assert older.check_new_container(body, (1, 51)) == []
    [warning] = older.check_new_container(body, (1, 52))
    assert "an empty list of port-bindings: 80/tcp, 82/tcp." in warning
    for other in ({}, {"HostConfig": None}, {"HostConfig": {"PortBindings": 3}}, [], "x"):
        assert older.check_new_container(other, (1, 56)) == []


def test_what_old_requests_did_not_have() -> None:
    """A member that came later is passed over, however it is written."""
    connect = {"Container": "a", "EndpointConfig": {"macAddress": "02:42:ac:11:00:02"}}
    assert older.body_of("connect", connect, (1, 44)) == connect
    assert older.body_of("connect", connect, (1, 43)) == {"Container": "a", "EndpointConfig": {}}
    update = {"Memory": 1, "BlkioDeviceReadBps": [{"Path": "/dev/sda", "Rate": 1}]}
    assert older.body_of("update", update, (1, 55)) == update
    assert older.body_of("update", update, (1, 54)) == {"Memory": 1}
    create = {"HostConfig": {"Umask": 63}}
    assert older.body_of("container", create, (1, 56)) == create
    assert older.body_of("container", create, (1, 55)) == {"HostConfig": {}}


def test_a_umask_is_a_number_of_three_octal_digits() -> None:
    """Others are refused, and none is the runtime's own."""
    assert decoded({"HostConfig": {"Umask": 0}}, StandaloneSpec).host.umask == 0
    assert decoded({"HostConfig": {}}, StandaloneSpec).host.umask is None
    with pytest.raises(InvalidError, match=r"<= 511.*Umask"):
        decoded({"HostConfig": {"Umask": 512}}, StandaloneSpec)


async def test_containers_are_found_by_their_annotations(served: Served) -> None:
    """Since 1.56; before, there was no such filter."""
    spec = StandaloneSpec(host=HostSettings(annotations={"tier": "front"}))
    own = msgspec.structs.replace(container("a"), spec=spec)
    served.backend.present_containers = (own, container("b"))
    for text, count in (("tier", 1), ("tier=front", 1), ("tier=back", 0)):
        filters = quote(msgspec.json.encode({"annotation": [text]}).decode())
        assert len(await get(served, f"/v1.56/containers/json?filters={filters}")) == count
        refused = await served.ask("GET", f"/v1.55/containers/json?filters={filters}")
        assert (refused.status, refused.json()["message"]) == (400, "invalid filter 'annotation'")


async def test_options_of_images(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """Attestations came with 1.55, and identities, which need manifests, with 1.54."""
    monkeypatch.setattr(served.backend.images, "resolve", lambda _ref: Image(id=WEB))
    assert await get(served, "/v1.55/images/web/attestations") == []
    assert (await served.ask("GET", "/v1.54/images/web/attestations")).status == 404
    assert (await served.ask("GET", "/v1.54/images/json?identity=1")).status == 400
    for path in ("/v1.54/images/json?identity=1&manifests=1", "/v1.53/images/json?identity=1"):
        assert await get(served, path) == []


async def test_a_prune_tells_what_it_removes(served: Served, tmp_path: Any) -> None:
    """Since 1.56, if the client asks for it; the report comes last, and is the same."""
    for version, query, is_stream in (("1.56", "?stream=1", True), ("1.55", "?stream=1", False)):
        served.backend.volumes = type(served.backend.volumes)(tmp_path / version)
        served.backend.volumes.create("x" * 64, now=1.0, labels={"com.docker.volume.anonymous": ""})
        answer = await served.ask("POST", f"/v{version}/volumes/prune{query}")
        report = {"VolumesDeleted": ["x" * 64], "SpaceReclaimed": 0}
        if not is_stream:
            assert answer.json() == report
            continue
        assert answer.headers["content-type"] == "application/jsonl"
        lines = [msgspec.json.decode(line) for line in answer.body.splitlines()]
        assert lines == [{"status": "Deleted", "id": "x" * 64}, {"aux": report}]


@pytest.mark.parametrize(
    ("settings", "of_node", "shown"),
    [
        ({}, "swarm-default", "swarm-default"),
        ({"is_privileged": True}, "swarm-default", "unconfined"),
        ({"apparmor": "mine"}, "swarm-default", "mine"),
        ({}, "", ""),
    ],
)
def test_inspect_shows_the_apparmor_profile(settings: dict, of_node: str, shown: str) -> None:
    """It is empty on a node without AppArmor."""
    one = container("a")
    config = ContainerConfig(id=one.id, argv=("x",), **settings)
    described = container_to_json(one, config, {}, "/containers/a", apparmor_profile=of_node)
    assert described["AppArmorProfile"] == shown
