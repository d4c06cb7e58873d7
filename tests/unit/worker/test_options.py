"""A task and a standalone container get the same result for the same option."""

from __future__ import annotations

import msgspec
import pytest

from engine.schema.read import read
from proto.errors import ConflictError, InvalidError
from proto.ids import ImageID, NodeID, ServiceID, TaskID, container_id_of
from proto.objects import NodePort, PortConfig, PortMode, ServiceSpec, StandaloneSpec, Task
from worker.api import Assignment
from worker.images.api import Image, ImageConfig
from worker.options.ports import DYNAMIC_PORT_MAX, DYNAMIC_PORT_MIN, WantedPort
from worker.standalone import planning
from worker.standalone.record import Record
from worker.task import container, ports

MIB = 1 << 20
NODE = container.NodeFacts(id=NodeID("node1"))
TASK = Task(id=TaskID("t1"), service_id=ServiceID("s1"), spec_version=1, slot=1, node_id=NODE.id)
IMAGE = Image(
    id=ImageID("sha256:" + "1" * 64),
    layer_dirs=("/layer",),
    config=ImageConfig(cmd=("serve",), env=("A=image",), user="web", volumes=("/cache",)),
)
ULIMITS = [{"Name": "nofile", "Soft": 10, "Hard": 20}]


def assignment_of(template):
    """Return a task of a service with this `TaskTemplate`."""
    spec = {"Image": "web", **template.get("ContainerSpec", {})}
    body = {"Name": "web", "TaskTemplate": {**template, "ContainerSpec": spec}}
    return Assignment(task=TASK, spec=read(ServiceSpec, body))


def record_of(body):
    """Return a standalone container with the task's ID and name, created by this request."""
    spec = planning.with_image(read(StandaloneSpec, {"Image": "web", **body}), IMAGE.config)
    return Record(
        id=container_id_of(TASK.id),
        name="web.1.t1",
        spec=spec,
        image_id=IMAGE.id,
        layers=IMAGE.layer_dirs,
        created_at=1.0,
    )


def task_config(template):
    """Return the config of a task, without the labels that identify it."""
    config = container.container_config(
        assignment_of(template),
        IMAGE,
        NODE,
        container.Prepared(image_id=IMAGE.id),
        netns_path="/netns",
        mounts=(),
        node_address="10.0.0.1",
    )
    assert not config.is_lasting
    return msgspec.structs.replace(config, labels={})


def standalone_config(body):
    """Return the config of a standalone container, without what makes it one."""
    config = planning.container_config(
        record_of(body), mounts=(), netns_path="/netns", address="", node_address="10.0.0.1"
    )
    assert config.is_lasting
    return msgspec.structs.replace(config, labels={}, is_lasting=False)


def task_mounts(mounts):
    """Plan the mounts of a task."""
    assignment = assignment_of({"ContainerSpec": {"Mounts": mounts}})
    return container.planned_mounts(assignment, IMAGE.config, container.Templates(assignment, NODE))


def standalone_mounts(mounts):
    """Plan the mounts of a standalone container."""
    return planning.planned_mounts(record_of({"HostConfig": {"Mounts": mounts}}))


@pytest.mark.parametrize(
    ("spec", "body"),
    [
        ({"Command": ["sh"], "Args": ["-x"]}, {"Entrypoint": ["sh"], "Cmd": ["-x"]}),
        ({"Env": ["A=own", "B=1"]}, {"Env": ["A=own", "B=1"]}),
        ({"Env": ["A"]}, {"Env": ["A"]}),
        ({"Dir": "/srv", "User": "7"}, {"WorkingDir": "/srv", "User": "7"}),
        ({"Hostname": "db"}, {"Hostname": "db"}),
        ({"TTY": True, "OpenStdin": True}, {"Tty": True, "OpenStdin": True}),
        *(
            (spec, {"HostConfig": host})
            for spec, host in [
                ({"Groups": ["audio"]}, {"GroupAdd": ["audio"]}),
                ({"ReadOnly": True}, {"ReadonlyRootfs": True}),
                ({"Init": True}, {"Init": True}),
                ({"CapabilityAdd": ["CAP_NET_ADMIN"]}, {"CapAdd": ["CAP_NET_ADMIN"]}),
                ({"CapabilityDrop": ["CAP_CHOWN"]}, {"CapDrop": ["CAP_CHOWN"]}),
                ({"Sysctls": {"kernel.msgmax": "9"}}, {"Sysctls": {"kernel.msgmax": "9"}}),
                ({"Ulimits": ULIMITS}, {"Ulimits": ULIMITS}),
                ({"OomScoreAdj": 5}, {"OomScoreAdj": 5}),
                ({"Hosts": ["host-gateway node"]}, {"ExtraHosts": ["node:host-gateway"]}),
                ({"DNSConfig": {"Nameservers": ["10.0.0.9"]}}, {"Dns": ["10.0.0.9"]}),
                ({"DNSConfig": {"Search": ["lan"]}}, {"DnsSearch": ["lan"]}),
                ({"DNSConfig": {"Options": ["ndots:2"]}}, {"DnsOptions": ["ndots:2"]}),
                ({"Privileges": {"NoNewPrivileges": True}}, {"SecurityOpt": ["no-new-privileges"]}),
                (
                    {"Privileges": {"Seccomp": {"Mode": "unconfined"}}},
                    {"SecurityOpt": ["seccomp=unconfined"]},
                ),
                (
                    {"Privileges": {"AppArmor": {"Mode": "disabled"}}},
                    {"SecurityOpt": ["apparmor=unconfined"]},
                ),
                ({"Labels": {"swarm.privileged": "true"}}, {"Privileged": True}),
                ({"Labels": {"swarm.pid": "host"}}, {"PidMode": "host"}),
                (
                    {"Labels": {"swarm.devices": "/dev/a:/dev/b:r"}},
                    {
                        "Devices": [
                            {
                                "PathOnHost": "/dev/a",
                                "PathInContainer": "/dev/b",
                                "CgroupPermissions": "r",
                            }
                        ]
                    },
                ),
            ]
        ),
    ],
)
def test_container_option(spec, body):
    """Each option has an effect, and the same one."""
    assert task_config({"ContainerSpec": spec}) == standalone_config(body) != task_config({})


