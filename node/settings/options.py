"""Reads the options of `swarmd` from its command line and its configuration file.

The file is TOML, or one JSON object if its name does not end in `.toml`. Its keys are the long
options without their dashes, as in `debug = true`, or those of dockerd (`dockerdkeys`). An option
on the command line overrides the file. `reloaded` decides which changes of the file a running
daemon takes over.
"""

from __future__ import annotations

import argparse
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn, override

import msgspec

from node.settings.auditing import add_audit_options, audit_settings_of
from node.settings.building import add_build_options, build_limits_of
from node.settings.config import DaemonConfig
from node.settings.containeroptions import (
    add_container_options,
    defaults_of,
    generic_of,
    labels_of,
    pools_of,
)
from node.settings.dockerdkeys import arguments_of, key_of
from node.settings.proxies import Proxies
from overlay.instance import Instance, derived_suffix
from proto.errors import InvalidError
from proto.parsing.units.durations import read_seconds
from proto.system.paths import path_exists

CONFIG_FILE = Path("/etc/swarm/swarmd.toml")
JSON_FILE = CONFIG_FILE.with_suffix(".json")
"""Read instead if it is there; both are refused, since one would be ignored."""
CHECK, PRINT_CONFIG = "--check", "--print-config"
"""Options with which the program only prints something; they have no place in a file."""
PREPARE_DOWNGRADE = "--prepare-downgrade"
INSTALL_UNITS = "--install-units"
SHUTDOWN = "--shutdown"
"""Declared for `--help` only: `node.start` handles it before the parser runs."""
TICK_SECONDS_MIN, TICK_SECONDS_MAX = 0.01, 10.0
# Fields of `DaemonConfig` that a running daemon takes over; all others are fixed by its start.
RELOADABLE = ("is_debug", "default_advertise_addr", "opens_ports_to_containers", "ignored_keys")
# Options that are called otherwise than the fields they become.
_OPTION_OF = {
    "socket": "host",
    "audit": "audit-level, audit-max-size or audit-syslog",
    "build_limits": "build-memory, build-cpus, build-pids-limit, build-disk-limit or "
    "build-cache-size",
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
    # See `node.process.formernames`.
    # Not `Path.exists`, which raises for a user who may not look there.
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
        in_file, ignored = arguments_of(
            path.read_bytes(),
            is_toml=path.suffix.lower() == ".toml",
            options={name.replace("_", "-") for name in vars(make_parser().parse_args([]))},
        )
        parse_options(in_file)
    except OSError as error:
        raise InvalidError(
            f"cannot read the configuration file {path}: {error.strerror}"
        ) from error
    except InvalidError as error:
        raise InvalidError(f"configuration file {path}: {_naming_key(error.message)}") from error
    config = parse_options([*in_file, *arguments])
    return msgspec.structs.replace(config, ignored_keys=ignored)


def _naming_key(message: str) -> str:
    """Replace the option at the start of an error message with its key in the file."""
    return re.sub(
        r"^(?:argument )?(?:-\w/)?--([a-z-]+):?",
        lambda found: f'key "{key_of(found[1])}":',
        message,
    )


def _parse_tick(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        if (seconds := read_seconds(text)) is None:
            raise argparse.ArgumentTypeError(
                "must be seconds, or a duration such as 100ms"
            ) from None
        return seconds


def _installed_file() -> Path | None:
    found = [path for path in (CONFIG_FILE, JSON_FILE) if path_exists(path)]
    if len(found) > 1:
        raise InvalidError(
            f"there are two configuration files, {CONFIG_FILE} and {JSON_FILE}: merge the "
            "settings into one and remove the other"
        )
    return found[0] if found else None


def make_parser() -> argparse.ArgumentParser:
    """Declare all options."""
    parser = _RaisingParser(
        prog="swarmd",
        description="The daemon of a Swarm node.",
        epilog=(
            "On SIGHUP the daemon reloads debug, default-advertise-addr and "
            "open-ports-to-containers from the configuration file; other options require a restart."
        ),
        allow_abbrev=False,
    )
    _add_options(parser)
    add_container_options(parser)
    add_audit_options(parser)
    add_build_options(parser)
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
        parser.error(f"--host {options.host}: only unix:///path is supported")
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
            f"--userns-remap {options.userns_remap}: only default is supported; each container "
            "gets its own ID range, and the ranges in /etc/subuid are not used"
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
        proxies=Proxies(options.http_proxy, options.https_proxy, options.no_proxy),
        default_advertise_addr=options.default_advertise_addr,
        opens_ports_to_containers=options.open_ports_to_containers,
        raft_tick_seconds=options.raft_tick,
        has_lease_reads=options.lease_reads,
        metrics_addr=options.metrics_addr,
        is_debug=options.debug,
        audit=audit_settings_of(options),
        build_limits=build_limits_of(options),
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
        help=(
            "configuration file in TOML (debug = true) or JSON; dockerd's keys are accepted too; "
            "command-line options take precedence (default: %(default)s, if it exists)"
        ),
    )
    add(
        SHUTDOWN,
        action="store_true",
        help="stop all containers and the daemon, for a host shutdown",
    )
    add(
        PREPARE_DOWNGRADE,
        action="store_true",
        help="prepare the stopped daemon's rules and files for an earlier release, then exit",
    )
    add(
        CHECK,
        action="store_true",
        help="validate the options and the configuration file, then exit",
    )
    add(
        PRINT_CONFIG,
        action="store_true",
        help="print a configuration file with all options and their defaults, then exit",
    )
    add(
        INSTALL_UNITS,
        action="store_true",
        help=(
            "install the systemd units, the group and the configuration file for a pipx "
            "installation, then exit"
        ),
    )
    add("--state-dir", type=Path, default=default.state_dir, help="directory for persistent state")
    add(
        "--run-dir",
        type=Path,
        default=default.run_dir,
        help="directory for sockets and runtime state",
    )
    add("-H", "--host", default="", help="API socket to listen on: unix:///path")
    add("-G", "--group", default=default.group, help="group that owns the API socket")
    add("--runtime", choices=("auto", "crun", "runc"), default="auto", help="OCI runtime")
    add(
        "--instance",
        metavar="NAME",
        help=(
            "instance name, to run several daemons in one network namespace: it is the suffix of "
            "their interfaces, nftables tables and cgroups (default: derived from --state-dir; "
            f"empty for {default.state_dir})"
        ),
    )
    add(
        "--cgroup-parent",
        default="",
        metavar="PATH",
        help="parent cgroup for all containers (default: /swarm, or /swarm-NAME)",
    )
    add(
        "--host-firewall",
        choices=("auto", "off"),
        default="auto",
        help=(
            "auto: allow container traffic in ufw, firewalld, iptables and nftables; off: do not "
            "add rules to them (default: %(default)s)"
        ),
    )
    add("--bip", default="", metavar="CIDR", help="subnet of the gateway bridge gwbr")
    add(
        "--default-advertise-addr",
        default="",
        metavar="IP|INTERFACE",
        help=(
            "default address to advertise when `swarm init` or `swarm join` is run without "
            "--advertise-addr"
        ),
    )
    add(
        "--lease-reads",
        action="store_true",
        help=(
            "serve reads from the leader's lease without contacting the other managers; saves a "
            "round trip, but reads may be stale on a host that can be paused (a virtual machine "
            "that is suspended, migrated or stopped); all managers need the same setting"
        ),
    )
    add(
        "--raft-tick",
        type=_parse_tick,
        default=default.raft_tick_seconds,
        metavar="DURATION",
        help=(
            "duration of a Raft tick, the unit of swarm update --election-tick (default: "
            "%(default)s)"
        ),
    )
    add(
        "--default-pids-limit",
        type=int,
        default=default.pids_default,
        metavar="N",
        help=(
            "default PID limit for containers whose service sets none (default: %(default)s; 0: "
            "unlimited)"
        ),
    )
    add(
        "--userns-remap",
        default=default.userns_remap,
        metavar="default",
        help=(
            "run each container in a user namespace with its own ID range, so that its root is "
            "unprivileged on the host, except in mounted directories; --userns host opts a "
            "container out"
        ),
    )
    add(
        "--open-ports-to-containers",
        action="store_true",
        help="allow containers to connect to the swarm manager ports of this and other nodes",
    )
    add(
        "--metrics-addr",
        default="",
        metavar="HOST:PORT",
        help=(
            "serve Prometheus /metrics on this address, without TLS or authentication (default: "
            "only on the API socket)"
        ),
    )
    add("-D", "--debug", action="store_true", help="enable debug logging")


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
