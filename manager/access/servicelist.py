"""What Restricted Control allows in the specs of services, networks, secrets and configs. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from manager.access.actions import HOST_ACCESS
from manager.access.allowlist import (
    ANY,
    LABEL_PREFIX,
    LABELLED,
    NESTED,
    AllowList,
    Found,
    Only,
    Rules,
    allowed,
    label_violations,
)
from manager.access.resolve import rights_of_account
from manager.access.rights import Rights
from manager.store import View
from proto.containers.capabilities import DEFAULT, kernel_name
from proto.objects import (
    OVERLAY,
    ConfigReference,
    ContainerSpec,
    DNSConfig,
    Driver,
    EndpointSpec,
    FileSpec,
    FileTarget,
    HealthConfig,
    Mount,
    NetworkAttachmentConfig,
    NetworkSpec,
    Placement,
    PortConfig,
    Privileges,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    SecretReference,
    ServiceSpec,
    SubnetConfig,
    TaskSpec,
    Ulimit,
    UpdateConfig,
    ownership_of,
)
from proto.objects.replication import is_replicated_driver
from proto.text import printable

SAFE_SYSCTLS = frozenset(
    {
        *("kernel.shm_rmid_forced", "net.core.somaxconn", "net.ipv4.ip_local_port_range"),
        *("net.ipv4.ip_local_reserved_ports", "net.ipv4.ip_unprivileged_port_start"),
        *("net.ipv4.ping_group_range", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_syncookies"),
        *(f"net.ipv4.tcp_keepalive_{name}" for name in ("intvl", "probes", "time")),
        *(f"net.ipv6.conf.{name}.disable_ipv6" for name in ("all", "default", "lo")),
    }
)
"""They affect only the container's own namespaces, and pin little of the kernel's memory."""
SAFE_LOG_DRIVERS = frozenset({"", "json-file", "local", "none"})
"""The others connect from the node to an address, or read its files."""
SAFE_ULIMITS = frozenset(
    "as core cpu data fsize locks memlock msgqueue nofile nproc rss sigpending stack".split()  # noqa: SIM905 -- shorter
)
"""The others raise the scheduling priority of processes above that of the node's own."""
_SAFE_TMPFS_OPTIONS = frozenset({"exec", "noexec", "nosuid", "nodev"})

ADDED_CAPABILITIES = Only(
    "added capabilities", lambda names: all(kernel_name(name) in DEFAULT for name in names)
)
"""A container has the default capabilities anyway, so it may drop all and add some of them."""


def sysctl_violations(sysctls: Mapping[str, str]) -> Iterator[str]:
    """Describe the sysctls that need host access."""
    return (f"the sysctl {printable(name, 100)}" for name in sysctls if name not in SAFE_SYSCTLS)


def _attachment_violations(options: Mapping[str, str]) -> Iterator[str]:
    yield from label_violations(options)
    for name in options:
        if not name.startswith(LABEL_PREFIX):
            yield f"the network option {printable(name, 100)}"


def _is_safe_tmpfs_option(option: str) -> bool:
    name, _, value = option.partition("=")
    return option in _SAFE_TMPFS_OPTIONS or (name in {"uid", "gid"} and value.isdecimal())


def _is_plain_volume(driver: Driver) -> bool:
    return driver.name in {"", "local"} and not driver.options


def _is_safe_volume(driver: Driver) -> bool:
    # `manager.control.services.replicated_volumes` asks for host access if the name leads to a
    # plugin.
    return _is_plain_volume(driver) or is_replicated_driver(driver.name, driver.options)


PLAIN_VOLUME = Only("a volume with a driver or with driver options", _is_plain_volume)


def _is_outside_proc(name: str) -> bool:
    # A relative name is below / or /run/secrets; `..` leads from both to the same top directory.
    return posixpath.normpath("/" + name.lstrip("/")).split("/")[1] != "proc"


PROCESSES_MAX = 16_384
"""The highest limit on processes: with more, one container could use up those of its node."""
PROCESS_LIMIT = Only(
    f"unlimited processes, or more than {PROCESSES_MAX}", lambda count: 0 <= count <= PROCESSES_MAX
)
_BIND = Only("bind mounts")
_SELINUX = Only("an SELinux context")
SHARED_RULES: Rules = {
    Mount: {
        **allowed(
            "source target read_only consistency volume_no_copy volume_subpath tmpfs_size_bytes "
            "tmpfs_mode is_unwritten"
        ),
        "type": Only(_BIND.what, lambda kind: kind in {"volume", "tmpfs"}),
        "bind_propagation": _BIND,
        "bind_non_recursive": _BIND,
        "bind_create_mountpoint": _BIND,
        "bind_read_only_non_recursive": _BIND,
        "bind_read_only_force_recursive": _BIND,
        "volume_labels": LABELLED,
        "volume_driver": PLAIN_VOLUME._replace(test=_is_safe_volume),
        "tmpfs_options": Only(
            "tmpfs options other than exec and noexec",
            lambda options: all(_is_safe_tmpfs_option("=".join(words)) for words in options),
        ),
    },
    Ulimit: {
        **allowed("soft hard"),
        "name": Only("a ulimit for process priority", lambda name: name in SAFE_ULIMITS),
    },
    HealthConfig: allowed("test interval_ns timeout_ns retries start_period_ns start_interval_ns"),
}
"""The rules for the structs that standalone containers have, too."""

