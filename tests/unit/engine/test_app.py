"""Requests over the socket, with a small daemon behind."""

from __future__ import annotations

import asyncio
import base64
import logging
import struct
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from engine.server.app import ROUTES
from engine.server.listeners import make_app
from manager.control import AuthSource
from manager.control.services.submission import Rollback, ServiceResult
from proto.errors import (
    InvalidError,
    LockedError,
    ResourceExhaustedError,
    SequenceConflictError,
    UnavailableError,
)
from proto.ids import ContainerID, NodeID, ServiceID, TaskID
from proto.objects import (
    ContainerSpec,
    NodeAvailability,
    NodeSpec,
    RegistryAuth,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskStatus,
)
from proto.sessions.logs import LogRecord
from proto.states import TaskState
from tests.support.containers import container_of
from tests.unit.engine.conftest import FakeBackend
from worker.images.api import ProgressMessage

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.unit.engine.conftest import Served

SECRET = "hunter2-do-not-log"


def with_task(served: Served, *, tty: bool = False) -> Task:
    """Give the daemon a service with a task and two lines of output."""
    service = Service(
        id=ServiceID("s1"),
        spec=ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(tty=tty))),
    )
    task = Task(id=TaskID("t1"), service_id=service.id, slot=1, node_id=NodeID("n1"))
    served.backend.fake_control.services.by_id["s1"] = service
    served.backend.fake_control.tasks.by_id["t1"] = task
    served.backend.records = [
        (task, LogRecord(time_ns=10**18, stream="stdout", data=b"out\n")),
        (task, LogRecord(time_ns=10**18, stream="stderr", data=b"err\n")),
    ]
    return task


async def test_ping_tells_what_clients_negotiate_by(served: Served) -> None:
    """With and without a version in the path, and by HEAD."""
    for method, path in (("GET", "/_ping"), ("HEAD", "/_ping"), ("GET", "/v1.24/_ping")):
        answer = await served.ask(method, path)
        assert answer.status == 200
        assert answer.headers["api-version"] == "1.56"
        assert answer.headers["ostype"] == "linux"
        assert answer.headers["swarm"] == "active/manager"
        assert answer.headers["docker-experimental"] == "false"
        assert answer.body == (b"OK" if method == "GET" else b"")


@pytest.mark.parametrize(
    ("path", "status", "message"),
    [
        ("/nowhere", 404, "page not found"),
        ("/v1.56/nowhere", 404, "page not found"),
        ("/vx/info", 404, "page not found"),
        ("/v1." + "9" * 5000 + "/info", 404, "page not found"),
        ("/v1.99/info", 400, "client version 1.99 is too new"),
        ("/v1.1/info", 400, "client version 1.1 is too old"),
        ("/services/none", 404, "service none not found"),
        ("/v1.56/containers/x/json", 404, "No such container: x"),
        ("/v1.56/containers/x/stats", 404, "No such container: x"),
        ("/v1.56/containers/x/checkpoints", 501, "this command on containers: not supported"),
        ("/volumes/xx", 404, "get xx: no such volume"),
        ("/containers/x/archive?path=/%00", 400, "the request URL contains a null character"),
        ("/networks/x", 404, "network x not found"),
        ("/images/web/json", 404, "No such image: web"),
        ("/services?filters=%7B%22color%22%3A%5B%22red%22%5D%7D", 400, "invalid filter 'color'"),
    ],
)
async def test_errors_are_messages_with_the_right_status(
    served: Served, path: str, status: int, message: str
) -> None:
    """Clients print `message`."""
    answer = await served.ask("GET", path)
    assert status == answer.status
    assert answer.json()["message"].startswith(message)
    assert answer.headers["content-type"].startswith("application/json")


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"{", "the request body is not JSON"),
        (b"[" * 100_000, "the request body is nested too deeply"),
        (rb'{"Name": "a\u0000b"}', "the request body contains a null character"),
        (rb'{"Name": "\\\u0000"}', "the request body contains a null character"),
        (b'{"x":' * 5000 + b"1" + b"}" * 5000, "the request body is nested too deeply"),
        (b"[1]", "the request body is not valid: Expected `object`"),
        (b'{"Mode":{"Replicated":{"Replicas":-1}}}', "$.Mode.Replicated.Replicas"),
        (b'{"Mode":{"Replicated":{"Replicas":1e40}}}', "$.Mode.Replicated.Replicas"),
        (b'{"Mode":{"Replicated":{},"Global":{}}}', "must specify only one service mode"),
        (b'{"TaskTemplate":{"Runtime":"plugin"}}', "task runtime 'plugin' is not supported"),
        (
            b'{"TaskTemplate":{"ContainerSpec":{"Mounts":[{"Type":"npipe","Target":"/x"}]}}}',
            "mount type 'npipe' at /x is not supported: use bind, volume or tmpfs",
        ),
    ],
)
async def test_a_bad_spec_is_refused_by_name(served: Served, body: bytes, message: str) -> None:
    """The sentence leads to the member that is wrong."""
    answer = await served.ask("POST", "/services/create", body)
    assert answer.status == 400
    assert message in answer.json()["message"]


