"""Keeps settings that several networks of a node have in common, as Docker does. Pure.

`docker network create --config-only` stores a subnet, labels and options under a name. It makes no
network that a container could join; a network that is created with `--config-from` copies them.

Source: moby `daemon/libnetwork/network.go` (`validateConfiguration`, `applyConfigurationTo`).
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from overlay.bridges.options import bridge_of
from proto.errors import DeniedError, NotFoundError
from proto.ids import NetworkID
from proto.networking.mtu import check_mtu
from proto.objects import Network, NetworkSpec
from worker.network.addressing import BRIDGE_NAME, CONFIG_DRIVER

__all__ = ["CONFIG_DRIVER", "check_configuration", "check_options", "check_removal", "configured"]


def check_options(spec: NetworkSpec) -> None:
    """Refuse an MTU that is not possible, and a bridge's options that are not valid.

    Raises:
        InvalidError: naming the option.
    """
    check_mtu(spec)
    if spec.driver == BRIDGE_NAME and not spec.is_config_only:
        bridge_of(Network(id=NetworkID(""), spec=spec))


def check_configuration(spec: NetworkSpec) -> None:
    """Refuse settings that say how a network is used, and not what it looks like.

    Raises:
        DeniedError: the spec has one of them, or depends on other settings itself.
    """
    if spec.config_from:
        raise DeniedError("a configuration network cannot depend on another configuration network")
    if spec.is_ingress or spec.is_internal or spec.is_attachable:
        raise DeniedError(
            f"configuration network {spec.name} can only contain network specific fields: omit "
            "--ingress, --internal and --attachable, and set them on the networks that use it"
        )


def configured(spec: NetworkSpec, known: Iterable[Network]) -> NetworkSpec:
    """Return the spec of a network with the settings that it takes from another.

    Args:
        spec: the spec as its user wrote it.
        known: the networks of the node.

    Raises:
        DeniedError: the spec has such settings of its own.
        NotFoundError: no network holds settings under this name.
    """
    if not spec.config_from:
        return spec
    if spec.subnets or spec.labels or spec.options or spec.has_ipv6 or not spec.has_ipv4:
        raise DeniedError(
            "user specified configurations are not supported if the network depends on a "
            f"configuration network: network {spec.name} takes its subnets, labels and options "
            f"from {spec.config_from}, so omit --subnet, --ipv6, --label, --opt and similar "
            "options"
        )
    for one in known:
        if one.spec.is_config_only and one.spec.name == spec.config_from:
            return msgspec.structs.replace(
                spec,
                subnets=one.spec.subnets,
                labels=one.spec.labels,
                options=one.spec.options,
                has_ipv4=one.spec.has_ipv4,
                has_ipv6=one.spec.has_ipv6,
            )
    raise NotFoundError(
        "network", spec.config_from, f'configuration network "{spec.config_from}" does not exist'
    )


def check_removal(network: Network, known: Iterable[Network], of_swarm: Iterable[str] = ()) -> None:
    """Refuse to remove settings that networks of the node were made from.

    Args:
        network: the network that is to be removed.
        known: the networks of the node.
        of_swarm: the names of those of the swarm that are made from it here.

    Raises:
        DeniedError: there are such networks; the message has their names.
    """
    if not network.spec.is_config_only:
        return
    users = [one.spec.name for one in known if one.spec.config_from == network.spec.name]
    users += of_swarm
    if users:
        raise DeniedError(
            f'configuration network "{network.spec.name}" is in use by network {", ".join(users)}: '
            "remove that first"
        )
