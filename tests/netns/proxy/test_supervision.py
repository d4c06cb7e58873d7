"""Changes, reloads, restarts and faults of a real HAProxy."""

import asyncio
import collections
import contextlib
import http.client
import os
import re
import shutil
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest
from cryptography import x509

from proto.routing.proxy import PROXY_UID, HostCertificate, ProxyConfig, Server
from tests.netns.proxy.harness import Client, certificate, get, until
from tests.support import needs
from worker.proxy import hanging, launch, plan, process, supervisor
from worker.proxy.supervisor import ProxyStatus
from worker.runtime.linux import procfs

pytestmark = pytest.mark.netns

ROUTE = "shop.test:8000"
UNKNOWN = "CN=Swarm proxy: unknown host"


def subject(sni):
    """Return the subject of the certificate that is served for a name."""
    with contextlib.closing(Client(sni=sni)) as client:
        der = client.socket.getpeercert(binary_form=True)
    return x509.load_der_x509_certificate(der).subject.rfc4514_string()


def rsa_certificate(host, directory):
    """Return a self-signed certificate with an RSA key."""
    arguments = f"req -x509 -newkey rsa:2048 -nodes -subj /CN={host} -keyout key -out chain"
    command = [needs.program("openssl"), *arguments.split()]
    subprocess.run(command, cwd=directory, check=True, capture_output=True)
    chain, key = ((directory / name).read_text() for name in ("chain", "key"))
    return HostCertificate(host=host, chain_pem=chain, key_pem=key)


def force_reload(site):
    """Change a setting that only a reload can apply."""
    site.config = ProxyConfig(acme_thumbprint=site.config.acme_thumbprint + "x")


async def test_runs_unprivileged_and_leaves_no_secret_on_disk(site):
    """Disabling the proxy removes its process and its files."""
    site.certificates = [certificate("shop.test")]
    site.users = (("ann", "$5$salt$" + "h" * 43),)
    await site.serve(["web.1"], web=ROUTE + ",auth=users")
    (pid,) = site.pids
    status = dict(
        line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines()
    )
    assert status["Uid"].split() == status["Gid"].split() == [str(PROXY_UID)] * 4
    assert (status["Groups"].split(), int(status["CapPrm"], 16)) == ([], 0)
    assert {path.name for path in Path(f"/proc/{pid}/root").iterdir()} == {
        "auth.sock",
        "fallback.sock",
        "http.sock",
        "https.sock",
    }
    written = "".join(path.read_text() for path in site.directory.rglob("*") if path.is_file())
    assert "shop.test" in written
    assert "PRIVATE" not in written
    assert "hhhh" not in written
    await site.proxy.apply(None)
    assert (site.pids, site.proxy.status) == (set(), ProxyStatus())
    assert not (site.directory / "run").exists()


async def test_certificates_change_without_a_reload_and_serve_only_their_host(site, tmp_path):
    """Names in a certificate do not count, and an exact RSA one beats a wildcard."""
    site.certificates = [certificate("a.test", "b.test"), certificate("*.w.test")]
    await site.serve([])
    pids = site.pids
    names = ("a.test", "b.test", "x.w.test", "rsa.w.test", None)
    assert list(map(subject, names)) == ["CN=b.test", UNKNOWN, *["CN=*.w.test"] * 2, UNKNOWN]
    site.certificates[0] = certificate("a.test", "x.w.test")
    site.certificates.append(rsa_certificate("rsa.w.test", tmp_path))
    await site.serve([])
    expected = ["CN=x.w.test", UNKNOWN, "CN=*.w.test", "CN=rsa.w.test", UNKNOWN]
    assert list(map(subject, names)) == expected
    assert [subject(f"{name}.") for name in names[:-1]] == expected[:-1]
    site.certificates = []
    await site.serve([])
    assert set(map(subject, names)) == {UNKNOWN}
    assert site.pids == pids


