"""Runs in a lab's network, and uses the API as the web UI does; it prints its terminal's ID."""

import asyncio
import json
import ssl
import sys

import aiohttp

IN_SHOP = "?collection=/Shared/shop"
COMPOSE = """\
services:
  talk:
    image: alice/app:1
    command: [sh, -c, 'echo $$WORD; exec sleep 10000']
    environment: [WORD]
    stop_grace_period: 0s
    deploy:
      placement:
        constraints: [node.hostname==w1]
"""


async def browse(url, ca_pem, password):
    """Do what the page does: deploy, watch, measure, read logs and open a terminal."""
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cadata=ca_pem))
    jar = aiohttp.CookieJar(unsafe=True)
    async with aiohttp.ClientSession(url, connector=connector, cookie_jar=jar) as session:

        async def post(path, body):
            async with session.post(path, json=body) as response:
                assert response.ok, await response.text()
                return await response.json()

        credentials = {"Username": "boss", "Password": password}
        csrf = (await post("/signin/v1/session?cookie=1", credentials))["CSRFToken"]
        session.headers["Swarm-CSRF-Token"] = csrf
        asked = {"Compose": COMPOSE, "Variables": {"WORD": "hello"}, "ResolveImages": True}
        async with session.get("/watch/v1") as watch:
            deployment = (await post(f"/stacks/v1/demo/convert{IN_SHOP}", asked))["Deployment"]
            task_template = deployment["Services"][0]["Spec"]["TaskTemplate"]
            assert task_template["ContainerSpec"]["Image"].startswith("alice/app:1@sha256:")
            await post(f"/stacks/v1/demo/deploy{IN_SHOP}", deployment)
            async for line in watch.content:
                rows = json.loads(line).get("Put", ())
                if task := next((row for row in rows if row.get("State") == "running"), None):
                    break
        samples = []
        while not samples:  # The worker may take too long on a busy machine.
            async with session.get("/usage/v1?stack=demo") as response:
                samples = (await response.json())["Tasks"]
        assert [(row["ID"], row["MemoryBytes"] > 0) for row in samples] == [(task["ID"], True)]
        assert samples[0]["MemoryLimitBytes"] == 0
        async with session.get("/stacks/v1/demo/logs?stdout=1&follow=1") as response:
            assert (await response.content.readline())[8:] == b"hello\n"
        container = f"/containers/{task['ContainerID']}"
        async with session.get(f"{container}/json") as response:  # The manager writes this head.
            assert "default-src 'none'" in response.headers["Content-Security-Policy"]
        shell = {"Cmd": ["sh"], "Tty": True, "AttachStdin": True}
        command_id = (await post(f"{container}/exec", shell))["Id"]
        del session.headers["Swarm-CSRF-Token"]
        protocols, output = ("swarm", f"csrf.{csrf}"), b""
        async with session.ws_connect(f"/exec/v1/{command_id}/ws", protocols=protocols) as terminal:
            assert terminal.protocol == "swarm"
            await terminal.send_str("echo $((6 * 7))\n")
            while b"42" not in output:
                output += await terminal.receive_bytes()
        return command_id


if __name__ == "__main__":
    print(asyncio.run(browse(*json.load(sys.stdin))))
