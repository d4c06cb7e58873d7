"""Relays TCP with a delay, for a kernel without netem: delay.py ADDRESS PORT TARGET_PORT SECONDS.

SECONDS is the round trip. A connection's first data also waits for that of TCP's handshake.
"""

import asyncio
import contextlib
import sys


async def relay(reader, writer, seconds, not_before=0.0):
    """Pass on what arrives, each part after the delay."""
    loop, parts = asyncio.get_running_loop(), asyncio.Queue()

    async def receive():
        with contextlib.suppress(ConnectionError):  # A reset ends the stream too.
            while data := await reader.read(1 << 16):
                parts.put_nowait((max(loop.time(), not_before) + seconds, data))
        parts.put_nowait((loop.time() + seconds, b""))

    receiving = asyncio.create_task(receive())
    while True:
        due, data = await parts.get()
        await asyncio.sleep(due - loop.time())
        if not data:
            break
        writer.write(data)
    await receiving
    with contextlib.suppress(OSError):  # The other side may have gone.
        writer.write_eof()


async def serve(address, port, target_port, seconds):
    """Relay each connection, until the process is killed."""
    tasks = []

    async def connect(reader, writer):
        tasks.append(asyncio.current_task())  # Nothing else keeps one whose input has ended.
        established = asyncio.get_running_loop().time() + seconds
        far_reader, far_writer = await asyncio.open_connection(address, target_port)
        with contextlib.closing(writer), contextlib.closing(far_writer):
            await asyncio.gather(
                relay(reader, far_writer, seconds / 2, established),
                relay(far_reader, writer, seconds / 2),
            )

    await (await asyncio.start_server(connect, address, port)).serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4])))