@pytest.mark.parametrize("is_running", [False, True])
async def test_bad_certificate_or_hash_does_not_block_other_routes(site, is_running):
    """The status names the host, and recovers with a good certificate."""
    if is_running:
        await site.serve([])
    good, other = certificate("shop.test"), certificate("bad.test")
    site.certificates = [msgspec.structs.replace(other, key_pem=good.key_pem), good]
    await site.serve(["web.1"], web=ROUTE)
    assert site.proxy.status == ProxyStatus(True, "HAProxy rejects the certificate for bad.test")
    site.users = (("ann", "$nothing$known$to$crypt"),)
    await site.serve(["web.1"], web=ROUTE + " bad.test:8000,auth=users")
    assert (subject("shop.test"), (await get("shop.test")).task) == ("CN=shop.test", "web.1")
    assert (await get("bad.test", headers=["Authorization: Basic YW5uOg=="])).status == 401
    site.certificates = [other, good]
    await site.serve(["web.1"], web=ROUTE)
    assert (site.proxy.status, subject("bad.test")) == (ProxyStatus(True), "CN=bad.test")


async def test_removed_task_finishes_its_request_and_gets_no_other(site):
    """It counts as busy until then, and may come back."""
    await site.serve(["web.1"], web=ROUTE)
    pids, old = site.pids, site.tasks["web.1"]
    with contextlib.closing(Client()) as client:
        assert (await client.request("shop.test")).task == "web.1"
        held = asyncio.create_task(get("shop.test", "/hold"))
        await until(lambda: len(old.requests) == 2)
        await site.serve(["web.2"], web=ROUTE)
        assert (await client.request("shop.test")).task == "web.2"
        assert await site.proxy.busy() == {"web.1"}
        old.release.set()
        assert (await held).task == "web.1"

        async def is_idle():
            return not await site.proxy.busy()

        await until(is_idle)
        await site.serve(["web.1"], web=ROUTE)
        assert (await client.request("shop.test")).task == "web.1"
    assert site.pids == pids


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_old_requests_to_an_awaited_task_are_closed(site, monkeypatch, method):
    """A younger one may still finish."""
    monkeypatch.setattr(process, "REQUEST_SECONDS", 3)
    await site.serve(["web.1"], web=ROUTE)
    old = site.tasks["web.1"]
    stream = asyncio.create_task(get("shop.test", "/hold", method=method))
    await until(lambda: old.requests)
    await asyncio.sleep(3)
    await site.serve([], web=ROUTE)
    assert (await site.proxy.busy(), await site.proxy.busy()) == ({"web.1"}, {"web.1"})
    await site.serve(["web.1"], web=ROUTE)
    young = asyncio.create_task(get("shop.test", "/hold", method=method))
    await until(lambda: len(old.requests) == 2)
    await site.serve([], awaited=["web.1"], web=ROUTE)
    await site.proxy.busy()
    (end,) = await asyncio.gather(stream, return_exceptions=True)
    # HAProxy 3.0 closes a request that it could repeat without a response.
    is_hung_up = method == "GET" and isinstance(end, http.client.RemoteDisconnected)
    assert is_hung_up or end.status in {502, 503}
    old.release.set()
    assert ((await young).task, len(old.requests)) == ("web.1", 2)


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_young_stream_to_an_awaited_task_is_closed(site, monkeypatch, method):
    """A request of the same age that still waits for its response is not."""
    monkeypatch.setattr(process, "REQUEST_SECONDS", 3600)
    monkeypatch.setattr(process, "STREAM_SECONDS", 0)
    await site.serve(["web.1"], web=ROUTE)
    task = site.tasks["web.1"]
    with contextlib.closing(Client()) as client:
        client.socket.sendall(f"{method} /stream HTTP/1.1\r\nHost: shop.test\r\n\r\n".encode())
        assert b" 200 " in await asyncio.to_thread(client.socket.recv, 4096)
        held = asyncio.create_task(get("shop.test", "/hold", method=method))
        await until(lambda: len(task.requests) == 2)
        await site.serve([], awaited=["web.1"], web=ROUTE)
        await site.proxy.busy()
        await until(task.connections[0].is_closing)
    task.release.set()
    assert (await held).task == "web.1"


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_task_that_hangs_loses_its_share(site, monkeypatch, method):
    """It has answered before, and has a stream open. Alone, it gets all requests again."""
    monkeypatch.setattr(hanging, "ANSWERING_SECONDS", 1)
    # Each request that is held occupies a thread.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(500))
    await site.serve(["web.1"], web=ROUTE)
    stuck = site.tasks["web.1"]

    async def is_reported(waiting):
        return sum(found.waiting for found in await site.proxy.counters()) == waiting

    with contextlib.closing(Client()) as client:
        client.socket.sendall(f"{method} /stream HTTP/1.1\r\nHost: shop.test\r\n\r\n".encode())
        await asyncio.to_thread(client.socket.recv, 4096)
        assert [await is_reported(0), await is_reported(0)] == [True, True]
        held = [asyncio.create_task(get("shop.test", "/hold", method=method)) for _ in range(3)]
        await until(lambda: is_reported(3))
        await site.serve(["web.1", "web.2"], web=ROUTE)
        stuck.hangs = True
        while not site.proxy._avoided:
            held.append(asyncio.create_task(get("shop.test", method=method)))
            await asyncio.sleep(0.1)
            await site.proxy.counters()
        await site.serve(["web.1", "web.2"], web=ROUTE)
        before, answered = len(stuck.requests), site.tasks["web.2"].requests
        total = before + len(answered) + 40
        held += [asyncio.create_task(get("shop.test", method=method)) for _ in range(40)]
        await until(lambda: len(stuck.requests) + len(answered) >= total)
        assert len(stuck.requests) - before <= 3
        stuck.release.set()
        assert {response.status for response in await asyncio.gather(*held)} == {200}
    await site.serve(["web.1"], web=ROUTE)
    assert (await get("shop.test", method=method)).task == "web.1"


