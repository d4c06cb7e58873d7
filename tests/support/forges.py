"""Mocks of the documented APIs for commit statuses, on loopback."""

import contextlib
import re

from aiohttp import web

TOKEN = "sesame"
_APIS = {
    "github": ("/api/v3/repos/acme/app", "context", "error failure pending success"),
    "forgejo": ("/api/v1/repos/acme/app", "context", "error failure pending success warning"),
    "gitlab": (
        *("/api/v4/projects/acme%2Fapp", "name"),
        "pending running success failed canceled skipped",
    ),
}


class MockForge:
    """Has the repository acme/app. `answer` replaces the API's responses while it is set."""

    def __init__(self, kind):
        self.kind, self.url, self.answer = kind, "", None
        self.statuses, self.paths = [], []

    async def handle(self, request):
        """Take a status as the forge does."""
        self.paths.append(request.raw_path)
        if self.answer is not None and (response := await self.answer(request)) is not None:
            return response
        path, name, states = _APIS[self.kind]
        match = re.fullmatch(rf"{path}/statuses/(\w+)", request.raw_path)
        if match is None or request.method != "POST":
            return web.json_response({"message": "Not Found"}, status=404)
        if request.headers.get("Authorization") != f"Bearer {TOKEN}":
            return web.json_response({"message": "Unauthorized"}, status=401)
        body = await request.json() | {"commit": match[1]}
        is_valid = body["state"] in states.split() and len(body["description"]) <= 140
        if not (is_valid and name in body and request.content_type == "application/json"):
            return web.json_response({"message": "Validation Failed"}, status=422)
        last = [row["state"] for row in self.statuses if row["commit"] == match[1]][-1:]
        if self.kind == "gitlab" and last == [body["state"]] == ["running"]:
            return web.json_response({"message": "Cannot transition status"}, status=400)
        self.statuses.append(body)
        return web.json_response(body, status=201)


@contextlib.asynccontextmanager
async def run_forge(kind):
    """Provide a forge; `url` is that of its repository."""
    forge = MockForge(kind)
    runner = web.ServerRunner(web.Server(forge.handle, handler_cancellation=True))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        forge.url = f"http://127.0.0.1:{runner.addresses[0][1]}/acme/app.git"
        yield forge
    finally:
        await runner.cleanup()