async def test_a_backslash_before_a_number_is_no_null_character(served: Served) -> None:
    """As in a command for `printf`."""
    answer = await served.ask("POST", "/services/create", rb'{"Name": "\\u0000"}')
    assert answer.status == 201


@pytest.mark.parametrize("kind", ["", "text/plain", "application/x-www-form-urlencoded"])
async def test_a_body_of_another_type_is_refused(served: Served, kind: str) -> None:
    """What curl sends without a header is no JSON by its name, as for Docker."""
    answer = await served.ask("POST", "/services/create", b"{}", {"Content-Type": kind})
    assert answer.status == 400
    assert answer.json()["message"].endswith(f"({kind}): must be 'application/json'")


async def test_no_body_is_an_empty_object(served: Served) -> None:
    """With or without a type, as for Docker."""
    for headers in ({}, {"Content-Type": "application/json"}):
        answer = await served.ask("POST", "/volumes/create", b"", headers)
        assert answer.status == 201


@pytest.mark.parametrize(
    "header",
    [
        "\xff",
        base64.b64encode(b"[" * 5_000).decode(),
        base64.b64encode(b'{"username":"\xff"}').decode(),
        base64.b64encode(b'{"x":' * 1_200).decode(),
        base64.b64encode(b"null").decode(),
        "a",
    ],
    ids=range(6),
)
async def test_credentials_of_a_registry_that_are_none_are_refused(
    served: Served, header: str
) -> None:
    """Nested deeply, no UTF-8, no base64: one sentence, which does not repeat what was sent."""
    answer = await served.ask(
        "POST", "/images/create?fromImage=web&tag=1", headers={"X-Registry-Auth": header}
    )
    assert answer.status == 400
    assert "X-Registry-Auth header is not valid" in answer.json()["message"]


async def test_a_refusal_is_printable(served: Served) -> None:
    """What a sentence quotes is spelt out where a terminal would obey it."""
    answer = await served.ask("GET", "/services/%1b%5b2J%c2%9b%ff")
    assert answer.status == 404
    assert answer.json()["message"].isprintable()


async def test_a_large_body_is_refused(served: Served) -> None:
    """Only uploads of images may be large."""
    answer = await served.ask("POST", "/services/create", b" " * (4 * 1024 * 1024 + 1))
    assert answer.status == 413
    assert "larger than" in answer.json()["message"]


async def test_an_upload_may_be_large(served: Served) -> None:
    """`docker load` sends gigabytes; the limit of other bodies does not hold."""
    answer = await served.ask("POST", "/images/load", b"x" * (5 * 1024 * 1024))
    assert answer.status == 200
    assert served.backend.images.uploaded == 5 * 1024 * 1024
    assert answer.json() == {"stream": "Loaded image: web:1\n"}


