"""Turns and limits of requests behind the gate. The tests compare order, not time."""

import asyncio
import contextlib
import threading
import time
from types import SimpleNamespace

import aiohttp
import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from engine.convert.service import service_to_json
from engine.fairness import admission, limits, tasklogs
from engine.fairness.admission import Admission, identify_caller, run_in_thread
from engine.fairness.lanes import Lane, Ticket
from engine.gate.call import CALL, Call
from engine.gate.route import Route
from engine.gate.targets import DAEMON, listed
from engine.http.monitoring.figures import ApiFigures
from engine.http.requests import json_response
from engine.interfaces.principal import Principal
from engine.listing.lists import WrittenServices, list_response
from engine.server.pipeline import install_gate
from proto.errors import TooManyRequestsError
from tests.unit.engine.test_lists import service

LIMIT = 20


async def until(condition):
    """Wait for a condition."""
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 -- any condition
            await asyncio.sleep(0.001)


def block_loop():
    """Use up a slice of the bulk lane."""
    time.sleep(0.002)


class Api:
    """Handlers behind the gate, and their client. A header names the caller."""

    def __init__(self):
        self.figures = ApiFigures()
        self.released, self.threads_released = asyncio.Event(), threading.Event()
        self.entered, self.tasks = [], []
        self.session = None

    async def admit(self, request, handler):
        """Authenticate the caller."""
        request[CALL].principal = Principal("client", request.headers["Caller"])
        return await handler(request)

    async def hang(self, request):
        """Answer, on request only when released."""
        if "hang" in request.query:
            self.entered.append(request.path)
            await self.released.wait()
        return json_response({})

    async def list_rows(self, request):
        """List numbers slowly."""

        def convert(part):
            block_loop()
            return list(part)

        return await list_response(request, range(int(request.query["rows"])), convert)

    async def compute(self, request):
        """Wait in a thread."""

        def work():
            self.entered.append(request.headers["Caller"])
            return self.threads_released.wait(60)

        return json_response(await run_in_thread(request, work))

    async def ask(self, path, caller="ann", method="GET"):
        """Send a request and read its response."""
        async with self.session.request(method, path, headers={"Caller": caller}) as response:
            await response.read()
            return response

    def start(self, count, path, caller="ann"):
        """Send requests in the background."""
        self.tasks += [asyncio.create_task(self.ask(path, caller)) for _ in range(count)]

    async def disconnect(self):
        """Abandon those, and wait until the server has noticed."""
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        await until(lambda: self.figures.in_progress == 0)


@pytest.fixture
async def api(tmp_path, monkeypatch):
    """Serve the handlers with a small limit."""
    monkeypatch.setattr(limits, "_REQUESTS_MAX", LIMIT)
    api, app, path = Api(), web.Application(), str(tmp_path / "s")
    routes = [
        Route("GET", "/thing", api.hang, "thing.inspect", DAEMON),
        Route("POST", "/thing", api.hang, "thing.create", DAEMON),
        Route("GET", "/stream", api.hang, "thing.logs", DAEMON, is_stream=True),
        Route("GET", "/things", api.list_rows, "thing.list", listed("thing")),
        Route("GET", "/report", api.compute, "thing.list", listed("thing")),
    ]
    install_gate(app, routes, api.admit, admission=Admission(api.figures))
    runner = web.AppRunner(app, handler_cancellation=True)
    await runner.setup()
    await web.UnixSite(runner, path).start()
    connector = aiohttp.UnixConnector(path, limit=0)
    async with aiohttp.ClientSession("http://swarm", connector=connector) as api.session:
        yield api
        api.threads_released.set()
        await api.disconnect()
    await runner.cleanup()


async def test_a_request_over_the_limit_gets_429_and_others_are_served(api):
    """Requests that only wait block nobody, and disconnecting frees their places."""
    api.start(LIMIT, "/thing?hang")
    await until(lambda: len(api.entered) == LIMIT)
    rejected = await api.ask("/v1.45/thing")
    assert (rejected.status, rejected.headers["Retry-After"]) == (429, "1")
    assert f"{LIMIT} in progress for GET /thing" in (await rejected.json())["message"]
    assert (api.figures.rejections, api.figures.in_progress) == (1, LIMIT)
    assert (await api.ask("/thing", "bob")).status == 200
    assert (await api.ask("/thing", method="POST")).status == 200
    await api.disconnect()
    assert (await api.ask("/thing")).status == 200


async def test_streams_do_not_count(api):
    """There may be more of them than the limit."""
    api.start(3 * LIMIT, "/stream?hang")
    await until(lambda: len(api.entered) == 3 * LIMIT)
    assert api.figures.in_progress == 0


async def test_restricted_caller_gets_a_share_of_the_streams(api, monkeypatch):
    """Its other requests are served, and so are others' streams."""
    monkeypatch.setattr(admission, "is_limited", lambda call: call.principal.id != "root")
    share = admission.STREAMS_MAX // 2
    api.start(share, "/stream?hang")
    api.start(share + 1, "/stream?hang", "root")
    await until(lambda: len(api.entered) == 2 * share + 1)
    rejected = await api.ask("/stream")
    assert (rejected.status, "too many streams" in await rejected.text()) == (429, True)
    assert (await api.ask("/thing")).status == (await api.ask("/stream", "bob")).status == 200
    api.released.set()
    await asyncio.gather(*api.tasks)
    assert (await api.ask("/stream")).status == 200


