"""Loses the leader's answers to changes, so that the forwarding manager repeats its requests.

A real connection breaks at that moment so rarely that most routes would never be repeated. Since
the user is to notice nothing, this is no fault: all exact checks still apply.
"""

import random
from http import HTTPStatus
from unittest import mock

from aiohttp import web

from engine.consistency.attempts import Ended, Kind
from engine.nodes.forwarding.forward import Forwarder, _Unsettled
from proto.errors import SwarmError

_LOSS_SHARE = 0.7
_HAS_ENDED = "this deployment has ended"
"""Only the leader's own deployer is told this. In a real cluster it ends before it asks again."""


def lose_answers(cluster):
    """Return a context manager in which that happens to most requests that may be repeated."""
    rng, send, lost = random.Random(f"{cluster.seed}/answers"), Forwarder._try, set()

    def see_refusal(request, attempt, reason):
        if attempt.object_id in lost and cluster.is_calm() and _HAS_ENDED not in reason:
            cluster.violate(f"a change is made, and then refused: {request.path}: {reason}")

    async def send_lossily(forwarder, request, handler, kind, attempt):
        try:
            answer = await send(forwarder, request, handler, kind, attempt)
        except SwarmError as error:
            see_refusal(request, attempt, error.message)
            raise
        if kind is not Kind.REPEATABLE or not isinstance(answer, web.Response) or answer.prepared:
            return answer
        if answer.status >= HTTPStatus.BAD_REQUEST:
            see_refusal(request, attempt, answer.text)
        elif not attempt.is_repeat and rng.random() < _LOSS_SHARE:
            lost.add(attempt.object_id)
            cluster.note("an answer is lost", method=request.method, path=request.path)
            return _Unsettled(Ended.UNKNOWN, "the connection was lost")
        return answer

    return mock.patch.object(Forwarder, "_try", send_lossily)
