"""The tables of fields: what they reject, and that stored specs keep working."""

import re
from collections.abc import Mapping

import msgspec
import pytest

from manager.control.specs import service_changes
from manager.control.specs.advice import warnings_about
from manager.control.specs.fields import NETWORK_FIELDS, SERVICE_FIELDS
from manager.control.specs.validation import check_service_spec
from manager.doctor.logshippers import log_shipper_checks
from proto.errors import InvalidError
from proto.ids import ServiceID
from proto.objects import (
    ContainerSpec,
    DNSConfig,
    Driver,
    EndpointSpec,
    HealthConfig,
    HostSettings,
    Mount,
    NetworkSpec,
    Privileges,
    ReplicatedMode,
    ServiceSpec,
    StandaloneSpec,
    TaskSpec,
)
from proto.validation.containers import CONTAINER_FIELDS
from proto.validation.fields import check_fields

replace = msgspec.structs.replace


def service(**members):
    """Return a spec whose container has these members."""
    return ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="a:1", **members)))


def text_fields(spec, prefix=""):
    """Yield the paths of a spec's texts, lists and maps."""
    for name in spec.__struct_fields__:
        value = getattr(spec, name)
        if isinstance(value, msgspec.Struct):
            yield from text_fields(value, f"{prefix}{name}.")
        elif isinstance(value, str | tuple | Mapping):
            yield prefix + name


WHOLE_TASK = TaskSpec(container=ContainerSpec(healthcheck=HealthConfig()), log_driver=Driver())


@pytest.mark.parametrize(
    ("table", "spec"),
    [
        (SERVICE_FIELDS, ServiceSpec(task=WHOLE_TASK, endpoint=EndpointSpec())),
        (CONTAINER_FIELDS, StandaloneSpec(healthcheck=HealthConfig())),
        (NETWORK_FIELDS, NetworkSpec()),
    ],
)
def test_table_has_each_text_list_and_map(table, spec):
    """The restart policy's name is one of a few words."""
    covered = tuple(f"{field.attribute}." for field in table)
    missing = {path for path in text_fields(spec) if not f"{path}.".startswith(covered)}
    assert missing <= {"host.restart"}


@pytest.mark.parametrize(
    ("members", "field"),
    [
        ({"hosts": ("10.0.0.1 a\n10.0.0.2 b",)}, "Hosts"),
        ({"hosts": ("db 10.0.0.1",)}, "Hosts"),
        ({"dns_config": DNSConfig(search=("a\nnameserver x",))}, "DNSConfig.Search"),
        ({"dns_config": DNSConfig(nameservers=("fe80::1%a\nb",))}, "DNSConfig.Nameservers"),
        ({"dns_config": DNSConfig(options=("ndots:1\r",))}, "DNSConfig.Options"),
        ({"args": ("a\0b",)}, "Args"),
        ({"env": ("A=" + "s" * 131_070,)}, "Env"),
        ({"dir": "/" + "d" * 256}, "Dir"),
        ({"groups": ("1",) * 65_537}, "Groups"),
        ({"sysctls": {"net/../kernel/panic": "1"}}, "Sysctls"),
        ({"mounts": (Mount(type="tmpfs", target="/t", tmpfs_options=(("rbind",),)),)}, "Mounts"),
    ],
)
def test_service_error_names_the_field(members, field):
    """It is the path in the API."""
    with pytest.raises(InvalidError, match=re.escape(f"TaskTemplate.ContainerSpec.{field}")):
        check_service_spec(service(**members))


@pytest.mark.parametrize(
    ("members", "field"),
    [
        ({"extra_hosts": ("a:not-an-address",)}, "ExtraHosts"),
        ({"nameservers": ("dns.example",)}, "Dns"),
        ({"tmpfs": {"/t": "remount"}}, "Tmpfs"),
        ({"cgroup_parent": "/a\nb"}, "CgroupParent"),
        ({"security_opt": ("label=colour:red",)}, "SecurityOpt"),
        ({"capability_add": ("FLY",)}, "CapAdd"),
    ],
)
def test_container_error_names_the_field(members, field):
    """It is the path in the API."""
    with pytest.raises(InvalidError, match=f"invalid HostConfig.{field}:"):
        check_fields(CONTAINER_FIELDS, StandaloneSpec(host=HostSettings(**members)))


def test_unusual_values_that_work_are_accepted():
    """Neither call raises."""
    host = HostSettings(
        extra_hosts=("a b:10.0.0.1", "six:[::1]", "zone:fe80::1%eth0", "node:host-gateway"),
        nameservers=("",),
        search_domains=(".", "a.example b.example"),
        tmpfs={"/t": "rw,exec,size=1.5GB,uid=1000,mode=1777,mpol=bind:0,1,", "/u": "size=50%"},
        sysctls={"net.ipv4.ip_local_port_range": "1024\t65000\n", "net/ipv4/conf/eth0.1/x": "1"},
        security_opt=("label=level:s0:c0,c3", "label:disable"),
    )
    assert check_fields(CONTAINER_FIELDS, StandaloneSpec(host=host)) is None
    spec = service(
        hosts=("10.0.0.1\ta b", "host-gateway node", "[::1] six"), args=("a\nb", "x" * 131_071)
    )
    assert check_service_spec(spec) is None


async def test_stored_spec_that_breaks_new_rules_scales_changes_and_rolls_back(control, store):
    """It is stored as the released version did, which had none of these rules."""
    old = service(hosts=("db:10.0.0.1",), groups=("1",) * 70_000, user="a\nb")
    service_id = ServiceID("s" * 25)

    def store_unchecked(tx):
        created = service_changes.created(tx, service_id, old, version=tx.version)
        tx.create(created)
        tx.create(service_changes.spec_version_of(created))

    async def update(spec, **options):
        await control.services.update("web", control.services.get("web").version, spec, **options)
        return control.services.get("web").spec

    def with_hosts(*hosts):
        container = replace(old.task.container, hosts=hosts)
        return replace(old, task=replace(old.task, container=container))

    await store.update(store_unchecked)
    control.services.check(old)
    assert (await update(replace(old, mode=ReplicatedMode(replicas=3)))).mode.replicas == 3
    await update(with_hosts("db:10.0.0.1", "10.0.0.2 cache"))
    with pytest.raises(InvalidError, match="Hosts"):
        await update(with_hosts("db:10.0.0.1", "cache:10.0.0.2"))
    await update(with_hosts())
    restored = await update(ServiceSpec(), rollback=True)
    assert restored.task.container.hosts == ("db:10.0.0.1", "10.0.0.2 cache")


def test_selinux_context_gives_a_warning():
    """The service is accepted."""
    spec = service(privileges=Privileges(selinux_level="s0:c0,c3"))
    check_service_spec(spec)
    assert ["SELinux" in warning for warning in warnings_about(spec)] == [True]


@pytest.mark.parametrize(
    ("source", "count"),
    [("/var/lib/docker/containers/", 1), ("/var/lib/docker", 1), ("/var/lib/swarm/containers", 0)],
)
def test_doctor_points_log_shippers_to_the_json_format(source, count):
    """Only the source of the mount counts."""
    mount = Mount(type="bind", source=source, target="/var/lib/docker/containers")
    checks = list(log_shipper_checks([service(mounts=(mount,))]))
    assert ["format=json" in check.remedy and "web" in check.what for check in checks] == [
        True
    ] * count