async def test_a_load_goes_on_without_its_client(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whoever has sent the whole archive may hang up; some clients do, if they load quietly."""
    has_all, may_end, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def load(stream: AsyncIterator[bytes], *, progress: object) -> list[str]:
        del progress
        async for _ in stream:
            pass
        has_all.set()
        await may_end.wait()
        ended.set()
        return ["web:1"]

    monkeypatch.setattr(served.backend.images, "load", load)
    async with asyncio.timeout(60):
        _, writer = await served.open("POST", "/images/load?quiet=1", b"x")
        await has_all.wait()
        writer.close()
        await writer.wait_closed()
        await served.ask("GET", "/_ping")  # by its answer the server has noticed the other's end
        may_end.set()
        await ended.wait()


async def test_a_failed_load_is_a_line_of_the_answer(served: Served) -> None:
    """As with Docker, whose clients look there and not at the status."""
    served.backend.images.load_error = InvalidError("the archive is corrupt")
    answer = await served.ask("POST", "/images/load", b"x")
    assert answer.status == 200
    assert answer.json()["error"] == "the archive is corrupt"


async def test_a_bug_is_logged_and_not_shown(
    served: Served, capsys: pytest.CaptureFixture[str]
) -> None:
    """The traceback is for the operator, the client gets a plain sentence."""
    with_task(served)
    answer = await served.ask("GET", "/services?status=1")
    assert answer.status == 500
    assert "secret-looking" not in answer.json()["message"]
    assert "secret-looking" in "".join(capsys.readouterr())


@pytest.mark.parametrize("path", ["/services/s1/update", "/nodes/n/update", "/swarm/update"])
@pytest.mark.parametrize(
    "query", ["", "?version=", "?version=-1", "?version=x", "?version=" + "9" * 5000]
)
async def test_an_update_needs_the_version_it_was_made_for(
    served: Served, path: str, query: str
) -> None:
    """Without it two writers would overwrite each other."""
    answer = await served.ask("POST", path + query, {})
    assert answer.status == 400
    assert "version" in answer.json()["message"]


async def test_a_service_without_a_name_gets_one(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As in the Engine; a name that is taken is not the user's fault and drawn again."""
    control = served.backend.fake_control
    tried: list[str] = []

    async def submit(creation, **_):
        tried.extend((creation.spec.name, *creation.spare_names))
        return ServiceResult(ServiceID("s9"), [])

    monkeypatch.setattr(control.services, "submit", submit)
    answer = await served.ask("POST", "/services/create", {"TaskTemplate": {}})
    assert (answer.status, answer.json()) == (201, {"ID": "s9", "Warnings": None})
    assert [name.count("_") for name in tried] == [1] + [2] * 9


async def test_a_rollback_ignores_the_body(served: Served) -> None:
    """The client sends a spec all the same."""
    answer = await served.ask("POST", "/services/s1/update?version=7&rollback=previous", {})
    assert answer.status == 200
    assert served.backend.fake_control.calls == [("update_service", Rollback("s1", 7))]


async def test_an_update_names_the_credentials_of_the_service(served: Served) -> None:
    """New ones, none any more, or those that are stored; what the header holds is in no answer."""
    given = RegistryAuth(username="u", password=SECRET, server_address="r.example")
    header = {"username": "u", "password": SECRET, "serveraddress": "r.example"}
    for query, headers in (
        ("", {"X-Registry-Auth": base64.urlsafe_b64encode(msgspec.json.encode(header)).decode()}),
        ("", {"X-Registry-Auth": base64.urlsafe_b64encode(b"{}").decode()}),
        ("", {}),
        ("&registryAuthFrom=previous-spec", {}),
    ):
        answer = await served.ask("POST", f"/services/s1/update?version=7{query}", {}, headers)
        assert (answer.status, answer.json()) == (200, {"Warnings": None})
    auths = served.backend.fake_control.services.auths
    assert auths == [given, None, AuthSource.SPEC, AuthSource.PREVIOUS_SPEC]
    query = "?version=7&registryAuthFrom=elsewhere"
    unknown = await served.ask("POST", f"/services/s1/update{query}", {})
    assert unknown.status == 400
    assert "unsupported registryAuthFrom value" in unknown.json()["message"]


@pytest.mark.parametrize(
    ("error", "status"), [(SequenceConflictError("service", "s1", 1, 2), 500), (LockedError(), 503)]
)
async def test_each_error_has_its_status(
    served: Served, monkeypatch: pytest.MonkeyPatch, error: Exception, status: int
) -> None:
    """As the table of `proto.errors` has it; the Engine's clients look for these."""

    async def refuse(*_: Any, **__: Any) -> None:
        raise error

    monkeypatch.setattr(served.backend.fake_control.services, "submit", refuse)
    answer = await served.ask("POST", "/services/s1/update?version=1", {})
    assert (answer.status, answer.json()["message"]) == (status, str(error))


async def test_self_names_this_node(served: Served) -> None:
    """For every command on nodes, not only for those whose client knows the word."""
    assert (await served.ask("DELETE", "/nodes/self?force=1")).status == 200
    assert (await served.ask("POST", "/nodes/self/update?version=3", {})).status == 200
    assert served.backend.fake_control.calls == [
        ("remove_node", "n1", True),
        ("update_node", "n1", 3, NodeSpec()),
    ]


async def test_outside_a_swarm_the_sentence_is_shown(served: Served) -> None:
    """It names the remedy; lists of what cannot exist are refused too, not empty."""
    served.backend.is_manager = False
    for path in ("/services", "/nodes", "/tasks", "/swarm", "/secrets", "/configs"):
        answer = await served.ask("GET", path)
        assert (answer.status, answer.json()) == (
            503,
            {"message": "This node is not a swarm manager."},
        )
    assert (await served.ask("GET", "/_ping")).headers["swarm"] == "inactive"
    assert (await served.ask("GET", "/containers/json")).json() == []


async def test_credentials_are_passed_and_never_logged(
    served: Served, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    """Neither a good header nor a broken one."""
    caplog.set_level(logging.DEBUG)
    header = {"username": "u", "password": SECRET, "serveraddress": "r.example"}
    encoded = base64.urlsafe_b64encode(msgspec.json.encode(header)).decode()
    reader, writer = await served.open(
        "POST", "/images/create?fromImage=web&tag=1", headers={"X-Registry-Auth": encoded}
    )
    await asyncio.wait_for(served.backend.images.started.wait(), 60)
    assert served.backend.images.auth is not None
    assert served.backend.images.auth.password == SECRET
    assert SECRET not in repr(served.backend.images.auth)
    writer.close()
    broken = {"X-Registry-Auth": SECRET}
    answer = await served.ask("POST", "/images/create?fromImage=web&tag=1", headers=broken)
    assert answer.status == 400
    assert SECRET not in answer.body.decode()
    output = "".join(capsys.readouterr()) + caplog.text
    assert SECRET not in output
    assert encoded not in output
    del reader


async def test_a_pull_ends_with_its_client(served: Served) -> None:
    """Nobody waits for it any more."""
    served.backend.images.steps = [ProgressMessage(status="one"), ProgressMessage(status="two")]
    reader, writer = await served.open("POST", "/images/create?fromImage=web&tag=1")
    async with asyncio.timeout(60):
        await reader.readuntil(b"two")
        writer.close()
        await served.backend.images.cancelled.wait()


async def test_logs_are_frames(served: Served) -> None:
    """Standard output and error keep apart, and the origin comes with `details`."""
    with_task(served)
    answer = await served.ask("GET", "/services/s1/logs?stdout=1&stderr=1&details=1")
    assert answer.headers["content-type"] == "application/vnd.docker.multiplexed-stream"
    origin = (
        b"com.docker.swarm.node.id=n1,com.docker.swarm.service.id=s1,com.docker.swarm.task.id=t1 "
    )
    lines = [(1, origin + b"out\n"), (2, origin + b"err\n")]
    assert answer.body == b"".join(
        struct.pack(">BxxxI", stream, len(data)) + data for stream, data in lines
    )


async def test_details_of_the_log_driver_come_with_the_origin(served: Served) -> None:
    """The origin has the last word where a name is the same."""
    task = with_task(served)
    more = (("com.docker.swarm.task.id", "forged"), ("team", "a b"))
    served.backend.records = [(task, LogRecord(10**18, "stdout", b"out\n", more))]
    answer = await served.ask("GET", "/services/s1/logs?stdout=1&details=1")
    assert b"task.id=t1,team=a+b out\n" in answer.body
    assert b"forged" not in answer.body


async def test_logs_of_a_terminal_are_raw(served: Served) -> None:
    """The client copies them as they are."""
    with_task(served, tty=True)
    answer = await served.ask("GET", "/tasks/t1/logs?stdout=1&stderr=1")
    assert answer.headers["content-type"] == "application/vnd.docker.raw-stream"
    assert answer.body == b"out\nerr\n"


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("", "Bad parameters: you must choose at least one stream"),
        ("?stdout=1&tail=x", "invalid value 'x' for tail"),
        ("?stdout=1&tail=" + "9" * 5000, "invalid value '999"),
        ("?stdout=1&since=x", "invalid value 'x' for since"),
    ],
)
async def test_wrong_log_options_are_refused(served: Served, query: str, message: str) -> None:
    """Before the response begins."""
    with_task(served)
    answer = await served.ask("GET", f"/services/s1/logs{query}")
    assert answer.status == 400
    assert answer.json()["message"].startswith(message)


