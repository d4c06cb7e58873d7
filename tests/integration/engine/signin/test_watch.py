"""The stream of rows on a follower's HTTPS port, and the conversion of compose files there."""

import asyncio
import contextlib
import json

import aiohttp
import msgspec

from engine.nodes.forwarding import quorum
from proto.errors import UnavailableError
from proto.ids import TaskID
from proto.objects import NodeState, NodeStatus, Task, TaskStatus
from proto.states import TaskState


class Watcher:
    """A client of /watch/v1, with the rows that it has been sent."""

    def __init__(self, response):
        self._lines = response.content
        self.rows = {"node": {}, "service": {}, "task": {}}
        self.status, self.others, self.text = {}, [], ""

    async def until(self, condition):
        """Read until a condition holds; return False if the stream ends before."""
        while not condition():
            line = await asyncio.wait_for(self._lines.readline(), 60)
            if not line:
                return False
            self.text += line.decode()
            match json.loads(line):
                case {"Kind": "status"} as status:
                    self.status = status
                case {"Kind": kind, "Put": put, "Remove": removed}:
                    self.rows[kind] |= {row["ID"]: row for row in put}
                    for row_id in removed:
                        del self.rows[kind][row_id]
                case {"Kind": kind, "Of": what}:
                    self.others.append((kind, what))
        return True


@contextlib.asynccontextmanager
async def watching(web, token):
    """Yield a client that has the snapshot."""
    connector, headers = aiohttp.TCPConnector(ssl=web.tls()), {"Authorization": f"Bearer {token}"}
    async with (
        aiohttp.ClientSession(connector=connector, headers=headers) as session,
        session.get(f"{web.url}/watch/v1") as response,
    ):
        transport, watcher = response.connection.transport, Watcher(response)
        assert await watcher.until(lambda: ("synced", "task") in watcher.others)
        yield watcher
        transport.abort()


async def service_with_task(web, name, collection):
    """Create a service with a pending task; return the service's ID."""
    spec = {"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}}
    created = await web.admin("POST", f"/services/create?collection={collection}", spec)
    service = web.view.services.get(created.json()["ID"])
    task = Task(
        id=TaskID(f"{name}task"),
        service_id=service.id,
        spec_version=service.spec_version,
        slot=1,
        desired_state=TaskState.RUNNING,
        status=TaskStatus(state=TaskState.PENDING, err="no suitable node"),
    )
    await web.managers.store.update(lambda tx: tx.create(task))
    return service.id


async def test_a_user_is_sent_their_own_rows_and_nothing_of_others(web):
    """Not even the ID of a removed one."""
    token, own = await web.user("alice"), "/Shared/Private/alice"
    hidden = await service_with_task(web, "hidden", "/Shared")
    async with watching(web, token) as watcher:
        assert watcher.status == {"Kind": "status", "Quorum": True, "Node": "m2", "Leader": "m1"}
        await web.admin("DELETE", f"/services/{hidden}")
        await web.admin("POST", "/secrets/create", {"Name": "hidden", "Data": "eA=="})
        web_id = await service_with_task(web, "web", own)
        services, tasks = watcher.rows["service"], watcher.rows["task"]
        assert await watcher.until(lambda: services and tasks)
        assert (tasks["webtask"]["Err"], services[web_id]["Desired"]) == ("no suitable node", 1)
        running = {"node_id": "w1", "status": TaskStatus(state=TaskState.RUNNING)}
        await web.managers.store.update(
            lambda tx: tx.update(msgspec.structs.replace(tx.tasks.get("webtask"), **running))
        )
        assert await watcher.until(lambda: services[web_id].get("Running") == 1)
        await web.admin("POST", f"/configs/create?collection={own}", {"Name": "c", "Data": "eA=="})
        assert await watcher.until(lambda: ("changed", "config") in watcher.others)
        await web.admin("DELETE", f"/services/{web_id}")
        assert await watcher.until(lambda: not services)
    assert set(watcher.rows["node"]) == {"w1"}
    assert ("changed", "secret") not in watcher.others
    assert [word for word in ("hidden", hidden, "Reserved") if word in watcher.text] == []


async def test_a_follower_shows_which_manager_leads_and_which_is_down(web):
    """It has no connection with the other followers."""

    def managers():
        statuses = {key: row.get("ManagerStatus") for key, row in watcher.rows["node"].items()}
        return {
            key: (row.get("Leader"), row["Reachability"]) for key, row in statuses.items() if row
        }

    async with watching(web, await web.user("boss", IsAdmin=True)) as watcher:
        assert managers()["m1"] == (True, "reachable")
        web.managers.lead("m3")
        down = NodeStatus(state=NodeState.DOWN)
        await web.managers.store.update(
            lambda tx: tx.update(msgspec.structs.replace(tx.nodes.get("m1"), status=down))
        )
        assert await watcher.until(lambda: managers()["m1"] == (None, "unreachable"))
        assert managers()["m3"] == (True, "reachable")


async def test_the_stream_tells_of_a_lost_quorum_and_ends_with_a_new_grant(web):
    """The client then starts again, and gets the rows that it may see now."""
    async with watching(web, await web.user("alice")) as watcher:
        web.managers.all["m2"].knows_loss = True
        assert await watcher.until(lambda: not watcher.status["Quorum"])
        web.managers.all["m2"].knows_loss = False
        grant = {"Subject": "alice", "Role": "view-only", "Collection": "/Shared"}
        await web.admin("POST", "/access/v1/grants", grant)
        assert not await watcher.until(lambda: False)


async def test_a_converted_file_is_deployed_with_the_users_rights(web):
    """So it cannot mount the server's files either."""
    token, text = await web.user("alice"), "services:\n  web:\n    image: web:1\n"
    for more, status in (("", 200), ("    volumes: [/etc:/host]\n", 403)):
        answer = await web.ask("POST", "/stacks/v1/a/convert", {"Compose": text + more}, by=token)
        deployment = answer.json()["Deployment"]
        answer = await web.ask("POST", "/stacks/v1/a/deploy?dryRun=1", deployment, by=token)
        assert answer.status == status, answer.body


async def test_a_secret_whose_file_is_not_sent_again_stays(web):
    """So editing a stack changes nothing else. To another user, it does not exist."""
    token = await web.user("alice")
    text = "services:\n  web: {image: 'web:1', secrets: [key]}\nsecrets:\n  key: {file: key}\n"
    for files, kinds in (({"key": "sesame"}, {"network", "secret", "service"}), ({}, set())):
        asked = {"Compose": text, "Files": files}
        found = (await web.ask("POST", "/stacks/v1/a/convert", asked, by=token)).json()
        plan = await web.ask("POST", "/stacks/v1/a/deploy", found["Deployment"], by=token)
        assert {change["Kind"] for change in plan.json()["Changes"]} == kinds
    assert [(row["Line"], "stays" in row["Message"]) for row in found["Warnings"]] == [(4, True)]
    other = await web.ask("POST", "/stacks/v1/a/convert", asked, by=await web.user("bob"))
    assert other.json()["Deployment"] is None


async def test_no_node_is_asked_without_a_quorum(web, monkeypatch):
    """The manager could not know that the user's rights still count."""
    monkeypatch.setattr(quorum, "PAUSE_SECONDS_MAX", 0)
    token, manager = await web.user("alice"), web.managers.all["m2"]
    manager.barrier_error, manager.knows_loss = UnavailableError("no quorum"), True
    assert (await web.ask("GET", "/volumes?node=w1", by=token)).status == 503
