"""Creates the OCI `config.json` from a `ContainerConfig` and facts about the machine. Pure.

Containers get Docker's defaults: namespaces, mounts, devices, capabilities, masked paths and
environment. This module does not read anything from the machine: `HostFacts` has all facts that it
needs.

Source: moby `daemon/pkg/oci/defaults.go`, `daemon/oci_linux.go`, `daemon/oci_opts.go`;
runtime-spec 1.0.2 `config.md`, `config-linux.md`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any

import msgspec

from proto.containers import capabilities
from proto.errors import InvalidError
from proto.ids import default_hostname
from proto.parsing.names import clean_target
from proto.text import quoted
from worker.files.owners import RANGE_IDS
from worker.runtime.api import (
    NEW_NAMESPACE,
    ContainerConfig,
    ContainerHook,
    ContainerMount,
    DeviceRule,
)
from worker.runtime.spec.hostfacts import HostFacts, cgroup_namespace_of
from worker.runtime.spec.limits import DEVICE_RULES, resources_of
from worker.runtime.spec.users import ProcessUser

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
INIT_TARGET = "/sbin/docker-init"
SHM_BYTES = 64 << 20
_KERNEL_READ_ONLY_BELOW = (5, 12)
TMPFS_MODE = 0o1777

_MASKED_PATHS = (
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
)
_READ_ONLY_PATHS = (
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
)

# The limits of open files that systemd gives to services, and so to Docker. Programs that need more
# than the soft limit raise it themselves. With a low soft limit, programs that close or count all
# descriptors are fast, and `select` works.
_FILES_SOFT, _FILES_HARD = 1_024, 524_288
_RLIM_END = 1 << 64

# Target, type, source, options.
_DEFAULT_MOUNTS: tuple[tuple[str, str, str, tuple[str, ...]], ...] = (
    ("/proc", "proc", "proc", ("nosuid", "noexec", "nodev")),
    ("/dev", "tmpfs", "tmpfs", ("nosuid", "strictatime", "mode=755", "size=65536k")),
    (
        "/dev/pts",
        "devpts",
        "devpts",
        ("nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"),
    ),
    ("/sys", "sysfs", "sysfs", ("nosuid", "noexec", "nodev", "ro")),
    ("/sys/fs/cgroup", "cgroup", "cgroup", ("ro", "nosuid", "noexec", "nodev")),
    ("/dev/mqueue", "mqueue", "mqueue", ("nosuid", "noexec", "nodev")),
    (
        "/dev/shm",  # noqa: S108 -- the container's, made for it
        "tmpfs",
        "shm",
        ("nosuid", "noexec", "nodev", "mode=1777", f"size={SHM_BYTES}"),
    ),
)

# These settings belong to the network namespace. With them, low ports and ping work without
# capabilities (moby#41030).
_PING_GROUPS = "net.ipv4.ping_group_range"
_NETWORK_SYSCTLS = {
    "net.ipv4.ip_unprivileged_port_start": "0",
    _PING_GROUPS: "0 2147483647",
}


class BundlePaths(msgspec.Struct, frozen=True):
    """The paths of the container's files on the host.

    `namespaces` are those of other containers that it joins, by their kinds.
    """

    rootfs: str
    hosts: str
    hostname: str
    resolv_conf: str
    cgroup: str
    namespaces: Mapping[str, str] = {}


def hostname_of(config: ContainerConfig, facts: HostFacts) -> str:
    """Return the container's host name."""
    if config.hostname:
        return config.hostname
    is_hosts = not config.netns_path or "uts" in config.shared_with_host
    return facts.hostname if is_hosts else default_hostname(config.id)


def capabilities_of(config: ContainerConfig, facts: HostFacts) -> tuple[str, ...]:
    """Return the container's capabilities."""
    if config.is_privileged:
        return facts.capabilities
    return capabilities.effective_set(
        config.capability_add, config.capability_drop, facts.capabilities
    )