_SERVICE_RULES: Rules = {
    ServiceSpec: {
        **allowed("name mode left_out"),
        "labels": LABELLED,
        **dict.fromkeys(("task", "update", "rollback", "endpoint"), NESTED),
    },
    UpdateConfig: allowed("parallelism delay_ns failure_action monitor_ns max_failure_ratio order"),
    EndpointSpec: {"mode": ANY, "ports": NESTED},
    PortConfig: allowed("name protocol target_port published_port publish_mode"),
    TaskSpec: {
        # The leader replaces `ownership`, which no request can set.
        **allowed("force_update ownership"),
        **dict.fromkeys(("container", "resources", "restart", "placement", "networks"), NESTED),
        "log_driver": Only(
            "a log driver that sends logs elsewhere", lambda driver: driver.name in SAFE_LOG_DRIVERS
        ),
        "runtime": Only("another runtime"),
    },
    ResourceRequirements: {
        **allowed("swap_bytes memory_swappiness"),
        "limits": NESTED,
        "reservations": NESTED,
    },
    Resources: {
        **allowed("nano_cpus memory_bytes swap_bytes"),
        "pids": PROCESS_LIMIT,
        "generic": Only("generic resources, which may be devices"),
    },
    RestartPolicy: allowed("condition delay_ns max_attempts window_ns"),
    Placement: allowed("constraints spread_preferences max_replicas_per_node platforms"),
    NetworkAttachmentConfig: {
        "target": Only("the host's network", lambda target: target != "host"),
        "aliases": ANY,
        "driver_options": Found(_attachment_violations),
    },
    ContainerSpec: {
        **allowed(
            "image command args hostname env dir user groups init tty open_stdin read_only "
            "stop_signal stop_grace_period_ns hosts capability_drop"
        ),
        **dict.fromkeys(
            ("privileges", "mounts", "healthcheck", "dns_config", "secrets", "configs", "ulimits"),
            NESTED,
        ),
        "labels": LABELLED,
        "isolation": Only("another isolation", lambda isolation: isolation == "default"),
        "sysctls": Found(sysctl_violations),
        "capability_add": ADDED_CAPABILITIES,
        "oom_score_adj": Only("a negative OOM score adjustment", lambda score: score >= 0),
    },
    Privileges: {
        "no_new_privileges": ANY,
        "seccomp_mode": Only("another seccomp profile", lambda mode: mode == "default"),
        "seccomp_profile": Only("another seccomp profile"),
        "apparmor_mode": Only("another AppArmor profile", lambda mode: mode == "default"),
        **{f"selinux_{part}": _SELINUX for part in ("disable", "user", "role", "type", "level")},
    },
    DNSConfig: allowed("nameservers search options"),
    SecretReference: {**allowed("secret_id secret_name version"), "file": NESTED},
    ConfigReference: {**allowed("config_id config_name version"), "file": NESTED},
    FileTarget: {
        **allowed("uid gid mode"),
        "name": Only("a secret or config in /proc", _is_outside_proc),
    },
    NetworkSpec: {
        # Validation allows only options without any effect on the node.
        **allowed("name options has_ipv6 has_ipv4 is_internal is_attachable scope"),
        "labels": LABELLED,
        "subnets": NESTED,
        "driver": Only(f"a network driver other than {OVERLAY}"),
        "is_ingress": Only("the ingress network"),
        "is_config_only": Only("a configuration network"),
        "config_from": Only("a configuration network"),
    },
    SubnetConfig: allowed("subnet ip_range gateway reserved"),
    FileSpec: {
        # A template can read only the secrets and configs of the service that uses it.
        **allowed("name data templating"),
        "labels": LABELLED,
        "driver": Only("a secret driver"),
    },
}

CLUSTER_OBJECTS = AllowList({**SHARED_RULES, **_SERVICE_RULES})
"""The allow list for `ServiceSpec`, `NetworkSpec` and `FileSpec`."""


def find_lacking_action(view: View, rights: Rights, task: TaskSpec) -> str:
    """Return an action that a template's containers have and the caller lacks; "" if none."""
    ownership = ownership_of(task)
    reaches_host = CLUSTER_OBJECTS.violations(replace(task, log_driver=None))
    if reaches_host and not rights.allows(HOST_ACCESS, ownership.collection):
        return HOST_ACCESS
    account = view.accounts.get(ownership.api_account)
    if account is None:
        return ""
    lacking = rights.lacking_of(rights_of_account(view, account, is_task=True))
    return next((action for action, _ in lacking), "")