async def test_idle_connection_of_a_replaced_process_reaches_the_new_tasks(site):
    """The client's address survives the detour, and each request is counted once."""
    await site.serve(["web.1"], web=ROUTE)
    first = site.pids
    with contextlib.closing(Client()) as client:
        await client.request("shop.test")
        held = asyncio.create_task(get("shop.test", "/hold"))
        await until(lambda: len(site.tasks["web.1"].requests) == 2)
        force_reload(site)
        await site.serve(["web.1"], web=ROUTE)
        await site.serve(["web.2"], web=ROUTE)
        assert len(site.pids) == 2
        assert await site.proxy.busy() == {"web.1"}
        seen = (await client.request("shop.test", method="POST")).seen
        assert (seen["task"], seen["headers"]["x-forwarded-proto"]) == ("web.2", ["https"])
        assert seen["headers"]["x-forwarded-for"] == ["127.0.0.1"]
    site.tasks["web.1"].release.set()
    assert (await held).task == "web.1"
    await until(lambda: not first & site.pids)
    counted = collections.Counter()
    for row in await site.proxy.counters():
        counted[row.task_id] += row.requests
    assert counted == {"web.1": 2, "web.2": 1}


@pytest.mark.parametrize(("method", "body"), [("POST", b"x"), ("GET", b"")])
async def test_no_request_fails_during_updates_reloads_and_daemon_restarts(site, method, body):
    """HAProxy does not repeat a POST, and sends a GET on a pooled connection."""
    await site.serve(["web.0"], web=ROUTE)
    statuses = collections.Counter()
    is_done = False

    async def load():
        while not is_done:
            with contextlib.closing(await asyncio.to_thread(Client)) as client:
                for _ in range(5):
                    response = await client.request("shop.test", method=method, body=body)
                    statuses[response.status] += 1
                    if response.headers["connection"] == "close":
                        break

    async def is_idle():
        return not await site.proxy.busy()

    async with asyncio.TaskGroup() as group:
        for _ in range(3):
            group.create_task(load())
        for i in range(1, 13):
            if i % 3 == 0:
                force_reload(site)
            if i == 2:
                await site.restart_daemon()
            await site.serve([f"web.{i}"], web=ROUTE)
            await until(is_idle)
            await site.tasks.pop(f"web.{i - 1}").stop()
            await until(lambda i=i: site.tasks[f"web.{i}"].requests)
        is_done = True
    assert statuses.keys() == {200}


