"""The self-check believes only the account's proof, and causes few orders."""

import asyncio

import pytest

from manager.certificates.selfcheck import NameHistory
from manager.controllers.certificates import probe
from proto.objects.certificates import AcmeRetry


@pytest.mark.parametrize(
    ("body", "is_ours"),
    [(b"swarm-self-check.print", True), (b"swarm-self-check.other", False), (b"x" * 99_999, False)],
    ids=["ours", "another-cluster", "endless"],
)
async def test_only_the_proof_passes(body, is_ours):
    """The server is a real socket."""

    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + body)
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        assert await probe.request_proof("127.0.0.1", port, "a.test", "print") is is_ours


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ({"192.0.2.1": True, "2001:db8::1": None}, True),
        ({"192.0.2.1": True, "192.0.2.2": False}, False),
        ({"2001:db8::1": None}, False),
        ({"127.0.0.1": True}, False),
        ({"::ffff:127.0.0.1": True}, False),
    ],
)
async def test_every_reachable_address_has_to_pass(monkeypatch, answers, expected):
    """The ACME server may take any of them, but none of this machine's own."""

    async def resolve(_host):
        return list(answers)

    async def request_proof(address, *_arguments):
        return answers[address]

    monkeypatch.setattr(probe, "_resolve", resolve)
    monkeypatch.setattr(probe, "request_proof", request_proof)
    assert await probe.leads_here("a.test", "print") is expected


def test_name_that_comes_and_goes_causes_ever_fewer_orders():
    """Failed validations are rate-limited."""
    history, retry, minutes = NameHistory(), AcmeRetry(failures=5, reason="rejected"), []
    for minute in range(200):
        if history.is_order_due(retry, 60 * minute, leads_here=minute % 2 == 1):
            history.record_order(60 * minute)
            minutes.append(minute)
    assert minutes == [1, 11, 31, 71, 151]