def build(
    config: ContainerConfig,
    facts: HostFacts,
    paths: BundlePaths,
    identity: ProcessUser,
    seccomp: msgspec.Raw | None,
) -> dict[str, object]:
    """Return the complete `config.json`."""
    result: dict[str, object] = {
        "ociVersion": "1.0.2",
        "process": process(config, facts, identity),
        "root": {"path": paths.rootfs, "readonly": config.read_only},
        "hostname": hostname_of(config, facts),
        "mounts": _mounts(config, facts, paths),
        "linux": _linux(config, facts, paths, seccomp),
    }
    if "uts" in config.shared_with_host:
        del result["hostname"]
    if hooks := _hooks(config, facts):
        result["hooks"] = hooks
    if config.annotations:
        result["annotations"] = config.annotations
    return result


def _hooks(config: ContainerConfig, facts: HostFacts) -> dict[str, list[dict[str, object]]]:
    """Return the programs that are called at the start, by its steps."""
    hooks = list(config.hooks)
    if config.gpus and facts.gpu_hook:
        # It runs before the container's process, and reads the container's variables.
        arguments = (PurePosixPath(facts.gpu_hook).name, "prestart")
        path = f"PATH={DEFAULT_PATH}"
        hooks.insert(0, ContainerHook("prestart", facts.gpu_hook, arguments, (path,)))
    result: dict[str, list[dict[str, object]]] = {}
    for one in hooks:
        timeout = {} if one.timeout is None else {"timeout": one.timeout}
        entry = {"path": one.path, "args": one.args, "env": one.env, **timeout}
        result.setdefault(one.name, []).append(entry)
    return result


def process(config: ContainerConfig, facts: HostFacts, identity: ProcessUser) -> dict[str, object]:
    """Return the member `process`; it is also used for other commands in the container."""
    owned = capabilities_of(config, facts)
    held: dict[str, object] = {"bounding": owned}
    if identity.uid == 0:
        # Users other than root have no capabilities until they run a set-user-ID program, as after
        # any execve.
        held |= {"effective": owned, "permitted": owned}
    argv = config.argv
    if config.init:
        argv = (INIT_TARGET, "--", *argv)
    result: dict[str, object] = {
        "terminal": config.tty,
        "user": {
            "uid": identity.uid,
            "gid": identity.gid,
            "additionalGids": identity.additional_gids,
            "umask": config.umask,
        },
        "args": argv,
        "env": environment(config, facts, identity),
        "cwd": config.working_dir or "/",
        "capabilities": held,
        "noNewPrivileges": config.no_new_privileges,
        "oomScoreAdj": config.oom_score_adj,
    }
    # The limits never come from the daemon, since they must not depend on how it was started.
    hard = _FILES_HARD if facts.files_max is None else min(_FILES_HARD, facts.files_max)
    ulimits = {"nofile": (min(_FILES_SOFT, hard), hard)}
    ulimits |= {one.name: (one.soft, one.hard) for one in facts.defaults.ulimits}
    ulimits |= {name.lower(): (soft, hard) for name, soft, hard in config.ulimits}
    result["rlimits"] = [
        # runc takes no limit, which is -1, only as the kernel's number for that.
        {"type": f"RLIMIT_{name.upper()}", "soft": soft % _RLIM_END, "hard": hard % _RLIM_END}
        for name, (soft, hard) in ulimits.items()
    ]
    is_confined = config.apparmor == "default" and not config.is_privileged
    if is_confined and facts.apparmor_profile:
        result["apparmorProfile"] = facts.apparmor_profile
    elif config.apparmor not in {"default", "unconfined"}:
        if not facts.apparmor_profile:
            raise InvalidError(
                "AppArmor is not available on this node, so the profile "
                f"{quoted(config.apparmor)} cannot be applied: install apparmor, or omit the "
                "option"
            )
        result["apparmorProfile"] = config.apparmor
    return result


def environment(
    config: ContainerConfig, facts: HostFacts, identity: ProcessUser
) -> tuple[str, ...]:
    """Merge Docker's default variables with the config's; one without `=` removes a default."""
    values = {"PATH": DEFAULT_PATH, "HOSTNAME": hostname_of(config, facts)}
    if config.tty:
        values["TERM"] = "xterm"
    for entry in (*config.env, *config.gpus):
        name, equals, value = entry.partition("=")
        if equals:
            values[name] = value
        else:
            values.pop(name, None)
    values.setdefault("HOME", identity.home)
    return tuple(f"{name}={value}" for name, value in values.items())