async def test_routes_beyond_the_spare_backends(site):
    """Until they are used up, a new route needs no reload."""
    await site.serve([])
    hosts = [f"h{i}.test" for i in range(plan.SPARE_BACKENDS_MIN + 1)]
    pids = site.pids
    await site.serve(["web.1"], web=" ".join(f"{host}:8000" for host in hosts[:-1]))
    assert (site.pids, (await get(hosts[-2])).status) == (pids, 200)
    held = asyncio.create_task(get(hosts[0], "/hold"))
    await until(lambda: "GET /hold" in site.tasks["web.1"].requests)
    await site.serve(["web.2"], web=" ".join(f"{host}:8000" for host in hosts))
    assert ((await get(hosts[-1])).task, await site.proxy.busy()) == ("web.2", {"web.1"})
    site.tasks["web.1"].release.set()
    assert (await held).task == "web.1"


async def test_next_daemon_adopts_the_process_and_restarts_it_when_it_dies(site):
    """Adoption needs no reload, also for later changes."""
    site.certificates = [certificate("shop.test")]
    await site.serve(["web.1"], web=ROUTE)
    (pid,) = site.pids
    await site.restart_daemon()
    assert (site.proxy.status, (await get("shop.test")).task) == (ProxyStatus(True), "web.1")
    site.certificates = [certificate("shop.test", "renewed")]
    await site.serve(["web.2"], web=ROUTE)
    assert (site.pids, (await get("shop.test")).task) == ({pid}, "web.2")
    os.kill(pid, signal.SIGKILL)

    def is_serving():
        with contextlib.suppress(ConnectionError, OSError):
            return pid not in site.pids and subject("shop.test") == "CN=renewed"

    await until(is_serving)
    assert (await get("shop.test")).task == "web.2"


@pytest.fixture
def library(tmp_path, monkeypatch):
    """A private copy of HAProxy's OpenSSL library."""
    listed = subprocess.check_output(["ldd", launch.find_program()[0]], text=True)
    original = Path(re.search(r"libssl\S* => (\S+)", listed)[1])
    (tmp_path / "lib").mkdir()
    monkeypatch.setitem(launch._ENVIRONMENT, "LD_LIBRARY_PATH", str(tmp_path / "lib"))
    return Path(shutil.copy(original, tmp_path / "lib"))


@pytest.fixture
def looks(monkeypatch):
    """The processes whose libraries were looked at, which now happens several times a second."""
    for name, value in {"TICK_SECONDS": 0.02, "UPKEEP_TICKS": 6}.items():
        monkeypatch.setattr(supervisor, name, value)
    pids, original = [], procfs.list_deleted_code
    monkeypatch.setattr(procfs, "list_deleted_code", lambda pid: pids.append(pid) or original(pid))
    return pids


def install(path, content):
    """Replace a file, as dpkg does."""
    path.with_name("new").write_bytes(content)
    path.with_name("new").replace(path)


async def wait_for_looks(looks):
    """Wait until the supervisor has had several occasions to reload."""
    count = len(looks)
    await until(lambda: len(looks) > count + 4)


@pytest.mark.parametrize("is_adopted", [False, True])
async def test_replaced_library_causes_one_reload_and_fails_no_request(
    library, looks, site, is_adopted
):
    """The library of an adopted process was replaced while no daemon ran."""
    await site.serve(["web.1"], web=ROUTE)
    (old,) = site.pids
    await wait_for_looks(looks)
    statuses, is_done = collections.Counter(), False

    async def load():
        while not is_done:
            statuses[(await get("shop.test", method="POST", body=b"x")).status] += 1

    async with asyncio.TaskGroup() as group:
        for _ in range(2):
            group.create_task(load())
        assert set(looks) == {old}
        if is_adopted:
            await site.proxy.close()
        install(library, library.read_bytes())
        if is_adopted:
            await site.restart_daemon()
            await site.serve(["web.1"], web=ROUTE)
        await until(lambda: old not in site.pids)
        await wait_for_looks(looks)
        is_done = True
    (new,) = site.pids
    assert (set(looks), statuses.keys()) == ({old, new}, {200})
    assert f"{library}\n" in Path(f"/proc/{new}/maps").read_text()