async def test_following_ends_with_the_client(served: Served) -> None:
    """The work on the nodes is given up."""
    with_task(served)
    reader, writer = await served.open("GET", "/tasks/t1/logs?stdout=1&follow=1&tail=5")
    async with asyncio.timeout(60):
        await reader.readuntil(b"err\n")
        assert not served.backend.logs_closed.is_set()
        writer.close()
        await served.backend.logs_closed.wait()
    assert served.backend.log_options is not None
    assert served.backend.log_options.tail == 5


async def test_following_ends_in_order_with_the_server(served: Served) -> None:
    """The client sees a complete response: the last chunk comes."""
    with_task(served)
    reader, writer = await served.open("GET", "/tasks/t1/logs?stdout=1&follow=1")
    async with asyncio.timeout(60):
        await reader.readuntil(b"err\n")
        await served.listener.close()
        rest = await reader.read()
    writer.close()
    assert rest.endswith(b"0\r\n\r\n")
    assert served.backend.logs_closed.is_set()


async def test_init_passes_everything(served: Served) -> None:
    """What `docker swarm init` may say."""
    body = {
        "ListenAddr": "0.0.0.0:2377",
        "AdvertiseAddr": "192.0.2.1",
        "DataPathPort": 7777,
        "DefaultAddrPool": ["10.20.0.0/16"],
        "SubnetSize": 26,
        "ForceNewCluster": True,
        "Availability": "drain",
        "Spec": {
            "CAConfig": {"ForceRotate": 3},
            "EncryptionConfig": {"AutoLockManagers": True},
            "Raft": {},
        },
    }
    answer = await served.ask("POST", "/swarm/init", body)
    assert (answer.status, answer.json()) == (200, "n1")
    request = served.backend.init_request
    assert request is not None
    assert request.listen_addr == "0.0.0.0:2377"
    assert request.data_path_port == 7777
    assert request.default_addr_pool == ("10.20.0.0/16",)
    assert request.force_new_cluster
    assert request.auto_lock
    assert request.availability.name == "DRAIN"
    assert request.spec.task_history_retention_limit == 5
    assert request.spec.ca_force_rotate == 3


