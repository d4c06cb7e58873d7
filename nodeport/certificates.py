"""The gRPC service by which nodes renew their certificates.

It passes the caller's identity on to the certificate authority. The node port's interceptor has
checked the caller's certificate and role before.
"""

from __future__ import annotations

import math
from typing import Any, Protocol, override

from nodeport.access.peer import Calls, identity_of
from nodeport.access.rate_limit import Allowance, Rate
from nodeport.errors import Aborts, abort
from nodeport.served import Authority
from proto.clock import Clock
from proto.errors import ResourceExhaustedError, SwarmError
from proto.ids import NodeID
from proto.v1 import ca_pb2, ca_pb2_grpc

RENEWALS_RATE = Rate(burst=60, per_second=1)
"""How often a node may call. A renewal takes two calls. A change of the root and a change of the
node's role take one renewal each, and may follow one another quickly. The limit exists because each
call costs a signature and an entry in the log."""


class Context(Calls, Aborts, Protocol):
    """The part of a servicer's context that is used here."""


class CAService(ca_pb2_grpc.CAServicer):
    """Serves `swarm.v1.CA`."""

    def __init__(self, authority: Authority, clock: Clock) -> None:
        """Serve this authority; the clock measures how often a node calls."""
        self._authority = authority
        self._clock = clock
        self._renewals = Allowance(RENEWALS_RATE)

    def _check_rate(self, node_id: NodeID) -> None:
        """Raise `ResourceExhaustedError` if the node calls more often than it may."""
        seconds = self._renewals.take(node_id, self._clock.monotonic())
        if seconds:
            raise ResourceExhaustedError(
                f"node {node_id} requests certificates too often; it may retry in "
                f"{math.ceil(seconds)} s"
            )

    @override
    async def Renew(self, request: ca_pb2.RenewRequest, context: Any) -> ca_pb2.RenewReply:
        """Issue the caller's next certificate, or record the one that it already has."""
        # The generated type of `context` covers both kinds of servers that gRPC has.
        call: Context = context
        try:
            node_id = identity_of(call).node_id
            self._check_rate(node_id)
            certificate_pem, roots_pem = await self._authority.renew(node_id, request.csr_pem)
        except SwarmError as error:
            await abort(call, error)
            raise  # This line is not reached: `abort` always raises.
        return ca_pb2.RenewReply(certificate_pem=certificate_pem, roots_pem=roots_pem)