async def test_broken_library_is_reported_while_the_old_process_serves(library, looks, site):
    """As in the middle of an upgrade."""
    await site.serve(["web.1"], web=ROUTE)
    (old,), content = site.pids, library.read_bytes()
    install(library, b"broken")
    await until(lambda: "HAProxy did not start" in site.proxy.status.error)
    assert (await get("shop.test")).task == "web.1"
    install(library, content)
    await until(lambda: old not in site.pids and site.proxy.status == ProxyStatus(True))
    assert len(set(looks)) == 2


async def test_library_that_is_deleted_at_each_start_causes_no_loop(
    library, looks, site, monkeypatch
):
    """The first time may have been an upgrade."""
    original = launch.launch

    async def launch_and_replace(*arguments, **options):
        layout = await original(*arguments, **options)
        install(library, library.read_bytes())
        return layout

    monkeypatch.setattr(launch, "launch", launch_and_replace)
    await site.serve(["web.1"], web=ROUTE)
    await until(lambda: len(looks) > 10)
    assert len(set(looks)) == 2


async def test_interrupted_change_makes_the_next_daemon_reload(site):
    """Without the recorded layout, the process is replaced."""
    await site.serve(["web.1"], web=ROUTE)
    pids = site.pids
    (site.directory / "run/1.2.json").unlink()
    await site.restart_daemon()
    await site.serve(["web.2"], web=ROUTE)
    await until(lambda: not pids & site.pids)
    assert (await get("shop.test")).task == "web.2"


async def test_cancelled_start_leaves_no_process_behind(site):
    """The start completes, so the next change finds that process and starts no other."""
    starting = asyncio.create_task(site.serve([]))
    await until((site.directory / "run").exists)
    starting.cancel()
    await asyncio.wait([starting])
    await site.serve([])
    assert len(site.pids) == 1


async def test_port_in_use_is_reported_until_it_is_free(site):
    """SO_REUSEPORT lets neither program share the port."""
    with socket.create_server(("", 443), reuse_port=True):
        await site.serve(["web.1"], web=ROUTE)
        assert not site.proxy.status.is_running
        assert site.proxy.status.error.startswith("port 443 is in use by another program")
    await until(lambda: site.proxy.status == ProxyStatus(True))
    with pytest.raises(OSError, match="in use"):
        socket.create_server(("", 443), reuse_port=True)


async def test_failed_reload_still_changes_tasks_and_closes_routes_that_need_a_login(site):
    """The old process serves on, as close to the state as it can."""
    await site.serve(["web.1"], web=ROUTE + " private.test:8000")
    site.config = ProxyConfig(https_port=8443)
    with socket.create_server(("", 8443)):
        await site.serve(["web.2"], web=ROUTE + " private.test:8000,auth=users")
        assert site.proxy.status.error.startswith("port 8443 is in use")
        assert ((await get("shop.test")).task, (await get("private.test")).status) == ("web.2", 503)
    await site.serve(["web.2"], web=ROUTE)
    assert (await get("shop.test", port=8443)).task == "web.2"


async def test_missing_program_is_reported(site, monkeypatch):
    """The error says how to install it."""
    monkeypatch.setattr(launch, "PROGRAM", "haproxy-that-is-absent")
    await site.serve([])
    error = "HAProxy is not installed: run `apt-get install haproxy`"
    assert site.proxy.status == ProxyStatus(False, error)


