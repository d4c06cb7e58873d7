"""Whether a burst of wrong passwords delays Raft or other users; `measure_access.py` calls this.

Three managers run in a lab. On the leader's machine, 200 connections from 200 loopback addresses
guess passwords of ever new names, so that no rate limit spares the leader a hash. Meanwhile, and
before that, the benchmark times three things:

    write_ms      an administrator creates a config, which a quorum has to commit
    read_ms       a user lists services with a token
    sign_in_ms    that user signs in, from another address

Each has its median and 95th percentile, `quiet` and during the `burst`, and the `ratio` of the
medians. `guesses` counts the responses to the guesses by status; `is_same_leader` must be true.

    python tests/bench/signin_burst.py
"""

import asyncio
import itertools
import json
import ssl
import statistics
import subprocess
import sys
import time
from collections import Counter

import aiohttp

URL = "https://127.0.0.1:8443"
USER = {"Username": "alice", "Password": "correct horse battery"}
GUESSERS = 200


def measure_burst(seconds=8.0):
    """Return the results; each of the two phases takes `seconds`."""
    from lab.engine import HostEngine
    from lab.lab import Lab
    from tests.support.labnames import own_name

    lab = Lab(own_name("burst"))
    try:
        lab.up(3, 0, is_formed=True)
        host = lab.host("m1")
        api = HostEngine(host.socket)

        def leader():
            return [n["ID"] for n in api("GET", "/nodes", None) if n["ManagerStatus"].get("Leader")]

        host.exec("swarm", "web", "enable")
        api("POST", "/access/v1/users", {"Name": "alice", "Password": USER["Password"]})
        ca, before = api("GET", "/swarm", None)["TLSInfo"]["TrustRoot"], leader()

        def inside(role, **pipes):
            command = [sys.executable, __file__, role, ca, str(host.socket), str(seconds)]
            return subprocess.Popen(host.enter(command), stdout=subprocess.PIPE, **pipes)

        quiet = json.loads(inside("user").communicate()[0])
        with inside("guess", stdin=subprocess.PIPE) as guessing:
            guessing.stdout.readline()
            burst = json.loads(inside("user").communicate()[0])
            guesses = json.loads(guessing.communicate()[0])
        results = {
            name: {
                "quiet": quiet[name],
                "burst": burst[name],
                "ratio": round(burst[name]["median"] / quiet[name]["median"], 2),
            }
            for name in quiet
        }
        return results | {"guesses": guesses, "is_same_leader": leader() == before}
    finally:
        Lab(lab.name).down()


def session_from(source, context):
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=context, local_addr=(source, 0))
    )


async def as_user(context, socket, seconds):
    local = aiohttp.ClientSession(connector=aiohttp.UnixConnector(socket))
    times = {"write_ms": [], "read_ms": [], "sign_in_ms": []}

    async def timed(name, request):
        began = time.perf_counter()
        async with request as response:
            assert response.ok, await response.text()
            body = await response.json()
        times[name].append(1000 * (time.perf_counter() - began))
        return body

    async with local, session_from("127.0.0.1", context) as remote:
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            session = await timed("sign_in_ms", remote.post(f"{URL}/signin/v1/session", json=USER))
            headers = {"Authorization": f"Bearer {session['Token']}"}
            for _ in range(10):
                config = {"Name": f"c{time.perf_counter_ns()}", "Data": "eA=="}
                await timed("write_ms", local.post("http://swarm/configs/create", json=config))
                await timed("read_ms", remote.get(f"{URL}/services", headers=headers))
                await asyncio.sleep(0.02)
    return {
        name: {
            "median": round(statistics.median(values), 2),
            "p95": round(statistics.quantiles(values, n=20, method="inclusive")[-1], 2),
        }
        for name, values in times.items()
    }


async def guess(context):
    """Guess until standard input ends; print a line once the burst is in full swing."""
    statuses, names = Counter(), itertools.count()

    async def guesser(number):
        async with session_from(f"127.0.1.{number + 1}", context) as session:
            while True:
                body = {"Username": f"user{next(names)}", "Password": "wrong password"}
                async with session.post(f"{URL}/signin/v1/session", json=body) as response:
                    await response.read()
                    statuses[response.status] += 1
                if statuses.total() == 2 * GUESSERS:
                    print(flush=True)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(guesser(number)) for number in range(GUESSERS)]
        await asyncio.to_thread(sys.stdin.read)
        for task in tasks:
            task.cancel()
    return statuses


def main(arguments):
    if not arguments:
        return measure_burst()
    role, ca, socket, seconds = arguments
    context = ssl.create_default_context(cadata=ca)
    return asyncio.run(
        guess(context) if role == "guess" else as_user(context, socket, float(seconds))
    )


if __name__ == "__main__":
    print(json.dumps(main(sys.argv[1:])))
