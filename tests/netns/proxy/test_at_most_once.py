"""How often a request reaches tasks that fail it, with a client that repeats what it may."""

import asyncio
import itertools
import json
from urllib.parse import urljoin

import pytest

from proto.routing.proxy import ProxyConfig
from tests.netns.proxy.faults import FAULTS, HTTP2_FAULTS, FaultyTasks
from tests.netns.proxy.harness import DEADLINE_SECONDS, until
from tests.support import needs
from worker.proxy import pools

pytestmark = pytest.mark.netns

PROTOCOLS = ("--http1.1", "--http2")
REQUESTS = {
    "GET": (),
    "PUT": ("-X", "PUT", "-d", "x"),
    "POST": ("-d", "x"),
    "PATCH": ("-X", "PATCH", "-d", "x"),
    "upload": ("-H", "Expect:", "--data-binary", "@large"),
}


@pytest.fixture(params=["logged", "pooled"])
async def tasks(site, request, monkeypatch):
    """Faulty tasks behind the proxy, which uses its pools only without the access log."""
    monkeypatch.setattr(pools, "_SHORT_TIMEOUT_SECONDS", 0)
    site.config = ProxyConfig(has_access_log=request.param == "logged")
    (site.directory / "large").write_bytes(bytes(1 << 21))
    async with FaultyTasks().running() as running:
        await site.serve(
            running.servers,
            web="shop.test:8000,timeout=1h slow.test:8000,timeout=1s",
            rpc="rpc.test:8000,protocol=h2c",
        )
        yield running
        await site.proxy.apply(None)


async def start_curl(site, protocol, url, options=(), *, is_first=True):
    """Start a request, which is the first on its connection or follows one that succeeds."""
    common = (protocol, "-sk", "-m", str(DEADLINE_SECONDS), "--connect-to", "::127.0.0.1:")
    common += ("-o", "/dev/null")
    before = () if is_first else (*common, urljoin(url, "/"), "--next")
    return await asyncio.create_subprocess_exec(
        *(needs.program("curl"), *before, *common, *options, "-w", "%{http_code}", url),
        stdout=asyncio.subprocess.PIPE,
        cwd=site.directory,
        env={},
    )


async def status_of(process):
    """Return the status that curl got, or "broken" without a complete response."""
    output = (await process.communicate())[0]
    return "broken" if process.returncode else int(output)


@pytest.mark.capability("a request runs at most once")
async def test_every_fault_with_every_client(site, tasks):
    """An idempotent one without an answer is repeated once. Each attempt is counted and logged."""
    actual, expected, limit = {}, {}, asyncio.Semaphore(20)

    async def attempt(fault, protocol, kind, is_first):
        path = f"/{fault}/{kind}{protocol}-{is_first}"
        url = f"https://{'slow' if fault == 'silent' else 'shop'}.test{path}"
        async with limit:
            curl = await start_curl(site, protocol, url, REQUESTS[kind], is_first=is_first)
            actual[path] = (await status_of(curl), tasks.received[path])
        status = {"partial": "broken", "silent": 504}.get(fault, 502)
        is_repeated = status == 502 and fault != "gateway" and kind in ("GET", "PUT")
        expected[path] = (status, 2 if is_repeated else 1)

    cases = itertools.product(FAULTS, PROTOCOLS, REQUESTS, (True, False))
    await asyncio.gather(*itertools.starmap(attempt, cases))
    for path, (status, count) in actual.items():
        # curl may notice that it cannot go on sending before it reads the response.
        if path.startswith("/unread") and "GET" not in path and status == "broken":
            actual[path] = (502, count)
        # The proxy may see the break before it has passed the response's head on.
        if path.startswith("/partial") and status == 502:
            actual[path] = ("broken", count)
    assert {path: got for path, got in actual.items() if got != expected[path]} == {}
    attempts = {path: count for path, (_, count) in expected.items()}

    def logged():
        lines = (site.directory / "state/access.log").read_text().splitlines()
        return [entry for entry in map(json.loads, lines) if entry["path"] != "/"]

    if site.config.has_access_log:
        await until(lambda: len(logged()) >= sum(attempts.values()))
        failed = [
            entry["path"]
            for entry in logged()
            if entry["termination"] != "--" or entry["status"] == 502
        ]
        assert {path: failed.count(path) for path in attempts} == attempts
    errors = sum(row.errors for row in await site.proxy.counters() if row.task_id)
    assert errors >= sum(attempts.values())


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_failed_post_on_a_used_connection_is_counted(site, protocol):
    """In one hop, HAProxy 2.6 would hide it from alerts and from an update's comparison."""
    await site.serve(["web.1"], web="shop.test:8000")
    url = "https://shop.test/crash"
    curl = await start_curl(site, protocol, url, REQUESTS["POST"], is_first=False)
    assert await status_of(curl) == 502
    # With HAProxy 3.0 it counts twice.
    assert sum(row.errors for row in await site.proxy.counters() if row.task_id) in (1, 2)


