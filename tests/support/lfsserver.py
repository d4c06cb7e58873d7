"""Git LFS for `gitserver.py`: it serves the objects that git-lfs has stored in a repository."""

from aiohttp import web

MEDIA_TYPE = "application/vnd.git-lfs+json"


async def handle_lfs(metadata, request):
    """With the file `storage`, downloads are at the repository with the address in that."""

    def locate(oid):
        return metadata / "lfs/objects" / oid[:2] / oid[2:4] / oid

    if request.method == "GET":
        return web.Response(body=locate(request.url.name).read_bytes())
    objects = (await request.json())["objects"]
    if request.content_type != MEDIA_TYPE or len(objects) > 100:
        return web.json_response({"message": "invalid batch"}, status=422)
    storage = metadata / "storage"
    base = f"{storage.read_text()}/info/lfs/objects" if storage.exists() else request.url.parent
    for entry in objects:
        if locate(entry["oid"]).exists():
            entry["actions"] = {"download": {"href": f"{base}/{entry['oid']}?signature=hidden"}}
        else:
            entry["error"] = {"code": 404, "message": "Object does not exist"}
    return web.json_response({"objects": objects}, content_type=MEDIA_TYPE)
