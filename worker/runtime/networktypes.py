"""Values in the interface of `worker.network.networking`, which its simulation also uses. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

import msgspec

from overlay.api import Attachment
from proto.ids import ContainerID

NOBODY: Mapping[ContainerID, Attachment] = MappingProxyType({})


class NameSettings(msgspec.Struct, frozen=True):
    """The settings for name resolution of a container on the cluster's networks.

    Attributes:
        servers: the name servers for names outside of the cluster; empty means those of the host.
        search_domains: the search domains in its /etc/resolv.conf.
        links: names that only this container uses, each with the name that it stands for.
    """

    servers: tuple[str, ...] = ()
    search_domains: tuple[str, ...] = ()
    links: tuple[tuple[str, str], ...] = ()


class NetworkFigures(msgspec.Struct, frozen=True, kw_only=True):
    """What a monitoring system is told of a node's networks.

    Attributes:
        networks: the cluster's networks that the node knows.
        endpoints: the containers' places on them, on all nodes.
        virtual_addresses: the services' addresses on them.
        repairs: how often something was restored that another program had changed.
        queries: how many DNS queries the resolver got from containers.
        forwarded_queries: how many of them it had to ask other name servers for.
    """

    networks: int = 0
    endpoints: int = 0
    virtual_addresses: int = 0
    repairs: int = 0
    queries: int = 0
    forwarded_queries: int = 0