async def test_only_idempotent_requests_are_repeated(site):
    """A refused connection has sent nothing, so there any request moves on."""
    closed = Server(task_id="web.0", address="127.2.0.1", port=8000)
    await site.serve([closed, "web.1"], web=ROUTE)
    assert {(await get("shop.test", method="POST")).task for _ in range(4)} == {"web.1"}
    requests = site.tasks["web.1"].requests
    assert (await get("shop.test", "/crash", method="POST")).status == 502
    assert requests.count("POST /crash") == 1
    await get("shop.test", "/crash", method="PUT", body=b"x")
    assert requests.count("PUT /crash") == 2


async def test_idempotent_requests_survive_a_power_cut(site):
    """The dead task is still in the state, as it is until its node is marked down."""
    labels = {"web": ROUTE + ",timeout=10m,sticky"}
    await site.serve(["web.1"], **labels)
    dead = site.tasks["web.1"]
    with contextlib.closing(Client()) as client:
        # One request is acknowledged before the cut; another goes out on a pooled connection.
        held = asyncio.create_task(get("shop.test", "/hold"))
        await until(lambda: dead.requests)
        cookie = (await client.request("shop.test")).headers["set-cookie"].partition(";")[0]
        (await site.task("web.2")).release.set()
        await site.serve(["web.1", "web.2"], **labels)
        rules = "table ip cut { chain c { type filter hook input priority 0; ip daddr %s drop; }; }"
        await asyncio.to_thread(
            subprocess.check_call, [needs.program("nft"), rules % dead.server.address]
        )
        pooled = client.request("shop.test", headers=[f"Cookie: {cookie}"])
        fresh = [get("shop.test") for _ in range(2)]
        assert {r.task for r in await asyncio.gather(held, pooled, *fresh)} == {"web.2"}


async def test_counters_are_per_route_and_task_since_the_last_reading(site):
    """What the proxy answers itself counts for no task."""
    await site.serve(["web.1"], web=ROUTE + " shop.test/no:8000,allow=192.0.2.1", none="b.test:1")
    for target in ("shop.test/", "shop.test/", "shop.test/fail", "shop.test/no", "b.test/"):
        host, _, path = target.partition("/")
        await get(host, "/" + path)
    requests, errors = collections.Counter(), collections.Counter()

    async def has_all():
        for row in await site.proxy.counters():
            requests[row.route, row.task_id] += row.requests
            errors[row.route, row.task_id] += row.errors
        return requests.total() >= 5

    await until(has_all)
    assert requests == {("shop.test", "web.1"): 3, ("shop.test/no", ""): 1, ("b.test", ""): 1}
    assert +errors == {("shop.test", "web.1"): 1, ("b.test", ""): 1}
    assert await site.proxy.counters() == []
    await site.restart_daemon()
    assert await site.proxy.counters() == []


async def test_request_whose_client_gives_up_is_counted_as_abandoned(site):
    """One that the proxy denies is not."""
    await site.serve(["web.1"], web=ROUTE + ",rate=1/h")
    with contextlib.closing(Client()) as client:
        client.socket.sendall(b"GET /hold HTTP/1.1\r\nHost: shop.test\r\n\r\n")
        await until(lambda: site.tasks["web.1"].requests)
    (row,) = await until(site.proxy.counters)
    assert (row.requests, row.errors, row.abandoned) == (1, 0, 1)
    assert (await get("shop.test")).status == 429
    (row,) = await until(site.proxy.counters)
    assert (row.requests, row.errors, row.abandoned) == (1, 0, 0)


async def test_requests_after_an_idle_time_are_counted(site):
    """An idle proxy's statistics are not read. A request in flight is no idle time."""
    await site.serve(["web.1"], web=ROUTE)
    counted = []

    async def is_idle():
        counted.extend(row.requests for row in await site.proxy.counters())
        return site.proxy._current.was_idle

    await until(is_idle)
    await get("shop.test")
    await until(is_idle)
    assert sum(counted) == 1
    held = asyncio.create_task(get("shop.test", "/hold"))
    await until(lambda: len(site.tasks["web.1"].requests) == 2)
    assert [await is_idle() for _ in range(3)] == [False] * 3
    site.tasks["web.1"].release.set()
    await held
    await until(is_idle)
    assert sum(counted) == 2
