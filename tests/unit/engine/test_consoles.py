"""Waiting for something while a client is connected."""

from __future__ import annotations

import asyncio
import gc
import socket
import threading
from typing import Any, cast

from engine.http.terminals.consoles import ConsoleStreams, while_connected
from engine.http.transport.takeover import Conversation
from worker.runtime.exec.attach import MonitorConsole


class _Gone:
    """A client that has left."""

    is_over = True


async def test_a_client_that_leaves_is_no_error() -> None:
    """Both directions of its connection end, and asyncio has nothing to complain of."""
    complaints: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, said: complaints.append(said))
    ended = []

    async def copy() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(True)

    async def run() -> None:
        started = asyncio.gather(copy(), copy())
        await asyncio.sleep(0)
        assert await while_connected(cast("Conversation", _Gone()), started) is None

    await run()
    gc.collect()

    assert complaints == []
    assert ended == [True, True]


async def test_output_waits_until_the_head_of_the_answer_was_read() -> None:
    """Some clients lose what comes together with it; later output waits for nobody."""
    own, client = socket.socketpair()
    own.setblocking(False)
    reader, writer = await asyncio.open_unix_connection(sock=own)
    with client:
        user = Conversation(own, reader, writer)
        writer.write(b"head")
        waiting = asyncio.create_task(user.begun())
        for _ in range(3):
            await asyncio.sleep(0)
        assert not waiting.done()
        assert client.recv(100) == b"head"
        await waiting
        writer.write(b"output")
        later = asyncio.create_task(user.begun())
        await asyncio.sleep(0)
        assert later.done()
        writer.close()
        await writer.wait_closed()


async def test_much_output_arrives_whole() -> None:
    """In its order, each piece after its header, however it is copied."""
    ours, monitor = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    own, client = socket.socketpair()
    for one in (ours, own):
        one.setblocking(False)
    reader, writer = await asyncio.open_unix_connection(sock=own)
    packets = [bytes([2 + (n % 50 == 0)]) + n.to_bytes(4, "big") * 2048 for n in range(1000)]

    def write() -> None:
        with monitor:
            for packet in packets:
                monitor.send(packet)

    def read() -> bytes:
        with client:
            return b"".join(iter(lambda: client.recv(1 << 16), b""))

    threading.Thread(target=write, daemon=True).start()
    reading = asyncio.create_task(asyncio.to_thread(read))
    console = MonitorConsole(ours)
    streams = ConsoleStreams(
        console,
        Conversation(own, reader, writer),
        outputs={"stdout", "stderr"},
        has_input=False,
        is_terminal=False,
        detach_keys=b"",
        has_headers=True,
    )
    async with asyncio.timeout(30):
        await streams.until_over()
        writer.close()
        console.close()
        sent = await reading
    found = []
    while sent:
        size = int.from_bytes(sent[4:8], "big")
        pieces = range(8, 8 + size, 8192)
        found += [bytes([sent[0] + 1]) + sent[start : start + 8192] for start in pieces]
        sent = sent[8 + size :]
    assert found == packets