@pytest.mark.usefixtures("tasks")
async def test_responses_without_a_length_or_a_body_are_complete(site):
    """Only one that breaks off is an error over HTTP/2. A connection has at most 100 streams."""
    curl = await start_curl(site, "--http2", "https://shop.test/unframed/0", ("--head",))
    assert await status_of(curl) == 200
    for path, sizes in (("/unframed/20000000", b"20000000,"), ("/ok/[1-150]", b"2," * 150)):
        command = (needs.program("curl"), "--http2", "-sk", "--fail-early", "-o", "/dev/null")
        curl = await asyncio.create_subprocess_exec(
            *(*command, "-m", str(DEADLINE_SECONDS), "--connect-to", "::127.0.0.1:"),
            *("-w", "%{size_download},", f"https://shop.test{path}"),
            stdout=asyncio.subprocess.PIPE,
            env={},
        )
        assert ((await curl.communicate())[0], curl.returncode) == (sizes, 0)


@pytest.mark.usefixtures("tasks")
@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_refused_upload_is_no_error(site, protocol):
    """The task answers without reading the body. Its reset may overtake that answer."""
    (site.directory / "large").write_bytes(bytes(1 << 25))
    statuses = []
    for i in range(10):
        curl = await start_curl(site, protocol, f"https://shop.test/large/{i}", REQUESTS["upload"])
        statuses.append(await status_of(curl))
    errors = sum(row.errors for row in await site.proxy.counters())
    assert statuses.count(413) > 0
    assert errors <= 2 * (len(statuses) - statuses.count(413))


async def test_tasks_that_speak_http2(site, tasks):
    """A task's refusal of a stream is not passed on, since the client would repeat it often."""
    for fault, protocol, kind in itertools.product(HTTP2_FAULTS, PROTOCOLS, ("GET", "POST")):
        tasks.received.clear()
        tasks.http2_fault = fault
        curl = await start_curl(site, protocol, "https://rpc.test/", REQUESTS[kind])
        # These tasks do not wait for the body, so curl may fail to send it.
        assert await status_of(curl) in ((502,) if kind == "GET" else (502, "broken"))
        assert tasks.received[fault] == (2 if kind == "GET" else 1), (fault, protocol, kind)


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_task_sees_its_client_leave(site, tasks, protocol):
    """That ends a long poll or an idle event stream, and is no failure of the task."""
    for path in ("/silent/1", "/events/1"):
        curl = await start_curl(site, protocol, f"https://shop.test{path}")
        await until(lambda path=path: tasks.received[path])
        curl.kill()
        await curl.communicate()
        await until(lambda path=path: path in tasks.abandoned)
    assert tasks.received.total() == 2
    assert sum(row.errors for row in await site.proxy.counters()) == 0


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_task_that_is_killed_during_an_update(site, protocol):
    """Its POST does not go to its successor, also if the proxy was reloaded meanwhile."""
    for i, options in enumerate(("", ",hsts")):
        old, new = await site.task(f"web.old{i}"), await site.task(f"web.new{i}")
        await site.serve([old.server], web="shop.test:8000")
        url = "https://shop.test/hold"
        curl = await start_curl(site, protocol, url, REQUESTS["POST"], is_first=False)
        await until(lambda old=old: "POST /hold" in old.requests)
        await site.serve([new.server], web=f"shop.test:8000{options}")
        await old.stop()
        assert await status_of(curl) == 502
        assert (old.requests, new.requests) == (["GET /", "POST /hold"], [])
