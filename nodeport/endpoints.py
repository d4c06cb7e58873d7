"""Options and credentials of gRPC for clients and servers of the node port.

`nodeport/raft/DESIGN.md` has the reasons, and the options that make no difference. All services of
the node port are added to one server, made by `secure_server`.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import grpc
from grpc import aio

from nodeport.wakeups import prompt_wakeups
from pki.identity import Credentials
from proto.world import external
from raft.limits import Limits

Options = list[tuple[str, int | str]]
if TYPE_CHECKING:
    Interceptor = aio.ServerInterceptor[Any, Any]  # generic for the type checker only
else:
    Interceptor = aio.ServerInterceptor


def _milliseconds(seconds: float) -> int:
    return max(1, round(seconds * 1000))


def _common_options(limits: Limits, silence_seconds: float, answer_seconds: float) -> Options:
    return [
        ("grpc.max_receive_message_length", limits.received_bytes_max),
        ("grpc.max_send_message_length", limits.received_bytes_max),
        # By default gRPC enlarges the window with the delay, to tens of MiB on a busy machine.
        ("grpc.http2.bdp_probe", 0),
        ("grpc.http2.lookahead_bytes", limits.window_bytes),
        # If the network between two nodes fails, no reset arrives; pings notice it. This option
        # also sets TCP_USER_TIMEOUT.
        ("grpc.keepalive_time_ms", _milliseconds(silence_seconds)),
        ("grpc.keepalive_timeout_ms", _milliseconds(answer_seconds)),
        # Otherwise a ping that was already sent may stay unanswered for a minute.
        ("grpc.http2.ping_timeout_ms", _milliseconds(answer_seconds + limits.pause_seconds)),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
    ]


def client_options(limits: Limits, server_name: str) -> Options:
    """Return the options of a channel to the node whose certificate has this DNS name."""
    return [
        *_common_options(limits, limits.keepalive_seconds, limits.keepalive_answer_seconds),
        ("grpc.ssl_target_name_override", server_name),
        # Each lane needs a connection of its own. By default all channels would share one.
        ("grpc.use_local_subchannel_pool", 1),
        # This package does its own retries. A proxy in the environment is not meant for traffic
        # between nodes.
        ("grpc.enable_retries", 0),
        ("grpc.enable_http_proxy", 0),
        ("grpc.service_config_disable_resolution", 1),
    ]


def server_options(limits: Limits) -> Options:
    """Return the options of the server of the node port."""
    return [
        *_common_options(
            limits, limits.server_keepalive_seconds, limits.server_keepalive_answer_seconds
        ),
        # Otherwise two daemons could listen on the same port and would share the connections.
        ("grpc.so_reuseport", 0),
        # gRPC closes connections with frequent pings by default, but managers ping often on
        # purpose.
        ("grpc.http2.max_ping_strikes", 0),
        ("grpc.http2.min_recv_ping_interval_without_data_ms", 10),
        ("grpc.server_handshake_timeout_ms", _milliseconds(limits.handshake_seconds_max)),
        ("grpc.max_connection_idle_ms", _milliseconds(limits.idle_seconds_max)),
        ("grpc.max_concurrent_streams", 256),
        # gRPC hands over one new call in a turn of the event loop, the oldest. With its default of
        # 30 s a busy manager would only get calls that their nodes have given up already.
        ("grpc.server_max_unrequested_time_in_server", 15),
    ]


@external
def secure_channel(
    address: str, server_name: str, credentials: Credentials, limits: Limits
) -> aio.Channel:
    """Open a channel; it connects with the first call."""
    with prompt_wakeups():
        return aio.secure_channel(
            address,
            grpc.ssl_channel_credentials(
                root_certificates=credentials.roots_pem,
                private_key=credentials.key_pem,
                certificate_chain=credentials.certificate_pem,
            ),
            options=client_options(limits, server_name),
        )


@external
def server_credentials(credentials: Credentials) -> grpc.ServerCredentials:
    """Return the credentials of a server that demands a certificate from its clients."""
    return grpc.ssl_server_credentials(
        [(credentials.key_pem, credentials.certificate_pem)],
        credentials.roots_pem,
        require_client_auth=True,
    )


class Guard(Interceptor):
    """An interceptor that has to know every RPC of its server before the server starts."""

    @abstractmethod
    def check_methods(self, methods: Collection[str]) -> None:
        """Raise an error if it does not know one of these RPCs, given by their full names."""


class Services:
    """Collects the names of all RPCs while services are added to a server.

    It is passed to gRPC's generated code in place of the server, and passes the calls on.

    Attributes:
        methods: the full names, `/package.Service/Method`.
    """

    def __init__(self, server: aio.Server) -> None:
        """Begin without any names."""
        self._server = server
        self.methods: set[str] = set()

    def add_generic_rpc_handlers(self, handlers: Sequence[Any]) -> None:
        """Pass the handlers on to the server."""
        self._server.add_generic_rpc_handlers(handlers)

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Any]) -> None:
        """Collect the names of the handlers, and pass these on to the server."""
        self.methods |= {f"/{service}/{method}" for method in handlers}
        # This method is missing in gRPC's type stubs.
        self._server.add_registered_method_handlers(service, handlers)  # type: ignore[attr-defined]


@external
def secure_server(limits: Limits, interceptors: Sequence[Interceptor] = ()) -> aio.Server:
    """Create a server that has no services and no ports yet."""
    with prompt_wakeups():
        return aio.server(interceptors=tuple(interceptors), options=server_options(limits))
