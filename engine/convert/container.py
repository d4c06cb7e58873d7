"""Converts a container of this node to JSON, for `docker inspect`. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from engine.convert.common import Json, collection_member
from engine.convert.container_summary import mount_to_json, ports_of
from engine.convert.taskoptions import with_task_options
from engine.schema.exceptions import int64
from engine.schema.write import to_json
from gotext.timestamps import GO_ZERO_TIME, rfc3339
from proto.ids import default_hostname
from proto.objects import HostSettings, StandaloneSpec
from proto.text import printable
from worker.runtime.api import NEW_NAMESPACE, ContainerConfig
from worker.runtime.directory import JSON_LOG_SUFFIX
from worker.runtime.spec.hostfacts import cgroup_namespace_of
from worker.runtime.spec.ocispec import SHM_BYTES
from worker.standalone.planning import limits_of
from worker.task.summary import ContainerSummary

# The members with paths, and the files below the container's directory.
_FILES = {
    "ResolvConfPath": "resolv.conf",
    "HostnamePath": "hostname",
    "HostsPath": "hosts",
    "LogPath": "log",
}
# The members of HostConfig that dockerd always has, for containers that do not set them.
_UNSET: Json = {
    **dict.fromkeys(("Cgroup", "ContainerIDFile"), ""),
    **dict.fromkeys(("CpuCount", "CpuPercent", "CpuRealtimePeriod", "CpuRealtimeRuntime"), 0),
    **dict.fromkeys(("IOMaximumBandwidth", "IOMaximumIOps"), 0),
    **dict.fromkeys(("MaskedPaths", "MemorySwappiness", "ReadonlyPaths")),
    "ConsoleSize": (0, 0),
    "OomKillDisable": False,
}


def container_to_json(
    container: ContainerSummary,
    config: ContainerConfig | None,
    networks: Mapping[str, Json],
    directory: str,
    *,
    cgroup_version: str = "1",
    runtime: str = "",
    has_ipv6: bool = False,
    apparmor_profile: str = "",
) -> Json:
    """Convert a container to JSON.

    Args:
        container: the container.
        config: how it was made; None if it never was.
        networks: its places on networks by their names, as `endpoint_to_json` writes them.
        directory: has its files.
        cgroup_version: the node's; with version 2, containers have a cgroup namespace.
        runtime: the name of the node's.
        has_ipv6: see `ports_of`.
        apparmor_profile: the node's default profile; "" if it has no AppArmor.
    """
    spec = container.spec or _spec_of(container, config or ContainerConfig(id=container.id))
    if container.task_spec is not None and config is not None:
        spec = with_task_options(spec, container.task_spec, container.mounts, config)
    files = dict(_FILES)
    if config is not None and config.log.json is not None:
        files["LogPath"] = container.id + JSON_LOG_SUFFIX
    settings = to_json(spec)
    settings.pop("NetworkingConfig", None)
    host = settings.pop("HostConfig", {})
    if spec.host.memory_swappiness == -1:
        del host["MemorySwappiness"]  # The docker client sends -1 for "not set".
    argv = container.argv or (() if config is None else config.argv)
    published: dict[str, list[Json]] = {}
    for port in ports_of(container, has_ipv6=has_ipv6):
        binding = {"HostIp": port["IP"], "HostPort": str(port["PublicPort"])}
        published.setdefault(f"{port['PrivatePort']}/{port['Type']}", []).append(binding)
    exposed: Json = dict.fromkeys(spec.exposed_ports if container.pid else ())
    return {
        "Id": container.id,
        "Created": rfc3339(container.created_at),
        "Path": argv[0] if argv else "",
        "Args": list(argv[1:]),
        "State": _state_to_json(container),
        "Image": container.image_id,
        **{
            member: f"{directory}/{name}" if config is not None else ""
            for member, name in files.items()
        },
        "Name": f"/{container.name}",
        **collection_member(container.collection),
        "RestartCount": container.restarts,
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": _apparmor_of(config, apparmor_profile),
        "ExecIDs": None,
        "HostConfig": {
            **_UNSET,
            **host,
            "PidsLimit": host.get("PidsLimit") or None,
            "Runtime": spec.host.runtime or runtime,
            "CgroupnsMode": cgroup_namespace_of(spec.host.cgroupns_mode, cgroup_version),
            "NetworkMode": container.created_network_mode or container.network_mode,
            "IpcMode": spec.host.ipc_mode or "private",
            "ShmSize": spec.host.shm_size or SHM_BYTES,
            "MemorySwap": limits_of(spec.host).swap_bytes or 0,
            "LogConfig": {
                "Type": spec.host.log_driver or "json-file",
                "Config": dict(spec.host.log_options),
            },
        },
        "GraphDriver": {"Name": "overlay2", "Data": _driver_data(config, directory)},
        "Mounts": [mount_to_json(mount) for mount in container.mounts],
        "Config": {
            **settings,
            "Hostname": spec.hostname or default_hostname(container.id),
            "Volumes": settings["Volumes"] or None,
            "Entrypoint": settings["Entrypoint"] or None,
            "Cmd": settings["Cmd"] or None,
        },
        "NetworkSettings": {
            "SandboxID": container.id if _namespace_of(container, config) else "",
            "SandboxKey": _namespace_of(container, config),
            "Ports": {**exposed, **published},
            "Networks": dict(networks),
        },
    }


def _apparmor_of(config: ContainerConfig | None, default: str) -> str:
    """Return the profile that confines a container; "" without AppArmor or before its start."""
    if config is None or not default:
        return ""
    if config.apparmor != "default":
        return config.apparmor
    return "unconfined" if config.is_privileged else default


def _driver_data(config: ContainerConfig | None, directory: str) -> Json:
    """Return the directories of which the container's file system consists, the highest first."""
    return {
        "LowerDir": ":".join(reversed(config.layers)) if config else "",
        "MergedDir": f"{directory}/rootfs",
        "UpperDir": f"{directory}/upper",
        "WorkDir": f"{directory}/work",
    }