@pytest.mark.parametrize(
    ("resources", "host"),
    [
        ({"Limits": {"NanoCPUs": 10**9}}, {"NanoCpus": 10**9}),
        ({"Limits": {"Pids": 50}}, {"PidsLimit": 50}),
        ({"Limits": {"Pids": -1}}, {"PidsLimit": -7}),
        ({"Reservations": {"MemoryBytes": 8 * MIB}}, {"MemoryReservation": 8 * MIB}),
        ({"MemorySwappiness": 0}, {"MemorySwappiness": 0}),
        ({"Limits": {"MemoryBytes": 8 * MIB}}, {"Memory": 8 * MIB}),
        *(
            (
                {"Limits": {"MemoryBytes": 8 * MIB}, "SwapBytes": swap},
                {"Memory": 8 * MIB, "MemorySwap": total},
            )
            for swap, total in [(0, 8 * MIB), (MIB, 9 * MIB), (-1, -1)]
        ),
    ],
)
def test_resource_limit(resources, host):
    """A service's swap limit excludes its memory, and that of a container includes it."""
    config = task_config({"Resources": resources})
    assert config == standalone_config({"HostConfig": host}) != task_config({})
    task_resources = assignment_of({"Resources": resources}).spec.task.resources
    assert container.limits_of(task_resources) == config.limits
    assert planning.limits_of(record_of({"HostConfig": host}).spec.host) == config.limits


def test_log_options():
    """The tag is expanded with the same fields."""
    options = {"tag": "{{.Name}}/{{.ImageName}}", "env": "A", "max-size": "1m"}
    config = task_config({"LogDriver": {"Name": "json-file", "Options": options}})
    host = {"LogConfig": {"Type": "json-file", "Config": options}}
    assert config == standalone_config({"HostConfig": host})
    assert dict(config.log.details) == {"A": "image", "tag": "web.1.t1/web"}


@pytest.mark.parametrize(
    ("mount", "targets"),
    [
        ({"Type": "volume", "Source": "data", "Target": "/data"}, ["/data", "/cache"]),
        ({"Type": "bind", "Source": "/srv", "Target": "/srv"}, ["/srv", "/cache"]),
        ({"Type": "tmpfs", "Target": "/cache/"}, ["/cache/"]),
    ],
)
def test_mounts(mount, targets):
    """The image's VOLUME gets an anonymous volume unless a mount has its target."""
    planned = task_mounts([mount])
    assert planned == standalone_mounts([mount])
    assert [each.mount.target for each in planned] == targets


@pytest.mark.parametrize("plan", [task_mounts, standalone_mounts])
@pytest.mark.parametrize(
    ("targets", "message"),
    [(["/a", "/a/"], "duplicate mount point: /a"), (["/proc/1"], "would hide kernel files")],
)
def test_invalid_mounts(plan, targets, message):
    """Both kinds reject them with the same message."""
    with pytest.raises(InvalidError, match=message):
        plan([{"Type": "tmpfs", "Target": target} for target in targets])


def test_dynamic_ports_skip_those_in_use():
    """Given the same range, both kinds choose the same numbers, for each protocol separately."""
    first = DYNAMIC_PORT_MIN
    used = NodePort(target_port=80, published_port=first, publish_mode=PortMode.HOST)
    wanted = [WantedPort(80, "tcp"), WantedPort(81, "tcp"), WantedPort(53, "udp")]
    held = ports.Claim(
        task_id=TASK.id, service_id=TASK.service_id, created_at=0, slot=1, address="", ports=(used,)
    )
    own = tuple(
        PortConfig(target_port=port.target, protocol=port.protocol, publish_mode=PortMode.HOST)
        for port in wanted
    )
    for chosen in (
        ports.with_host_ports(msgspec.structs.replace(held, ports=own), [held]),
        planning.numbered(wanted, (), [used], range(first, DYNAMIC_PORT_MAX + 1)),
    ):
        assert [port.published_port for port in chosen] == [first + 1, first + 2, first]


def test_port_conflict_has_the_same_message():
    """Scripts match on it."""
    used = NodePort(target_port=80, published_port=8080, publish_mode=PortMode.HOST)
    with pytest.raises(ConflictError) as error:
        planning.numbered([WantedPort(80, "tcp", range(8080, 8081))], (), [used], range(0))
    assert error.value.message == ports.conflict_sentence(used)


def test_swappiness_of_minus_one_is_not_set():
    """The kernel rejects that value."""
    assert task_config({"Resources": {"MemorySwappiness": -1}}).limits.memory_swappiness is None
    assert (
        standalone_config({"HostConfig": {"MemorySwappiness": -1}}).limits.memory_swappiness is None
    )


def test_a_volume_with_two_spellings_is_mounted_once():
    """The image and the request may each name it."""
    planned = planning.planned_mounts(record_of({"Volumes": {"/twice": {}, "/twice/": {}}}))
    assert [mount.mount.target for mount in planned].count("/twice") == 1
