"""Opens the node port of a manager, with all services on one server."""

from __future__ import annotations

from nodeport.access.authorize import Authorizer, authorizing_interceptor
from nodeport.certificates import CAService
from nodeport.group import ManagersService
from nodeport.logs.service import LogsService
from nodeport.raft.transport import Transport
from nodeport.relay.service import RelayService
from nodeport.served import Served
from nodeport.sessions.service import DispatcherService
from proto.clock import Clock
from proto.ids import ClusterID
from proto.v1 import (
    ca_pb2_grpc,
    dispatcher_pb2_grpc,
    logs_pb2_grpc,
    managers_pb2_grpc,
    relay_pb2_grpc,
)


def _count_nodes(served: Served) -> int:
    store = served.store()
    return 0 if store is None else len(store.view().nodes)


async def serve(
    transport: Transport, listen_address: str, cluster_id: ClusterID, served: Served, clock: Clock
) -> Authorizer:
    """Open the port; return its authorizer.

    While the authorizer's `run` is running, it ends streams of callers that may not make the call
    any more.

    Raises:
        UnavailableError: the daemon cannot listen on the address.
    """
    logs = LogsService(served.readings, served.subscribers, served.leader)
    dispatcher = DispatcherService(served.dispatcher, served.leader, lambda: _count_nodes(served))
    authority = CAService(served.authority, clock)
    managers = ManagersService(served.group)
    relay = RelayService(served.offers, served.managers)
    authorizer = authorizing_interceptor(
        cluster_id,
        served.store,
        clock,
        knows_members=served.knows_members,
        is_promoted=served.is_promoted,
    )
    await transport.start(
        listen_address,
        add_services=[
            lambda server: dispatcher_pb2_grpc.add_DispatcherServicer_to_server(dispatcher, server),
            lambda server: ca_pb2_grpc.add_CAServicer_to_server(authority, server),
            lambda server: logs_pb2_grpc.add_LogsServicer_to_server(logs, server),
            lambda server: managers_pb2_grpc.add_ManagersServicer_to_server(managers, server),
            lambda server: relay_pb2_grpc.add_RelayServicer_to_server(relay, server),
        ],
        interceptors=[authorizer],
    )
    return authorizer
