"""Converts the facts about a node to JSON, for /info and /version. Pure."""

from __future__ import annotations

from engine.convert.common import Json, compact
from engine.convert.swarm import cluster_to_json
from engine.http.versions import API_VERSION, API_VERSION_MIN, text_of
from engine.interfaces.backend import NodeInfo, SwarmFacts
from engine.schema.exceptions import generic_to_json
from gotext.timestamps import rfc3339_nano
from worker.images.registriesconf import is_network

PLATFORM_NAME = "Swarm"


def ping_swarm_header(swarm: SwarmFacts) -> str:
    """Return the value of the `Swarm` header of /_ping (`active/manager`, `inactive`, …)."""
    if swarm.local_node_state != "active":
        return swarm.local_node_state
    return "active/manager" if swarm.control_available else "active/worker"


def version_to_json(facts: NodeInfo) -> Json:
    """Return the JSON of /version, for `docker version`."""
    common = {
        "ApiVersion": text_of(API_VERSION),
        "MinAPIVersion": text_of(API_VERSION_MIN),
        "GitCommit": facts.git_commit,
        "GoVersion": "",
        "Os": facts.os,
        "Arch": facts.go_arch,
        "KernelVersion": facts.kernel,
        "BuildTime": facts.build_time,
    }
    details = {**common, "Experimental": "false"}
    return {
        "Platform": {"Name": PLATFORM_NAME},
        "Components": [{"Name": "Engine", "Version": facts.version, "Details": details}],
        "Version": facts.version,
        **common,
    }


def info_to_json(facts: NodeInfo, *, now_ns: int, listener_count: int) -> Json:
    """Return the JSON of /info, for `docker info`."""
    containers = facts.containers_running + facts.containers_paused + facts.containers_stopped
    members: Json = {
        "ID": facts.engine_id,
        "Containers": containers,
        "ContainersRunning": facts.containers_running,
        "ContainersPaused": facts.containers_paused,
        "ContainersStopped": facts.containers_stopped,
        "Images": facts.images,
        "Driver": facts.driver,
        "DriverStatus": [list(pair) for pair in facts.driver_status],
        "Plugins": {
            "Volume": list(facts.volume_drivers),
            "Network": list(facts.network_drivers),
            "Authorization": None,
            "Log": list(facts.log_drivers),
        },
        "Debug": facts.is_debug,
        "NEventsListener": listener_count,
        "SystemTime": rfc3339_nano(now_ns),
        "LoggingDriver": facts.logging_driver,
        "CgroupDriver": facts.cgroup_driver,
        "CgroupVersion": facts.cgroup_version,
        "OomKillDisable": facts.cgroup_version == "1",
        "KernelVersion": facts.kernel,
        "OperatingSystem": facts.operating_system,
        "OSVersion": facts.os_version,
        "OSType": facts.os,
        "Architecture": facts.architecture,
        "NCPU": facts.ncpu,
        "MemTotal": facts.mem_bytes,
        "DockerRootDir": facts.data_root,
        "Name": facts.name,
        "Labels": list(facts.labels),
        "GenericResources": generic_to_json(facts.generic) or None,
        "ServerVersion": facts.version,
        "Runtimes": {name: {"path": path} for name, path in sorted(facts.runtimes.items())},
        "DefaultRuntime": facts.default_runtime,
        "InitBinary": facts.init_binary,
        "RegistryConfig": _registries_to_json(facts),
        "SecurityOptions": list(facts.security_options),
        "Swarm": swarm_info_to_json(facts),
        "Warnings": list(facts.warnings) or None,
    }
    members.update(_constants())
    members.update(zip(("HttpProxy", "HttpsProxy", "NoProxy"), facts.proxies, strict=True))
    return members


def _registries_to_json(facts: NodeInfo) -> Json:
    """Describe the registries that the node treats in another way than all others."""
    mirrors = list(facts.registry_mirrors)
    networks = [name for name in facts.insecure_registries if is_network(name)]
    configs = {
        name: {"Name": name, "Mirrors": [], "Secure": False, "Official": False}
        for name in facts.insecure_registries
        if name not in networks
    }
    hub = "docker.io"
    configs[hub] = {"Name": hub, "Mirrors": mirrors, "Secure": True, "Official": True}
    # Those on the machine itself need no TLS.
    return {
        "IndexConfigs": configs,
        "InsecureRegistryCIDRs": ["::1/128", "127.0.0.0/8", *networks],
        "Mirrors": mirrors,
    }


def _constants() -> Json:
    """Return the members that are the same on all nodes."""
    commit = {"ID": ""}
    return {
        "MemoryLimit": True,
        "SwapLimit": True,
        "CpuCfsPeriod": True,
        "CpuCfsQuota": True,
        "CPUShares": True,
        "CPUSet": True,
        "PidsLimit": True,
        "IPv4Forwarding": True,
        "NFd": 0,
        "NGoroutines": 0,
        "IndexServerAddress": "https://index.docker.io/v1/",
        "ExperimentalBuild": False,
        # Containers go on running without the daemon, which the Engine calls live restore.
        "LiveRestoreEnabled": True,
        "Isolation": "",
        "ContainerdCommit": commit,
        "RuncCommit": commit,
        "InitCommit": commit,
        "CDISpecDirs": [],
    }


def swarm_info_to_json(facts: NodeInfo) -> Json:
    """Convert the node's state in the cluster."""
    swarm = facts.swarm
    managers = [{"NodeID": m.node_id, "Addr": m.address} for m in swarm.remote_managers]
    members: Json = {
        "NodeID": facts.node_id,
        "NodeAddr": swarm.node_addr,
        "LocalNodeState": swarm.local_node_state,
        "ControlAvailable": swarm.control_available,
        "Error": swarm.error,
        "RemoteManagers": managers or None,
    }
    members.update(compact({"Nodes": swarm.nodes, "Managers": swarm.managers}))
    if swarm.cluster is not None:
        members["Cluster"] = cluster_to_json(swarm.cluster)
    return members
