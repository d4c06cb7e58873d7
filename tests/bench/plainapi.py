"""The floor of `measure_api.py`: aiohttp and a synced log, with nothing of Swarm.

    plainapi.py DIRECTORY

It serves DIRECTORY/api.sock. A request is decoded, appended to a preallocated file, and answered
after the sync, which concurrent requests share. There is no validation, state or audit log.
"""

import asyncio
import os
import sys

import msgspec
from aiohttp import web

LOG_BYTES = 16 << 20


async def serve(directory):
    log = os.open(f"{directory}/log", os.O_WRONLY | os.O_CREAT | os.O_DSYNC)
    os.pwrite(log, bytes(LOG_BYTES), 0)
    waiting = asyncio.Queue()

    async def create(request):
        stored = asyncio.Event()
        spec = msgspec.json.decode(await request.read())
        waiting.put_nowait((msgspec.msgpack.encode(spec), stored))
        await stored.wait()
        return web.json_response({"ID": spec["Name"]}, status=201)

    app = web.Application()
    app.router.add_post("/{version}/services/create", create)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.UnixSite(runner, f"{directory}/api.sock").start()
    print(flush=True)
    while True:
        batch = [await waiting.get()]
        batch += [waiting.get_nowait() for _ in range(waiting.qsize())]
        await asyncio.to_thread(os.write, log, b"".join(data for data, _ in batch))
        for _, stored in batch:
            stored.set()


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1]))
