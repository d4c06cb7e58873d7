"""Overlay networks as the store keeps them.

As in `spec.py`, fields are only ever added at the end, and the structs also declare the objects of
the Engine API.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from proto.ids import ContainerID, NetworkID
from proto.objects.notes import Always, At, Rule, Unsaid
from proto.objects.spec import Stored
from proto.parsing.address import HOSTNAME_CHARACTERS_MAX

OVERLAY = "overlay"
DATA_PATH_PORT = 4789
"""The default UDP port of VXLAN. Source: RFC 7348 sec. 5."""

SUBNET_SIZE = 24
"""The default prefix length of the subnets that managers choose for networks."""

INGRESS_NAME = "ingress"
GWBRIDGE_NAME = "docker_gwbridge"
"""The name by which clients refer to the node's own bridge network, which uses NAT."""


class SubnetConfig(Stored, frozen=True):
    """A subnet of a network, as a user asked for it or as the manager chose it.

    Attributes:
        subnet: in CIDR notation; "" lets the manager choose.
        ip_range: the part of the subnet from which containers get their addresses; "" means all of
            it.
        gateway: the gateway's address in the subnet; "" means the first one.
        reserved: addresses that no container may get, by the names of those who have them.
    """

    subnet: Always[str] = ""
    ip_range: Annotated[str, At("IPRange")] = ""
    gateway: str = ""
    reserved: Annotated[Mapping[str, str], At("AuxiliaryAddresses")] = {}


class NetworkSpec(Stored, frozen=True):
    """The spec of a network.

    Attributes:
        options: the driver's options, `encrypted` and `com.docker.network.driver.mtu`.
        is_internal: whether its containers can reach only each other through it.
        is_attachable: whether stand-alone containers may join it.
        is_ingress: whether it is the network for published ports; there is one at most.
        has_ipv4: whether it has an IPv4 subnet; false only for a network with IPv6 alone.
        is_config_only: whether it only holds settings for other networks of its node.
        config_from: the name of the network that it has its settings from; "" if they are its own.
            In a cluster, each node has these settings for itself, and makes the network by them.
        scope: "swarm" for a network of the cluster whose driver is one for networks of a node.
    """

    name: str = ""
    labels: Annotated[Mapping[str, str], Rule.ALWAYS] = {}
    driver: Unsaid[str] = OVERLAY
    options: Annotated[Mapping[str, str], Rule.ALWAYS] = {}
    subnets: Annotated[Always[tuple[SubnetConfig, ...]], At("IPAM.Config")] = ()
    has_ipv6: Annotated[Always[bool], At("EnableIPv6")] = False
    is_internal: Annotated[Always[bool], At("Internal")] = False
    is_attachable: Annotated[Always[bool], At("Attachable")] = False
    is_ingress: Annotated[Always[bool], At("Ingress")] = False
    has_ipv4: Annotated[bool, At("EnableIPv4")] = True
    is_config_only: Annotated[Always[bool], At("ConfigOnly")] = False
    config_from: Annotated[Always[str], At("ConfigFrom.Network")] = ""
    scope: str = ""

    @property
    def is_encrypted(self) -> bool:
        """Whether packets between nodes are encrypted; `--opt encrypted` gives an empty value."""
        return self.options.get("encrypted", "false") not in {"false", "0"}


class Network(Stored, frozen=True):
    """A network of the cluster.

    Attributes:
        subnets: the subnets with all values chosen; at most one of each address family.
        vni: the VXLAN network identifier.
        removed_at: when it was removed, seconds since the epoch; 0 while it exists. Its subnets and
            its VNI are used again only when no node has any part of it.
    """

    id: NetworkID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: NetworkSpec = NetworkSpec()
    subnets: tuple[SubnetConfig, ...] = ()
    vni: int = 0
    removed_at: float = 0.0
    collection: str = "/"


NODE_NETWORKS: Mapping[str, Network] = {
    name: Network(id=NetworkID(name), spec=NetworkSpec(name=name, driver=driver))
    for name, driver in (("host", "host"), ("none", "null"))
}
"""The networks `host` and `none`, which every node has by itself; their names are their IDs.

A task has no address on them. Nobody can change them, so the store does not contain them.
"""

BRIDGE_NETWORK = Network(id=NetworkID("bridge"), spec=NetworkSpec(name="bridge", driver="bridge"))
"""The network `bridge` as services name it. Every task is on its node's NAT bridge anyway, so a
task has no entry for it, and workers of any version run it."""

PREDEFINED_NETWORKS: Mapping[str, Network] = {**NODE_NETWORKS, BRIDGE_NETWORK.id: BRIDGE_NETWORK}
"""The networks that a service may name although the store does not contain them."""


class NetworkAddresses(Stored, frozen=True):
    """The addresses of a task or a service on a network: one for each of the network's subnets.

    Addresses have their prefix length, as the Engine shows them (`10.0.1.5/24`).
    """

    network_id: NetworkID = NetworkID("")
    addresses: tuple[str, ...] = ()


ATTACHMENTS_BYTES_MAX = 64 * 1024
"""The size of all requests of a node for places of its containers, in the form of the log. They are
stored with the node, each time anew. It is enough for 300 containers with usual names."""


class AttachmentRequest(Stored, frozen=True):
    """A stand-alone container that its node wants to be on a network of the cluster.

    Attributes:
        id: drawn by the node for each time that the container joins the network.
        container_id: the container's ID.
        network: the ID or the name of the network.
        names: the names that lead to the container on the network.
        addresses: those that it has or that its user wants, without prefix length; may be empty.
        mac: the MAC address that its user wants; "" for one that follows from the first address.
    """

    id: str = ""
    container_id: ContainerID = ContainerID("")
    network: str = ""
    names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    mac: str = ""

    @property
    def has_usual_texts(self) -> bool:
        """Whether its texts may be names or addresses; for others managers end the session."""
        texts = (self.id, self.container_id, self.network, *self.names, *self.addresses)
        return all(len(one) <= HOSTNAME_CHARACTERS_MAX and one.isprintable() for one in texts)


class AttachedContainer(Stored, frozen=True):
    """The managers' answer to an `AttachmentRequest`.

    Attributes:
        request: the request.
        network_id: the network; "" if the container may not join it.
        addresses: the container's addresses with prefix length.
        error: why it may not; "" if it may.
    """

    request: AttachmentRequest = AttachmentRequest()
    network_id: NetworkID = NetworkID("")
    addresses: tuple[str, ...] = ()
    error: str = ""
