"""The tables of the fields of services and networks; see `proto.validation`. Pure."""

from __future__ import annotations

import msgspec

from gotext.logtag import check_log_option
from nodeport.access.validation import PORTS_MAX
from proto.errors import InvalidError
from proto.networking.linknames import OPTION_INTERFACE, link_name_fault
from proto.objects import (
    ConfigReference,
    NetworkAttachmentConfig,
    PortMode,
    SecretReference,
    ServiceSpec,
)
from proto.text import quoted, whole_number
from proto.validation import texts
from proto.validation.fields import ENTRIES_MAX, Field, Rule, check_fields
from proto.validation.mounts import MOUNTS_MAX, check_mount

PREFERENCES_MAX = 1_000
_OWNER_END = 2**32 - 1


def _check_file(reference: SecretReference | ConfigReference) -> None:
    texts.check_path(reference.file.name)
    for member, text in (("UID", reference.file.uid), ("GID", reference.file.gid)):
        number = whole_number(text)
        if text and (number is None or number >= _OWNER_END):
            raise InvalidError(f"File.{member} is {quoted(text)}: it must be a number")


def _check_attachment(attachment: NetworkAttachmentConfig) -> None:
    for alias in attachment.aliases:
        texts.check_alias(alias)
    name = attachment.driver_options.get(OPTION_INTERFACE, "")
    if name and (fault := link_name_fault(name)):
        raise InvalidError(f"invalid {OPTION_INTERFACE} {quoted(name)}: {fault}")


def _container(
    name: str, attribute: str, rule: Rule | None = None, entries_max: int = ENTRIES_MAX
) -> Field:
    path = f"TaskTemplate.ContainerSpec.{name}"
    return Field(path, f"task.container.{attribute}", rule, entries_max)


SERVICE_FIELDS = (
    Field("Name", "name"),
    Field("Labels", "labels"),
    _container("Image", "image"),
    _container("Labels", "labels"),
    _container("Command", "command", texts.check_argument),
    _container("Args", "args", texts.check_argument),
    _container("Hostname", "hostname"),
    _container("Env", "env", texts.check_argument),
    _container("Dir", "dir", texts.check_path),
    _container("User", "user", texts.check_line),
    _container("Groups", "groups", texts.check_line, texts.GROUPS_MAX),
    _container("Privileges", "privileges"),
    _container("Mounts", "mounts", check_mount, MOUNTS_MAX),
    _container("StopSignal", "stop_signal"),
    _container("Healthcheck.Test", "healthcheck.test", texts.check_argument),
    _container("Hosts", "hosts", texts.check_hosts_line),
    _container("DNSConfig.Nameservers", "dns_config.nameservers", texts.check_address),
    _container("DNSConfig.Search", "dns_config.search", texts.check_dns_words),
    _container("DNSConfig.Options", "dns_config.options", texts.check_line),
    _container("Secrets", "secrets", _check_file),
    _container("Configs", "configs", _check_file),
    _container("Isolation", "isolation"),
    _container("Sysctls", "sysctls", texts.check_sysctl),
    _container("CapabilityAdd", "capability_add"),
    _container("CapabilityDrop", "capability_drop"),
    _container("Ulimits", "ulimits"),
    Field("TaskTemplate.Resources", "task.resources"),
    Field("TaskTemplate.Placement.Constraints", "task.placement.constraints"),
    Field(
        "TaskTemplate.Placement.Preferences",
        "task.placement.spread_preferences",
        entries_max=PREFERENCES_MAX,
    ),
    Field("TaskTemplate.Placement.Platforms", "task.placement.platforms"),
    Field("TaskTemplate.LogDriver.Name", "task.log_driver.name"),
    Field("TaskTemplate.LogDriver.Options", "task.log_driver.options", check_log_option),
    Field("TaskTemplate.Networks", "task.networks", _check_attachment),
    Field("TaskTemplate.Runtime", "task.runtime"),
    Field("EndpointSpec.Ports", "endpoint.ports"),
)

NETWORK_FIELDS = (
    Field("Name", "name"),
    Field("Labels", "labels"),
    Field("Driver", "driver"),
    Field("Options", "options"),
    Field("IPAM.Config", "subnets"),
    Field("ConfigFrom.Network", "config_from", texts.check_line),
    Field("Scope", "scope"),
)


def check_service_fields(spec: ServiceSpec, former: ServiceSpec | None = None) -> None:
    """Check the fields of a service that differ from those of `former`.

    Raises:
        InvalidError: the message names the field.
    """
    check_fields(SERVICE_FIELDS, _comparable(spec), former and _comparable(former))
    count = _host_ports(spec)
    if count > max(PORTS_MAX, _host_ports(former) if former else 0):
        raise InvalidError(
            f"EndpointSpec.Ports has {count} ports in host mode: the limit is {PORTS_MAX}"
        )


def _host_ports(spec: ServiceSpec) -> int:
    ports = spec.endpoint.ports if spec.endpoint is not None else ()
    return sum(port.publish_mode is PortMode.HOST for port in ports)


def _comparable(spec: ServiceSpec) -> ServiceSpec:
    """Leave out what a manager completes in references, so that a stored one equals a request's."""
    replace, container = msgspec.structs.replace, spec.task.container
    if not (container.secrets or container.configs or spec.task.networks):
        return spec
    container = replace(
        container,
        secrets=tuple(SecretReference(file=secret.file) for secret in container.secrets),
        configs=tuple(ConfigReference(file=config.file) for config in container.configs),
    )
    networks = tuple(replace(network, target="") for network in spec.task.networks)
    return replace(spec, task=replace(spec.task, container=container, networks=networks))