async def test_joining_passes_on_what_was_asked(served: Served) -> None:
    """The addresses and the token reach the daemon, and nothing shows the token."""
    body = {"JoinToken": "x", "RemoteAddrs": ["10.0.0.1:2377"], "Availability": "drain"}
    answer = await served.ask("POST", "/swarm/join", body)
    assert answer.status == 200
    request = served.backend.join_request
    assert request is not None
    assert (request.join_token, request.remote_addrs) == ("x", ("10.0.0.1:2377",))
    assert request.availability is NodeAvailability.DRAIN
    assert "'x'" not in repr(request)


async def test_a_task_s_container_is_described(served: Served) -> None:
    """By its ID, the beginning of one, or its name, on a worker too."""
    served.backend.is_manager = False
    task = Task(id=TaskID("t1"), status=TaskStatus(state=TaskState.RUNNING))
    container = container_of(task, ServiceSpec(name="web"), id=ContainerID("c" * 64))
    served.backend.present_containers = (container,)
    (listed,) = (await served.ask("GET", "/containers/json")).json()
    for name in ("c" * 64, "c" * 12, listed["Names"][0].removeprefix("/")):
        answer = await served.ask("GET", f"/containers/{name}/json")
        found = answer.json()
        assert (found["Id"], found["State"]["Status"]) == ("c" * 64, "running")
        assert (found["Path"], found["Args"]) == ("sleep", ["9"])
    assert (await served.ask("GET", "/containers/d/json")).status == 404


@pytest.mark.parametrize(
    ("path", "barriers"),
    [
        ("/services", 1),
        ("/v1.56/tasks", 1),
        ("/secrets", 1),
        ("/v1.24/configs", 1),
        ("/nodes?consistency=stale", 0),
        ("/info", 0),
        ("/images/json", 0),
    ],
)
async def test_reads_of_the_cluster_are_linearizable_unless_stale_is_asked(
    served: Served, path: str, barriers: int
) -> None:
    """What shows replicated objects waits for a read barrier; nothing else does."""
    await served.ask("GET", path)

    assert barriers == served.backend.barriers


def test_every_read_is_known_as_the_clusters_or_the_nodes_own() -> None:
    """A new kind of object has to be named in either list: the default would be stale reads."""
    own = {
        *("_ping", "containers", "distribution", "events", "exec", "images", "info", "join"),
        *("audit", "checks", "metrics", "openapi", "plugins", "system", "version", "volumes"),
        *("build", "disk", "history", "signin", "usage", "watch"),
    }
    routes = make_app(FakeBackend()).router.routes()
    paths = [
        route.resource.canonical
        for route in routes
        if route.method == "GET" and route.resource is not None
    ]
    served = {path.split("/")[1] for path in paths if not path.startswith(("/v{", "/{"))}

    assert served - own == {r.pattern.split("/")[1] for r in ROUTES if r.consistency.is_linearized}


@pytest.mark.parametrize("error", [UnavailableError, ResourceExhaustedError])
async def test_without_a_quorum_a_read_says_that_it_may_be_stale(served: Served, error) -> None:
    """A header warns, also with a full disk; `consistency=stale` is not warned."""
    served.backend.barrier_error = error("reads cannot be served")

    warned = await served.ask("GET", "/services")
    stale = await served.ask("GET", "/services?consistency=stale")

    assert (warned.status, stale.status) == (200, 200)
    assert warned.headers.get("warning") == '110 swarm "Response is Stale"'
    assert "warning" not in stale.headers
