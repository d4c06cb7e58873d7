"""Asks the resolver for a name as a program in a container does. Blocks, in a thread of its own."""

from __future__ import annotations

import socket

from proto.clock import SystemClock
from proto.networking.examination import Lookup
from resolver import message, rules

ANSWER_SECONDS_MAX = 2.5
"""For both kinds of addresses together; a name outside of the cluster takes other servers' time."""

_ASK_AGAIN_SECONDS = 1.0
_KINDS = {message.A: socket.AF_INET, message.AAAA: socket.AF_INET6}


def look_up(name: str) -> tuple[Lookup, tuple[str, ...]]:
    """Ask for the addresses of a name in the calling thread's network namespace.

    Returns:
        What became of the name, and its addresses, IPv4 first.

    Raises:
        OSError: the kernel refused the socket.
    """
    binary = message.name_of(name)
    if not binary:
        return "unknown", ()
    answers: dict[int, bytes] = {}
    queries = {kind: message.write_query(kind, binary, kind) for kind in _KINDS}
    clock = SystemClock()
    now = clock.monotonic()
    until, ask_at = now + ANSWER_SECONDS_MAX, now
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as one:
        one.connect((rules.ADDRESS, rules.PORT))
        while len(answers) < len(queries) and now < until:
            try:
                if now >= ask_at:
                    for kind in queries.keys() - answers.keys():
                        one.send(queries[kind])
                    ask_at = now + _ASK_AGAIN_SECONDS
                one.settimeout(max(0.001, min(ask_at, until) - now))
                answer = one.recv(message.TCP_BYTES_MAX)
            except TimeoutError, ConnectionRefusedError:
                pass  # It is asked again: the resolver may just have been started anew.
            else:
                answers |= {
                    kind: answer
                    for kind in queries
                    if message.is_answer_to(answer, kind, message.question(binary, kind))
                }
            now = clock.monotonic()
    return result_of(answers)


def result_of(answers: dict[int, bytes]) -> tuple[Lookup, tuple[str, ...]]:
    """Conclude from the answers for each kind of address, as far as they came."""
    found = tuple(
        socket.inet_ntop(family, address)
        for kind, family in _KINDS.items()
        if kind in answers
        for address in message.addresses_in(answers[kind], kind)[0]
    )
    codes = {message.code_of(answer) for answer in answers.values()}
    if found:
        return "found", found
    if not codes:
        return "silent", ()
    if message.NO_SUCH_NAME in codes:
        return "unknown", ()
    return ("empty" if codes == {message.NO_ERROR} else "failed"), ()
