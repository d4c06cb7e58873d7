"""What users who are attached to a container get from its monitor."""

import asyncio
import socket

from worker.runtime.exec.attach import MonitorConsole


def read_all(packets, input_=b""):
    """Let a monitor send packets and end; return what the console reads."""

    async def read():
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.setblocking(False)
        for packet in packets:
            theirs.send(packet)
        if input_:
            ours.send(input_)
        theirs.close()
        console, pieces = MonitorConsole(ours), []
        while (piece := await console.read())[1]:
            pieces.append(piece)
        console.close()
        return pieces

    return asyncio.run(read())


def test_packets_of_one_stream_are_read_together():
    """The streams keep their order, and nothing is lost before the end."""
    packets = [b"\x02a", b"\x02b", b"\x03c", b"\x03d", b"\x02e"]
    assert read_all(packets) == [("stdout", b"ab"), ("stderr", b"cd"), ("stdout", b"e")]


def test_a_piece_has_a_limit():
    """A container that writes without a pause does not keep its users waiting."""
    pieces = read_all([b"\x02" + bytes(8192)] * 12)
    assert sum(len(data) for _, data in pieces) == 12 * 8192
    assert len(pieces) == 2


def test_nothing_is_lost_when_the_monitor_leaves_input_unread():
    """The kernel tells of that before it gives the output."""
    assert read_all([b"\x02a", b"\x03b"], input_=b"unread") == [("stdout", b"a"), ("stderr", b"b")]
