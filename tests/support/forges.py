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
        # GitLab's: pipelines with their `jobs`, and the parents of merge commits.
        self.pipelines, self.parents, self.is_renamed = [], {}, False

    def add_pipeline(self, sha, ref, status, source="push", jobs=None):
        """Add a pipeline. That of a merge request belongs to !1, from the branch main."""
        jobs = {"test": status} if jobs is None else jobs
        row = {"sha": sha, "ref": ref, "status": status, "source": source, "jobs": jobs}
        self.pipelines.append(row | {"id": len(self.pipelines) + 1})
        return self.pipelines[-1]

    def _read_gitlab(self, path, query):
        newest, (*_, parent, name) = self.pipelines[::-1], path.split("/")
        merging = [row for row in newest if row["source"] == "merge_request_event"]
        if path == "/pipelines":
            return [row for row in newest if query.get("sha") in {None, row["sha"]}]
        if path == "/merge_requests":
            return [{"iid": 1}] if merging and query["source_branch"] == "main" else []
        if path == "/merge_requests/1/pipelines":
            return merging + [row for row in newest if row["ref"] == "main"]
        if parent == "commits":
            return {"parent_ids": self.parents[name]}
        return [
            {"name": job, "status": status, "pipeline_id": row["id"]}
            for row in newest
            if row["sha"] == parent
            for job, status in row["jobs"].items()
        ]

    def _add_job(self, body):
        """Like GitLab, create a pipeline if none matches, and compute its result from its jobs."""
        ref = body.get("ref", "main")
        found = [
            row
            for row in self.pipelines
            if (row["sha"], row["ref"]) == (body["commit"], ref)
            if body.get("pipeline_id") in {None, row["id"]}
        ]
        assert found or "pipeline_id" not in body
        row = found[-1] if found else self.add_pipeline(body["commit"], ref, "", "external", {})
        row["jobs"][body["name"]] = body["state"]
        order = ("running", "failed", "canceled", "success")
        row["status"] = next(state for state in order if state in row["jobs"].values())

    async def handle(self, request):
        """Take a status as the forge does."""
        self.paths.append(request.raw_path)
        if self.answer is not None and (response := await self.answer(request)) is not None:
            return response
        path = _APIS[self.kind][0]
        if self.is_renamed and request.raw_path.startswith(path):
            moved = {"Location": request.raw_path.replace(path, "/api/v4/projects/7")}
            is_get = request.method == "GET"
            return web.json_response(
                {}, status=301 if is_get else 405, headers=moved if is_get else {}
            )
        path = "/api/v4/projects/7" if self.is_renamed else path
        is_read = self.kind == "gitlab" and request.method == "GET"
        match = re.fullmatch(
            rf"{path}(/.*)\?.*" if is_read else rf"{path}/statuses/(\w+)", request.raw_path
        )
        if match is None or not (is_read or request.method == "POST"):
            return web.json_response({"message": "Not Found"}, status=404)
        if request.headers.get("Authorization") != f"Bearer {TOKEN}":
            return web.json_response({"message": "Unauthorized"}, status=401)
        if is_read:
            return web.json_response(self._read_gitlab(match[1], request.query))
        return await self._take_status(request, match[1])

    async def _take_status(self, request, commit):
        _, name, states = _APIS[self.kind]
        body = await request.json() | {"commit": commit}
        is_valid = body["state"] in states.split() and len(body["description"]) <= 140
        if not (is_valid and name in body and request.content_type == "application/json"):
            return web.json_response({"message": "Validation Failed"}, status=422)
        last = [row["state"] for row in self.statuses if row["commit"] == commit][-1:]
        if self.kind == "gitlab" and last == [body["state"]] == ["running"]:
            return web.json_response({"message": "Cannot transition status"}, status=400)
        self.statuses.append(body)
        if self.kind == "gitlab":
            self._add_job(body)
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