def _namespace_of(container: ContainerSummary, config: ContainerConfig | None) -> str:
    """Return a file with which `nsenter --net` enters the container's network."""
    if config is None or not container.pid or not config.netns_path:
        return ""
    if config.netns_path == NEW_NAMESPACE:
        return f"/proc/{container.pid}/ns/net"
    return config.netns_path


def _spec_of(container: ContainerSummary, config: ContainerConfig) -> StandaloneSpec:
    """Return what a user would have asked for to get a task's container."""
    return StandaloneSpec(
        image=container.image,
        command=container.argv or config.argv,
        hostname=config.hostname,
        user=config.user,
        env=config.env,
        working_dir=config.working_dir,
        tty=config.tty,
        open_stdin=config.open_stdin,
        labels=container.labels,
        host=HostSettings(
            log_driver=config.log.driver,
            log_options=config.log.options,
            readonly_rootfs=config.read_only,
            capability_add=config.capability_add,
            capability_drop=config.capability_drop,
            init=config.init or None,
            privileged=config.is_privileged,
            cgroupns_mode=config.cgroup_namespace,
            memory=config.limits.memory_bytes,
            memory_swap=config.limits.swap_bytes or 0,
            memory_reservation=config.limits.memory_reservation_bytes,
            pids_limit=config.limits.pids or None,
            nano_cpus=config.limits.nano_cpus,
            oom_score_adj=config.oom_score_adj,
        ),
    )


def _state_to_json(container: ContainerSummary) -> Json:
    state = container.state
    members: Json = {
        "Status": state,
        "Running": container.is_up,
        "Paused": state == "paused",
        "Restarting": state == "restarting",
        "OOMKilled": container.is_oom_killed,
        "Dead": state == "dead",
        "Pid": int64(container.pid),
        "ExitCode": int64(container.exit_code or 0),
        "Error": printable(container.error),
        "StartedAt": _time(container.started_at),
        "FinishedAt": _time(container.ended_at),
    }
    if container.health:
        members["Health"] = {
            "Status": container.health,
            "FailingStreak": container.failing_streak,
            "Log": [
                {
                    "Start": rfc3339(one.started_at),
                    "End": rfc3339(one.ended_at),
                    "ExitCode": one.exit_code,
                    "Output": printable(one.output),
                }
                for one in container.health_results
            ],
        }
    return members


def _time(seconds: float) -> str:
    """Write a time; 0 means that it has not come yet."""
    return rfc3339(seconds) if seconds else GO_ZERO_TIME
