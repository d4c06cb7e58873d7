"""The rules for a service's container: image, environment, mounts, health check and so on. Pure.

Templates such as `{{.Task.Slot}}` are expanded with example values, so that the user hears of a
mistake when the service is created, and not from the status of every task.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from functools import cached_property

from gotext import template
from gotext.placeholders import task_fields
from proto.access.taskapi import check_api_labels
from proto.containers import capabilities
from proto.containers.healthchecks import check_health
from proto.containers.hostaccess import host_access_of
from proto.containers.signals import is_signal
from proto.containers.ulimits import check_ulimit
from proto.errors import InvalidError
from proto.ids import ID_LENGTH, NodeID, ServiceID, TaskID
from proto.images.references import is_hex_id, parse_reference
from proto.objects import (
    ContainerSpec,
    DNSConfig,
    GlobalMode,
    Mount,
    Platform,
    ServiceSpec,
    Task,
)
from proto.parsing.names import check_hostname, check_volume_name, clean_target
from proto.services.choices import VOLUME_STAY, VOLUME_WRITERS
from proto.validation.mounts import PROPAGATIONS, check_backup_labels

OOM_SCORE_MAX = 1_000
# The kernel settings that each container has for itself, in a namespace; others are the node's.
# Source: the lists of crun (libcrun/linux.c) and of `docker run` (moby opts/opts.go).
_SYSCTLS = frozenset(
    {
        *("kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem", "kernel.domainname"),
        *("kernel.shmall", "kernel.shmmax", "kernel.shmmni", "kernel.shm_rmid_forced"),
    }
)
_SYSCTLS_BELOW = ("net.", "fs.mqueue.")
# Templates split the host names of nodes into parts, so the example has several.
_EXAMPLE_HOSTNAME = "node-1.rack-1.example.com"


def check_container(spec: ServiceSpec) -> None:
    """Refuse a service whose container breaks a rule.

    Raises:
        InvalidError: the message names the wrong value and what to do.
    """
    container = spec.task.container
    host_access_of(container.labels)
    check_api_labels(container.labels, (mount.target for mount in container.mounts))
    _check_image(container.image)
    templates = _Templates(spec)
    _check_environment(container, templates)
    _check_mounts(container.mounts, templates)
    if container.labels:
        from proto.containers import embedded  # noqa: PLC0415 -- late

        embedded.check_embedded_secrets(container)
        embedded.check_archive_targets(container)
    _check_stop(container)
    if container.healthcheck is not None:
        check_health(container.healthcheck)
    _check_dns(container.dns_config)
    for ulimit in container.ulimits:
        check_ulimit(ulimit.name, ulimit.soft, ulimit.hard)
    if abs(container.oom_score_adj) > OOM_SCORE_MAX:
        raise InvalidError(
            f"OOM score adjustment is {container.oom_score_adj}: it must be -1000 to 1000"
        )
    _check_seccomp(container)
    capabilities.normalized((*container.capability_add, *container.capability_drop))
    _check_sysctls(container.sysctls)
    if container.dir and not container.dir.startswith("/"):
        raise InvalidError(
            f"the working directory {container.dir!r} is invalid, it needs to be an absolute path"
        )


class _Templates:
    """Expands templates with example values, which are as long as real ones."""

    def __init__(self, spec: ServiceSpec) -> None:
        self._spec = spec
        self._budget = template.Budget(template.SERVICE_STEPS_MAX)

    @cached_property
    def _data(self) -> template.Struct:
        """The example values, which few services need."""
        spec = self._spec
        task = Task(
            TaskID("t" * ID_LENGTH),
            service_id=ServiceID("s" * ID_LENGTH),
            slot=0 if isinstance(spec.mode, GlobalMode) else 1,
            node_id=NodeID("n" * ID_LENGTH),
        )
        platform = Platform(os="linux", architecture="amd64")
        return task_fields(spec, task, _EXAMPLE_HOSTNAME, platform)

    def expand(self, text: str, what: str) -> str:
        if not template.has_actions(text):
            return text  # The data is only made if something needs it.
        try:
            return template.expand(text, self._data, self._budget)
        except template.TemplateError as error:
            raise InvalidError(
                f"expanding the template of {what} failed: {error.message}"
            ) from error


def _check_environment(container: ContainerSpec, templates: _Templates) -> None:
    for entry in container.env:
        name = entry.partition("=")[0]
        # The value may be secret, so no message repeats it.
        if not name or "\0" in entry:
            raise InvalidError(
                f"invalid environment variable {name!r}: it needs a name, and no NUL in its value"
            )
        templates.expand(entry, f"environment variable {name!r}")
    if templates.expand(container.hostname, "the hostname") == container.hostname:
        # The result of a template is checked on the node, where the real values are known.
        check_hostname(container.hostname)


def _check_mounts(mounts: tuple[Mount, ...], templates: _Templates) -> None:
    targets: set[str] = set()
    for mount in mounts:
        target = templates.expand(mount.target, "a mount's target")
        if not target.startswith("/"):
            raise InvalidError(
                f"invalid mount target, must be an absolute path: {target!r}; start it with /"
            )
        path = clean_target(target)
        if path == "/":
            raise InvalidError(f"invalid mount target {target!r}: it cannot be the root directory")
        if path in targets:
            raise InvalidError(f"duplicate mount point: {path} is the target of two mounts")
        targets.add(path)
        _check_mount(mount, templates.expand(mount.source, "a mount's source"), templates)


def _check_image(image: str) -> None:
    """Refuse a text that is not the name or the ID of an image.

    Raises:
        InvalidError: it is not `[host[:port]/]path[:tag][@digest]`.
    """
    if not image:
        raise InvalidError("the container has no image: an image reference must be provided")
    if is_hex_id(image):
        return  # an image's ID, which nodes that have the image understand
    try:
        parse_reference(image)
    except InvalidError as error:
        raise InvalidError(
            f"image reference {image[:100]!r} cannot be used: {error.message}; use "
            "[host[:port]/]path[:tag][@digest]"
        ) from error


def _check_mount(mount: Mount, source: str, templates: _Templates) -> None:
    match mount.type:
        case "bind":
            if not source.startswith("/"):
                raise InvalidError(
                    f"invalid mount source, must be an absolute path: {source!r}; the source of a "
                    "bind mount is a directory or file on the node"
                )
            if mount.bind_propagation not in {"", *PROPAGATIONS}:
                raise InvalidError(f"invalid bind propagation {mount.bind_propagation!r}")
            _check_read_only(mount)
        case "volume":
            if source:
                check_volume_name(source)
            _check_subpath(mount.volume_subpath)
            VOLUME_STAY.check(mount.volume_labels, "volume")
            VOLUME_WRITERS.check(mount.volume_labels, "volume")
            check_backup_labels(mount.volume_labels)
            labels = (*mount.volume_labels.values(), *mount.volume_driver.options.values())
            for value in labels:
                templates.expand(value, f"volume {source!r}")
        case "tmpfs":
            if source:
                raise InvalidError(f"a tmpfs mount has no source, but {source!r} is given")
            if mount.tmpfs_size_bytes < 0 or mount.tmpfs_mode < 0:
                raise InvalidError(
                    f"size and mode of the tmpfs at {mount.target!r} cannot be negative"
                )


def _check_read_only(mount: Mount) -> None:
    if mount.bind_read_only_non_recursive and mount.bind_read_only_force_recursive:
        raise InvalidError(
            f"the bind mount at {mount.target!r} has ReadOnlyNonRecursive and "
            "ReadOnlyForceRecursive: use one of them"
        )
    if (
        mount.bind_read_only_non_recursive or mount.bind_read_only_force_recursive
    ) and not mount.read_only:
        raise InvalidError(
            f"the bind mount at {mount.target!r} has a recursive read-only option, but is "
            "writable: add readonly, or omit bind-recursive"
        )


def _check_subpath(subpath: str) -> None:
    parts = subpath.split("/")
    if subpath.startswith("/") or ".." in parts:
        raise InvalidError(f"volume subpath {subpath!r} must stay inside the volume")


def _check_stop(container: ContainerSpec) -> None:
    grace = container.stop_grace_period_ns
    if grace is not None and grace < 0:
        raise InvalidError(f"stop grace period is {grace} ns: it cannot be negative")
    text = container.stop_signal
    if text and not is_signal(text):
        raise InvalidError(f"invalid stop signal {text!r}: use for example SIGTERM or 15")


def _check_dns(config: DNSConfig) -> None:
    for server in config.nameservers:
        try:
            ipaddress.ip_address(server)
        except ValueError:
            raise InvalidError(f"DNS server {server!r} is not a valid IP address") from None


def _check_sysctls(sysctls: Mapping[str, str]) -> None:
    for name in sysctls:
        dotted = name.replace("/", ".")
        if dotted not in _SYSCTLS and not dotted.startswith(_SYSCTLS_BELOW):
            raise InvalidError(
                f"sysctl {name!r} is not allowed: only namespaced sysctls can be set (net.*, "
                "fs.mqueue.* and System V IPC, such as kernel.shmmax); set others on the node"
            )


def _check_seccomp(container: ContainerSpec) -> None:
    mode, profile = container.privileges.seccomp_mode, container.privileges.seccomp_profile
    if mode not in {"", "default", "unconfined", "custom"}:
        raise InvalidError(f"seccomp mode {mode!r} is not default, unconfined or custom")
    if (mode == "custom") != bool(profile):
        raise InvalidError(
            "a seccomp profile and the seccomp mode custom must be specified together"
        )