def _mounts(
    config: ContainerConfig, facts: HostFacts, paths: BundlePaths
) -> list[dict[str, object]]:
    targets = {clean_target(mount.target) for mount in config.mounts}
    if config.step_directory:
        targets.add("/etc/hostname")
    result = [entry for entry in _default_mounts(config) if entry["destination"] not in targets]
    options = ["rbind", "rprivate"] + (["ro"] if config.read_only else [])
    of_network = [
        _bind(target, source, options)
        for target, source in (
            ("/etc/resolv.conf", paths.resolv_conf),
            ("/etc/hostname", paths.hostname),
            ("/etc/hosts", paths.hosts),
        )
        if target not in targets
    ]
    # A volume for all of /etc would hide them. There has to be a file below each, which only a
    # writable mount can be given.
    are_above = any(
        clean_target(one.target) == "/etc" and not one.read_only for one in config.mounts
    )
    if not are_above:
        result.extend(of_network)
    if config.init:
        result.append(_bind(INIT_TARGET, facts.init_path, ["bind", "ro"]))
    result.extend(_user_mount(mount, facts) for mount in from_above(config.mounts))
    return result + of_network if are_above else result


def from_above(mounts: Sequence[ContainerMount]) -> list[ContainerMount]:
    """Sort mounts so that one below another comes after it."""
    return sorted(mounts, key=lambda mount: clean_target(mount.target).count("/"))


def _bind(target: str, source: str, options: Sequence[str]) -> dict[str, object]:
    return {"destination": target, "type": "bind", "source": source, "options": options}


def _user_mount(mount: ContainerMount, facts: HostFacts) -> dict[str, object]:
    wanted = mount.options
    propagation = wanted.bind_propagation or "rprivate"
    if mount.type == "tmpfs":
        # With crun 1.8, a later `exec` does not undo `noexec`.
        is_executable = ("exec",) in wanted.tmpfs_options
        options = [*(() if is_executable else ("noexec",)), "nosuid", "nodev", propagation]
        options.append(f"mode={wanted.tmpfs_mode or TMPFS_MODE:o}")
        if wanted.tmpfs_size_bytes:
            options.append(f"size={wanted.tmpfs_size_bytes}")
        # The last one of options that exclude each other counts.
        options += ["=".join(option) for option in wanted.tmpfs_options]
        if mount.read_only:
            options.append("ro")
        return {
            "destination": clean_target(mount.target),
            "type": "tmpfs",
            "source": "tmpfs",
            "options": options,
        }
    options = ["bind" if wanted.bind_non_recursive else "rbind", propagation]
    options.append(_access(mount, facts) if mount.read_only else "rw")
    options += mount.kept_options
    return _bind(clean_target(mount.target), mount.source, options)


def _access(mount: ContainerMount, facts: HostFacts) -> str:
    """Return the option for a read-only mount, with or without the mounts below it.

    For a file it is without: crun fails otherwise.

    Source: mount_setattr(2), which came with Linux 5.12; crun since 1.4 and runc since 1.1 use it.
    """
    if mount.is_file or mount.options.bind_read_only_non_recursive:
        return "ro"
    is_possible = facts.kernel >= _KERNEL_READ_ONLY_BELOW
    if mount.options.bind_read_only_force_recursive and not is_possible:
        major, minor = facts.kernel
        raise InvalidError(
            f"the mounts below {quoted(mount.target)} cannot be made read-only: this needs Linux "
            f"5.12, and the node has {major}.{minor}; omit bind-recursive=readonly"
        )
    return "rro" if is_possible else "ro"


def _default_mounts(config: ContainerConfig) -> list[dict[str, object]]:
    mounts = []
    for target, kind, source, given in _DEFAULT_MOUNTS:
        options = given
        if config.is_privileged:
            # Source: moby daemon/oci_linux.go, withMounts.
            options = tuple(one for one in given if one != "ro")
        if source == "mqueue" and "ipc" in config.shared_with_host and config.user_namespace:
            continue  # The kernel lets only the owner of the queues mount them.
        if source == "shm":
            if not config.has_shm:
                continue
            if "ipc" in config.shared_with_host:
                mounts.append(_bind(target, target, ("rbind", "rprivate")))
                continue
            if config.shm_bytes:
                options = (*given[:-1], f"size={config.shm_bytes}")
        mounts.append({"destination": target, "type": kind, "source": source, "options": options})
    return mounts


