"""Reads the options of `swarmd` from its command line and its configuration file.

The file is TOML, or one JSON object if its name does not end in `.toml`. Its keys are the long
options without their dashes, as in `debug = true`, or those of dockerd (`dockerdkeys`). An option
on the command line overrides the file. `reloaded` decides which changes of the file a running
daemon takes over.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

import msgspec
from typing_extensions import override

from node.config import DaemonConfig
from node.containeroptions import (
    add_container_options,
    defaults_of,
    generic_of,
    labels_of,
    pools_of,
)
from node.dockerdkeys import arguments_of
from overlay.instance import Instance, derived_suffix
from proto.errors import InvalidError

CONFIG_FILE = Path("/etc/swarm/swarmd.toml")
JSON_FILE = CONFIG_FILE.with_suffix(".json")
"""Read instead if it is there; both are refused, since one would be ignored."""
CHECK, PRINT_CONFIG = "--check", "--print-config"
"""Options with which the program only prints something; they have no place in a file."""
INSTALL_UNITS = "--install-units"
SHUTDOWN = "--shutdown"
"""Declared for `--help` only: `node.start` handles it before the parser runs."""
TICK_SECONDS_MIN, TICK_SECONDS_MAX = 0.01, 10.0
# Fields of `DaemonConfig` that a running daemon takes over; all others are fixed by its start.
RELOADABLE = ("is_debug", "default_advertise_addr", "opens_ports_to_containers", "ignored_keys")
# Options that are called otherwise than the fields they become.
_OPTION_OF = {
    "socket": "host",
    "pool": "bip",
    "instance": "instance or host-firewall",
    "pids_default": "default-pids-limit",
    "raft_tick_seconds": "raft-tick",
    "has_lease_reads": "lease-reads",
    "defaults": "log-driver, default-ulimit or dns",
    "labels": "label",
    "generic": "node-generic-resource",
    "address_pools": "default-address-pool",
    "is_bridge_open": "icc",
    "registry_mirrors": "registry-mirror",
    "insecure_registries": "insecure-registry",
}


class _RaisingParser(argparse.ArgumentParser):
    """A parser that raises errors, since a wrong file must not end a daemon that reads it again."""

    @override
    def error(self, message: str) -> NoReturn:
        raise InvalidError(message)


def read_options(arguments: Sequence[str]) -> DaemonConfig:
    """Read the configuration file and the command line.

    Raises:
        InvalidError: an option is unknown or malformed, or the file cannot be read.
    """
    config = _read_options(arguments)
    is_derived = config.instance.suffix == derived_suffix(str(config.state_dir))
    # See `node.formernames`. Not `Path.exists`, which raises for a user who may not look there.
    if is_derived and os.path.exists(config.plain_names_file):  # noqa: PTH110
        return _read_options([*arguments, "--instance="])
    return config


def _read_options(arguments: Sequence[str]) -> DaemonConfig:
    first = _RaisingParser(prog="swarmd", add_help=False, allow_abbrev=False)
    first.add_argument("--config-file", type=Path)
    given = first.parse_known_args(arguments)[0].config_file
    path = given or _installed_file()
    if path is None:
        return parse_options(arguments)
    try:
        in_file, ignored = arguments_of(path.read_bytes(), is_toml=path.suffix.lower() == ".toml")
        parse_options(in_file)
    except OSError as error:
        raise InvalidError(
            f"cannot read the configuration file {path}: {error.strerror}"
        ) from error
    except InvalidError as error:
        raise InvalidError(f"configuration file {path}: {error.message}") from error
    config = parse_options([*in_file, *arguments])
    return msgspec.structs.replace(config, ignored_keys=ignored)


def _installed_file() -> Path | None:
    found = [path for path in (CONFIG_FILE, JSON_FILE) if path.exists()]
    if len(found) > 1:
        raise InvalidError(
            f"there are two configuration files, {CONFIG_FILE} and {JSON_FILE}: put the settings "
            "into one and remove the other"
        )
    return found[0] if found else None


def make_parser() -> argparse.ArgumentParser:
    """Declare all options."""
    parser = _RaisingParser(
        prog="swarmd",
        description="The daemon of a Swarm node.",
        epilog="SIGHUP has the daemon read the configuration file again and take over debug, "
        "default-advertise-addr and open-ports-to-containers; the others need a restart.",
        allow_abbrev=False,
    )
    _add_options(parser)
    add_container_options(parser)
    return parser


def parse_options(arguments: Sequence[str]) -> DaemonConfig:
    """Read a command line.

    Raises:
        InvalidError: an option is unknown or malformed.
    """
    parser = make_parser()
    options = parser.parse_args(arguments)
    scheme, _, path = options.host.rpartition("://")
    if options.host and scheme != "unix":
        parser.error(f"--host {options.host}: only unix:///path is served")
    socket_path = Path(path) if options.host else options.run_dir / "docker.sock"
    for name, value in (("--state-dir", options.state_dir), ("--run-dir", options.run_dir)):
        if not value.is_absolute():
            parser.error(f"{name} {value}: must be an absolute path")
    instance = msgspec.structs.replace(
        _instance(options.state_dir, options.instance),
        opens_firewalls=options.host_firewall == "auto",
    )
    cgroup_parent = options.cgroup_parent or f"/{instance.table}"
    if not cgroup_parent.startswith("/"):
        parser.error(f"--cgroup-parent {options.cgroup_parent}: must begin with /")
    if options.userns_remap not in {"", "default"}:
        parser.error(
            f"--userns-remap {options.userns_remap}: write default; each container gets a range of "
            "its own, and those in /etc/subuid are not used"
        )
    if options.default_pids_limit < 0:
        parser.error(f"--default-pids-limit {options.default_pids_limit}: must be 0 or more")
    if not TICK_SECONDS_MIN <= options.raft_tick <= TICK_SECONDS_MAX:
        parser.error(
            f"--raft-tick {options.raft_tick}: must be {TICK_SECONDS_MIN} to {TICK_SECONDS_MAX} s"
        )
    return DaemonConfig(
        state_dir=options.state_dir,
        run_dir=options.run_dir,
        socket=socket_path,
        group=options.group,
        runtime=options.runtime,
        cgroup_parent=cgroup_parent,
        instance=instance,
        pool=options.bip,
        pids_default=options.default_pids_limit,
        userns_remap=options.userns_remap,
        defaults=defaults_of(options),
        labels=labels_of(options.label),
        generic=generic_of(options.node_generic_resource),
        address_pools=pools_of(options.default_address_pool),
        is_bridge_open=options.icc == "true",
        registry_mirrors=tuple(options.registry_mirror),
        insecure_registries=tuple(options.insecure_registry),
        default_advertise_addr=options.default_advertise_addr,
        opens_ports_to_containers=options.open_ports_to_containers,
        raft_tick_seconds=options.raft_tick,
        has_lease_reads=options.lease_reads,
        metrics_addr=options.metrics_addr,
        is_debug=options.debug,
    )


def _instance(state_dir: Path, suffix: str | None) -> Instance:
    """Return the names that distinguish this daemon from others in its network namespace."""
    if state_dir == DaemonConfig().state_dir:
        return Instance(suffix or "")
    directory = str(state_dir)
    return Instance(derived_suffix(directory) if suffix is None else suffix, directory)


def _add_options(parser: argparse.ArgumentParser) -> None:
    default = DaemonConfig()
    add = parser.add_argument
    add(
        "--config-file",
        type=Path,
        default=CONFIG_FILE,
        metavar="PATH",
        help="a TOML file with these options, as debug = true, or JSON; those of dockerd are read "
        "too; what the command line says wins (default: %(default)s, if it exists)",
    )
    add(
        SHUTDOWN,
        action="store_true",
        help="stop all containers and the daemon, as the host shuts down",
    )
    add(CHECK, action="store_true", help="only check the options and the configuration file")
    add(PRINT_CONFIG, action="store_true", help="only print a file of all options and defaults")
    add(
        INSTALL_UNITS,
        action="store_true",
        help="only write systemd's unit files, the group and the configuration file, for an "
        "installation by pipx",
    )
    add("--state-dir", type=Path, default=default.state_dir, help="state that outlives a reboot")
    add("--run-dir", type=Path, default=default.run_dir, help="sockets and runtime state")
    add("-H", "--host", default="", help="where to serve the API: unix:///path")
    add("-G", "--group", default=default.group, help="group that may use the socket")
    add("--runtime", choices=("auto", "crun", "runc"), default="auto", help="OCI runtime")
    add(
        "--instance",
        metavar="NAME",
        help="tells several daemons in one network namespace apart: their links, nftables tables "
        "and control groups end in it (default: made of --state-dir; nothing for "
        f"{default.state_dir})",
    )
    add(
        "--cgroup-parent",
        default="",
        metavar="PATH",
        help="parent of containers' control groups (default: /swarm, or /swarm-NAME)",
    )
    add(
        "--host-firewall",
        choices=("auto", "off"),
        default="auto",
        help="auto: let containers' traffic through ufw, firewalld, iptables and nftables; off: "
        "add no rules to them (default: %(default)s)",
    )
    add("--bip", default="", metavar="CIDR", help="subnet of the bridge gwbr")
    add(
        "--default-advertise-addr",
        default="",
        metavar="IP|INTERFACE",
        help="what `swarm init` and `swarm join` tell other nodes to reach this one by, when they "
        "are called without --advertise-addr",
    )
    add(
        "--lease-reads",
        action="store_true",
        help="while it leads, answer reads without asking the other managers first; saves a round "
        "trip, and answers may be out of date on a machine that can be paused from outside "
        "(a virtual machine that is suspended, moved or stopped by its host); all managers need "
        "the same setting",
    )
    add(
        "--raft-tick",
        type=float,
        default=default.raft_tick_seconds,
        metavar="SECONDS",
        help="the unit of swarm update --election-tick (default: %(default)s)",
    )
    add(
        "--default-pids-limit",
        type=int,
        default=default.pids_default,
        metavar="N",
        help="processes of a container whose service sets none (default: %(default)s; 0: no limit)",
    )
    add(
        "--userns-remap",
        default=default.userns_remap,
        metavar="default",
        help="give each container a range of user IDs for its own, so that its root is nobody on "
        "this machine, except in mounted directories; --userns host leaves one out",
    )
    add(
        "--open-ports-to-containers",
        action="store_true",
        help="let containers connect to the ports of swarm managers, this node's and others'",
    )
    add(
        "--metrics-addr",
        default="",
        metavar="HOST:PORT",
        help="serve /metrics for Prometheus there, unencrypted and to whoever can connect "
        "(default: only on the socket of the API)",
    )
    add("-D", "--debug", action="store_true", help="log every step")


def reloaded(running: DaemonConfig, read: DaemonConfig) -> tuple[DaemonConfig, tuple[str, ...]]:
    """Decide which settings a running daemon takes over from a configuration that was read again.

    Returns:
        The settings from now on, and the changed options that need a restart.
    """
    taken = {name: getattr(read, name) for name in RELOADABLE}
    now = msgspec.structs.replace(running, **taken)
    return now, tuple(
        _OPTION_OF.get(name, name.replace("_", "-"))
        for name in DaemonConfig.__struct_fields__
        if getattr(now, name) != getattr(read, name)
    )
