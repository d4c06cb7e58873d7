"""The gRPC service by which managers join and leave the group that replicates the log."""

from __future__ import annotations

from typing import override

from grpc import aio

from nodeport.access.peer import identity_of
from nodeport.access.validation import checked_port_address
from nodeport.errors import abort
from nodeport.served import Group
from proto.errors import SwarmError
from proto.ids import NodeID
from proto.v1 import managers_pb2, managers_pb2_grpc


class ManagersService(managers_pb2_grpc.ManagersServicer):
    """Adds managers to the group and removes them. Only the leader answers."""

    def __init__(self, group: Group) -> None:
        """Serve this group."""
        self._group = group

    @override
    async def Join(
        self,
        request: managers_pb2.ManagerJoinRequest,
        context: aio.ServicerContext[
            managers_pb2.ManagerJoinRequest, managers_pb2.ManagerJoinReply
        ],
    ) -> managers_pb2.ManagerJoinReply:
        """Add the caller as a learner; if it is one already, repeat the former answer."""
        try:
            return await self._join(identity_of(context).node_id, request)
        except SwarmError as error:
            await abort(context, error)
            raise

    async def _join(
        self, node_id: NodeID, request: managers_pb2.ManagerJoinRequest
    ) -> managers_pb2.ManagerJoinReply:
        admission = await self._group.admit(
            node_id,
            checked_port_address(request.address, "the address of the node port"),
            checked_port_address(request.api_address, "the address of the API port"),
            request.feature_level,
        )
        return managers_pb2.ManagerJoinReply(
            member_id=admission.member_id,
            members=[
                managers_pb2.RaftMember(
                    member_id=member.id,
                    node_id=member.node_id,
                    address=member.address,
                    is_voter=member.is_voter,
                )
                for member in admission.members
            ],
            unlock_key=admission.unlock_key,
        )

    @override
    async def Leave(
        self,
        request: managers_pb2.ManagerLeaveRequest,
        context: aio.ServicerContext[
            managers_pb2.ManagerLeaveRequest, managers_pb2.ManagerLeaveReply
        ],
    ) -> managers_pb2.ManagerLeaveReply:
        """Remove the caller from the group; refused if the others would have no quorum."""
        try:
            await self._group.dismiss(identity_of(context).node_id)
        except SwarmError as error:
            await abort(context, error)
        return managers_pb2.ManagerLeaveReply()