def _namespaces(
    config: ContainerConfig, facts: HostFacts, joined: Mapping[str, str]
) -> list[dict[str, str]]:
    own = [kind for kind in ("pid", "ipc", "uts") if kind not in config.shared_with_host]
    namespaces = [
        {"type": kind, "path": joined[kind]} if kind in joined else {"type": kind}
        for kind in (*own, "mount")
    ]
    if config.user_namespace is not None:
        namespaces.append({"type": "user", "path": config.user_namespace.path})
    if config.netns_path:
        is_new = config.netns_path == NEW_NAMESPACE
        path = {} if is_new else {"path": config.netns_path}
        namespaces.append({"type": "network", **path})
    if cgroup_namespace_of(config.cgroup_namespace, str(facts.cgroup_version)) == "private":
        namespaces.append({"type": "cgroup"})
    return namespaces


def _sysctls(config: ContainerConfig, facts: HostFacts) -> dict[str, str]:
    sysctls = dict(_NETWORK_SYSCTLS) if config.netns_path else {}
    if sysctls and (config.user_namespace is not None or facts.is_unprivileged):
        # The kernel takes only groups that the container has.
        sysctls[_PING_GROUPS] = f"0 {RANGE_IDS - 1}"
    return sysctls | dict(config.sysctls)


def _root_propagation(mounts: Sequence[ContainerMount]) -> dict[str, str]:
    """Return how the runtime leaves its copy of the node's mounts, from which it takes the binds.

    By default it makes them private first, and then no option of a bind has any effect.
    """
    asked = {one.options.bind_propagation.removeprefix("r") for one in mounts}
    widest = next((one for one in ("shared", "slave") if one in asked), "")
    return {"rootfsPropagation": f"r{widest}"} if widest else {}


def _device_rule(rule: DeviceRule) -> dict[str, object]:
    numbers = {"major": rule.major, "minor": rule.minor}
    found = {name: number for name, number in numbers.items() if number is not None}
    return {"allow": True, "type": rule.kind, **found, "access": rule.access}


def _linux(
    config: ContainerConfig, facts: HostFacts, paths: BundlePaths, seccomp: msgspec.Raw | None
) -> dict[str, object]:
    result: dict[str, Any] = {
        "namespaces": _namespaces(config, facts, paths.namespaces),
        "cgroupsPath": paths.cgroup,
        "resources": resources_of(config.limits, facts),
        "maskedPaths": (*_MASKED_PATHS, *facts.throttle_paths),
        "readonlyPaths": _READ_ONLY_PATHS,
        **_root_propagation(config.mounts),
    }
    if config.masked_paths is not None:
        result["maskedPaths"] = config.masked_paths
    if config.readonly_paths is not None:
        result["readonlyPaths"] = config.readonly_paths
    if config.is_privileged:
        del result["maskedPaths"], result["readonlyPaths"]
        result["resources"]["devices"] = [{"allow": True, "access": "rwm"}]
    elif facts.devices:
        allowed = tuple(
            {
                "allow": True,
                "type": one.kind,
                "major": one.major,
                "minor": one.minor,
                "access": one.access,
            }
            for one in facts.devices
        )
        result["resources"]["devices"] = (*DEVICE_RULES, *allowed)
    if config.device_rules and not config.is_privileged:
        known = result["resources"]["devices"]
        result["resources"]["devices"] = (*known, *map(_device_rule, config.device_rules))
    if facts.devices:
        result["devices"] = [
            {
                "path": one.path,
                "type": one.kind,
                "major": one.major,
                "minor": one.minor,
                "fileMode": one.mode,
                "uid": one.uid,
                "gid": one.gid,
            }
            for one in facts.devices
        ]
    if config.user_namespace is not None and not facts.reads_id_mappings:
        first_id = config.user_namespace.first_id
        mapping = {"containerID": 0, "hostID": first_id, "size": RANGE_IDS}
        result["uidMappings"] = result["gidMappings"] = [mapping]
    if sysctls := _sysctls(config, facts):
        result["sysctl"] = sysctls
    if seccomp is not None:
        result["seccomp"] = seccomp
    return result