async def test_restricted_caller_gets_a_share_of_the_task_logs_of_a_node(monkeypatch):
    """Each task's ID here begins with the letter of its node."""

    async def task_logs(task_ids, _options):
        yield task_ids[0]

    tasks = SimpleNamespace(get=lambda task_id: SimpleNamespace(node_id=task_id[0]))
    control = SimpleNamespace(view=lambda: SimpleNamespace(tasks=tasks))
    backend = SimpleNamespace(node_id="m", task_logs=task_logs, control=lambda: control)
    monkeypatch.setattr(tasklogs, "container_backend_of", lambda _request: backend)
    app = web.Application()
    app[admission.ADMISSION] = Admission(ApiFigures())

    async def begin(caller, node, count, *, is_restricted=True):
        request = make_mocked_request("GET", "/", app=app)
        call = request[CALL] = Call(None)
        call.principal, call.is_restricted = Principal("user", caller), is_restricted
        lines = tasklogs.read_task_logs(request, [f"{node}{i}" for i in range(count)], None)
        stack.push_async_callback(lines.aclose)
        return await anext(lines)

    async with contextlib.AsyncExitStack() as stack:
        await begin("bob", "a", tasklogs.NODE_LOGS_MAX // 2)
        with pytest.raises(TooManyRequestsError, match="too many tasks"):
            await begin("bob", "a", 1)
        assert [await begin("bob", "b", 1), await begin("ann", "a", 100)] == ["b0", "a0"]
        assert await begin("root", "a", 1000, is_restricted=False) == "a0"
    assert app[admission.ADMISSION].task_logs == {}


async def test_a_write_and_another_callers_list_overtake_endless_lists(api):
    """The lane also survives requests that are cancelled while they wait."""
    api.start(LIMIT, f"/things?rows={10**9}")
    await until(lambda: api.figures.in_progress == LIMIT)
    assert (await api.ask("/thing", method="POST")).status == 200
    assert await (await api.ask("/things?rows=300", "bob")).json() == list(range(300))
    await api.disconnect()
    assert await (await api.ask("/things?rows=50")).json() == list(range(50))


async def test_a_caller_gets_no_more_threads_by_disconnecting(api):
    """Another caller still gets one."""
    api.start(5, "/report")
    await until(lambda: len(api.entered) == 2)
    await api.disconnect()
    api.start(5, "/report")
    await until(lambda: api.figures.in_progress == 5)
    api.start(1, "/report", "bob")
    await until(lambda: "bob" in api.entered)
    assert api.entered == ["ann", "ann", "bob"]
    api.threads_released.set()
    assert {response.status for response in await asyncio.gather(*api.tasks[5:])} == {200}


async def test_other_work_runs_between_any_two_steps_that_fill_a_slice(monkeypatch):
    """This is what keeps heartbeats on time."""
    lane, order, now = Lane(0.001, 2), [], [0.0]

    async def work(ticket):
        for _ in range(3):
            await ticket.take_turn()
            now[0] += 0.002
            order.append("r")

    async def serve(number):
        with contextlib.closing(Ticket(lane, number, limits.Flow(str(number), ""), "")) as ticket:
            await ticket.measure(work(ticket))

    with monkeypatch.context() as patch:
        patch.setattr(asyncio.get_running_loop(), "time", lambda: now[0])
        requests = asyncio.gather(*map(serve, range(50)))
        while not requests.done():
            order.append(".")
            await asyncio.sleep(0)
    assert order.count("r") == 150
    assert "rr" not in "".join(order)
    assert "r.r" not in "".join(order)


def test_a_caller_is_an_account_a_machines_user_or_a_network():
    """More tokens, processes or IPv6 addresses give no greater share."""

    def identify(*fields, via="", **more):
        call = Call(None)
        call.principal, call.via = Principal(*fields, **more), via
        return identify_caller(call)

    assert identify("user", "a", credential="token:1") == identify("user", "a", via="m2")
    assert identify("user", "a", via="m2") != identify("user", "b", via="m2")
    assert identify("local", "0", source="unix:1") == identify("local", "0", source="unix:2")
    assert identify("local", "0") != identify("local", "0", via="m2")
    assert identify("anonymous", source="fd00::1") == identify("anonymous", source="fd00::2")
    assert identify("anonymous", source="10.0.0.1") != identify("anonymous", source="10.0.0.2")


def test_the_status_of_a_service_is_not_kept_with_its_json():
    """Tasks change while the service stays the same."""
    written, row = WrittenServices(), service("a")
    plain = msgspec.json.decode(msgspec.json.encode(service_to_json(row)))
    for status in ({"RunningTasks": 0}, {"RunningTasks": 1}):
        found = msgspec.json.decode(written.json_of(row, status))
        assert found == plain | {"ServiceStatus": status}
    assert msgspec.json.decode(written.json_of(row)) == plain
