"""Lets a daemon with its own `--state-dir` keep the plain names that an older version gave it.

Versions without `--instance` called their bridge `gwbr` and their tables `swarm`, whatever their
state directory was. With a suffix, their successor would take these for another daemon's, and be
refused its own ports. So it keeps the plain names as long as its run directory exists, which is
until the next reboot.
"""

from __future__ import annotations

from pathlib import Path

import structlog

from node.settings.config import DaemonConfig
from overlay import names
from overlay.gwbridge import links, rules
from overlay.gwbridge.observed import Observed
from overlay.instance import Instance, derived_suffix
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkSocket
from proto.system.paths import is_directory, path_exists

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def claim_former_names(config: DaemonConfig) -> bool:
    """Take over the plain names if they are this node's; the caller holds the daemon's locks.

    Returns:
        Whether it has done so now. Then the options have to be read again.
    """
    namespaces = config.run_dir / "netns"
    if config.instance.suffix != derived_suffix(str(config.state_dir)):
        # After a crash between the two steps below, the alias is still missing.
        if path_exists(config.plain_names_file) and not config.instance.suffix:
            _set_alias(config, _observe(namespaces))
        return False
    if not path_exists(config.identity_file) or not is_directory(namespaces):
        return False
    observed = _observe(namespaces)
    has_default_node = path_exists(DaemonConfig().identity_file)
    if not is_own_bridge(observed, config.instance, has_default_node=has_default_node):
        return False
    config.plain_names_file.touch()
    _set_alias(config, observed)
    log.info("former_names_kept", bridge=observed.instance.bridge)
    return True


def is_own_bridge(observed: Observed, suffixed: Instance, *, has_default_node: bool) -> bool:
    """Tell whether an older version made the plain bridge for this node. Pure.

    Args:
        observed: the plain instance, with the namespaces in this node's run directory.
        suffixed: the names that this node would get.
        has_default_node: whether the default state directory has a node, which could own it too.
    """
    if not observed.has_our_bridge or any(one.name == suffixed.bridge for one in observed.links):
        return False
    aliases = (link.alias for link in observed.container_links)
    owners = [one for alias in aliases if (one := names.parse_link_alias(Instance(), alias))]
    if owners:
        return any(one.container_id in observed.namespaces for one in owners)
    return not has_default_node


def _observe(namespaces: Path) -> Observed:
    return links.observe(Instance(), namespaces, rules.TableState())


def _set_alias(config: DaemonConfig, observed: Observed) -> None:
    if observed.has_our_bridge:
        own = Instance("", str(config.state_dir))
        with NetlinkSocket() as route:
            route.request(rt.set_alias(own.bridge, own.bridge_alias))
