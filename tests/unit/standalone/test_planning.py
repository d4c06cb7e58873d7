"""What the options of `docker run` mean for a container."""

from __future__ import annotations

import re
from contextlib import nullcontext
from typing import Any

import pytest

from engine.schema.read import read
from proto.errors import ConflictError, InvalidError, SwarmError
from proto.ids import ContainerID, ImageID
from proto.objects import HealthConfig, Mount, NetworkSpec, NodePort, PortMode, StandaloneSpec
from worker.images.api import ImageConfig
from worker.runtime.api import (
    ContainerConfig,
    DeviceMapping,
    DeviceRule,
    DiskLimits,
    Processors,
)
from worker.standalone.configurations import check_options
from worker.standalone.planning import (
    bind_warnings_of,
    check_container_name,
    check_spec,
    container_config,
    mounts_of,
    numbered,
    planned_mounts,
    ports_of,
    with_image,
    with_volumes_from,
)
from worker.standalone.record import Record
from worker.standalone.sharing import check_own_ids, has_host_ids, warnings_of
from worker.task.container import stop_signal_of

IMAGE = ImageConfig(
    entrypoint=("/entry",),
    cmd=("-v",),
    env=("PATH=/bin", "A=image"),
    user="web",
    labels={"from": "image", "x": "image"},
    volumes=("/cache",),
    exposed_ports=("80/tcp",),
    stop_signal="SIGQUIT",
    healthcheck=HealthConfig(test=("CMD", "true"), retries=7),
)

MACHINE = Processors(cpus="0-1", memory_nodes="0")


def spec_of(**members: Any) -> StandaloneSpec:
    """Read what a client sends; members of `HostConfig` begin with a capital letter and `host_`."""
    host = {name[5:]: value for name, value in members.items() if name.startswith("host_")}
    own = {name: value for name, value in members.items() if not name.startswith("host_")}
    return read(StandaloneSpec, {"Image": "web", **own, "HostConfig": host})


def config_of(spec: StandaloneSpec) -> ContainerConfig:
    """Plan a container with this spec."""
    record = Record(
        id=ContainerID("c" * 64), name="one", spec=spec, image_id=ImageID("i"), created_at=1.0
    )
    return container_config(record, mounts=(), netns_path="", address="", node_address="10.0.0.1")


@pytest.mark.parametrize(
    ("members", "argv"),
    [
        ({}, ("/entry", "-v")),
        ({"Cmd": ["a", "b"]}, ("/entry", "a", "b")),
        ({"Entrypoint": ["/own"]}, ("/own",)),
        ({"Entrypoint": "/own", "Cmd": ["a"]}, ("/own", "a")),
        ({"Entrypoint": [""], "Cmd": ["sh"]}, ("sh",)),
    ],
)
def test_command_lines(members: dict[str, Any], argv: tuple[str, ...]) -> None:
    """An entrypoint removes the image's command; an empty one removes the image's entrypoint."""
    found = with_image(spec_of(**members), IMAGE)
    assert found.entrypoint + found.command == argv


def test_settings_of_the_image_are_defaults() -> None:
    """Those of the container count."""
    found = with_image(spec_of(Env=["A=own", "B=c"], Labels={"x": "own"}), IMAGE)
    assert found.env == ("PATH=/bin", "A=own", "B=c")
    assert found.labels == {"from": "image", "x": "own"}
    assert (found.user, found.stop_signal, found.volumes) == ("web", "SIGQUIT", ("/cache",))
    assert found.healthcheck == IMAGE.healthcheck
    with pytest.raises(InvalidError, match="no command specified"):
        with_image(spec_of(), ImageConfig())


def test_volumes_binds_and_memory() -> None:
    """In all the ways in which users write them."""
    found = mounts_of(
        spec_of(
            Volumes={"/a": {}, "/b": {}},
            host_Binds=["/srv:/a:ro,rslave", "data:/c:nocopy"],
            host_Tmpfs={"/t": "size=1m,mode=700,exec"},
            host_Mounts=[{"Type": "volume", "Source": "v", "Target": "/d"}],
        )
    )
    assert [(one.type, one.source, one.target) for one in found] == [
        ("bind", "/srv", "/a"),
        ("volume", "data", "/c"),
        ("volume", "v", "/d"),
        ("tmpfs", "", "/t"),
        ("volume", "", "/b"),
    ]
    bind, volume, _, memory, _ = found
    assert (bind.read_only, bind.bind_propagation, bind.bind_create_mountpoint) == (
        *(True, "rslave", True),
    )
    assert volume.volume_no_copy
    assert (memory.tmpfs_size_bytes, memory.tmpfs_mode) == (1 << 20, 0o700)
    assert memory.tmpfs_options == (("exec",),)


def test_volumes_of_another_container() -> None:
    """A container's own mounts count; the others may be made read-only."""
    binds = {"host_Binds": ["/x:/a", "/y:/b", "/z"], "host_Tmpfs": {"/t": ""}}
    other = Record(
        id=ContainerID("d" * 64),
        name="other",
        spec=spec_of(**binds),
        image_id=ImageID("i"),
        created_at=1.0,
    )
    own = (Mount(type="volume", source="v", target="/a/"),)
    planned = planned_mounts(other)
    (anonymous,) = [one.volume.name for one in planned if one.volume is not None]
    found = with_volumes_from(own, [(planned, "ro")])
    assert [(one.source, one.target, one.read_only) for one in found] == [
        ("/y", "/b", True),
        (anonymous, "/z", True),
    ]


def held(*numbers: int, address: str = "") -> list[NodePort]:
    """List TCP ports of other containers."""
    return [
        NodePort(protocol="tcp", target_port=1, published_port=one, address=address)
        for one in numbers
    ]


def test_ports_get_their_numbers() -> None:
    """The one that was asked for, the first free one of a range, or that of the last run."""
    spec = spec_of(
        ExposedPorts={"99/udp": {}, "80/tcp": {}},
        host_PublishAllPorts=True,
        host_PortBindings={"80/tcp": [{"HostPort": "8080-8082"}], "81/tcp": [{}]},
    )
    former = (NodePort(protocol="udp", target_port=99, published_port=40_000),)
    found = numbered(ports_of(spec), former, held(8080), range(30_000, 30_010))
    assert [(one.target_port, one.protocol, one.published_port) for one in found] == [
        (80, "tcp", 8081),
        (81, "tcp", 30_000),
        (99, "udp", 40_000),
    ]
    assert {one.publish_mode for one in found} == {PortMode.HOST}
    with pytest.raises(ConflictError, match="8080 failed: port is already allocated"):
        numbered(ports_of(spec), (), held(8080, 8081, 8082), range(1, 9))


def test_one_port_at_different_addresses() -> None:
    """Whoever asks for all addresses needs the port alone; chosen numbers are nobody else's."""

    def numbers(address: str, port: str, taken: Any) -> list[int]:
        spec = spec_of(host_PortBindings={"80/tcp": [{"HostIp": address, "HostPort": port}]})
        return [one.published_port for one in numbered(ports_of(spec), (), taken, range(80, 90))]

    taken = held(80, 81, address="127.0.0.1")
    assert numbers("10.0.0.1", "80", taken) == [80]
    assert numbers("127.0.0.1", "80-89", taken) == [82]
    assert numbers("10.0.0.1", "", taken) == [82]
    for address, others in (("", taken), ("127.0.0.1", taken), ("10.0.0.1", held(80))):
        with pytest.raises(ConflictError, match="port is already allocated"):
            numbers(address, "80", others)


def test_limits_and_rights() -> None:
    """As the runtime gets them."""
    config = config_of(
        spec_of(
            host_Memory=64 << 20,
            host_NanoCpus=5,
            host_MemorySwappiness=-1,
            host_PidMode="host",
            host_BlkioDeviceReadIOps=[{"Path": "/dev/sda", "Rate": 5}],
            host_BlkioWeight=10,
            host_CgroupParent="own/group/",
            host_DeviceCgroupRules=["c 42:* rw"],
            host_SecurityOpt=["no-new-privileges", "seccomp=unconfined"],
            host_Devices=[
                {"PathOnHost": "/dev/x", "PathInContainer": "", "CgroupPermissions": "r"}
            ],
            host_ExtraHosts=["db:10.1.1.1", "node:host-gateway"],
            OpenStdin=True,
            StdinOnce=True,
        )
    )
    limits = config.limits
    assert (limits.memory_bytes, limits.swap_bytes, limits.memory_swappiness) == (
        *(64 << 20, 128 << 20, None),
    )
    assert limits.disks == DiskLimits(weight=10, read_iops=(("/dev/sda", 5),))
    assert (config.no_new_privileges, config.seccomp) == (True, "unconfined")
    assert config.shared_with_host == ("pid",)
    assert config.devices == (DeviceMapping("/dev/x", "", "r"),)
    assert config.device_rules == (DeviceRule("c", 42, None, "rw"),)
    assert config.cgroup_parent == "/own/group"
    assert config.hosts == ("10.1.1.1 db", "10.0.0.1 node")
    assert config.is_input_once
    assert config.is_lasting


@pytest.mark.parametrize(
    ("members", "error", "text"),
    [
        ({"host_AutoRemove": True, "host_RestartPolicy": {"Name": "always"}}, ConflictError, "'A"),
        ({"host_Memory": 1000}, InvalidError, "Minimum memory limit allowed is 6MB"),
        ({"host_MemorySwap": 1 << 30}, InvalidError, "set the Memory limit"),
        ({"host_BlkioWeight": 5}, InvalidError, "Range of blkio weight is from 10 to 1000"),
        ({"host_NanoCpus": 1, "host_CpuQuota": 1}, InvalidError, "Conflicting options"),
        ({"host_Binds": ["a"]}, InvalidError, "invalid volume specification: 'a'"),
        ({"host_Binds": ["/a:/b:what"]}, InvalidError, "invalid mode: what"),
        ({"host_Binds": ["/a:/b:ro,rw"]}, InvalidError, "invalid mode: ro,rw"),
        ({"WorkingDir": "a"}, InvalidError, "the working directory 'a' is invalid"),
        ({"Healthcheck": {"Interval": 1}}, InvalidError, "cannot be less than 1ms"),
        ({"host_NanoCpus": 3 * 10**9}, InvalidError, "Range of CPUs is from 0.01 to 2.00"),
        ({"host_CpuPeriod": 10}, InvalidError, "CPU cfs period can not be less than 1ms"),
        ({"host_CpuQuota": 10}, InvalidError, "CPU cfs quota can not be less than 1ms"),
        ({"host_CpusetCpus": "1-2"}, InvalidError, "not available - requested 1-2, available: 0-1"),
        ({"host_CpusetMems": "1"}, InvalidError, "memory nodes are not available - requested 1"),
        ({"host_CpusetCpus": "a"}, InvalidError, "Invalid value a for cpuset cpus"),
        ({"host_OomScoreAdj": 1001}, InvalidError, "range for oom score adj is"),
        ({"host_PortBindings": {"x": [{}]}}, InvalidError, "invalid port specification"),
        (
            {"host_PortBindings": {"80/tcp": [{"HostIp": "fe80::1"}]}},
            InvalidError,
            'cannot be published at "fe80::1"',
        ),
        ({"host_DeviceCgroupRules": ["c 1"]}, InvalidError, "invalid device cgroup rule format"),
        ({"host_UTSMode": "host", "Hostname": "a"}, ConflictError, "hostname and the UTS mode"),
        ({"host_CgroupParent": "/a/../b"}, InvalidError, "invalid cgroup parent"),
        ({"host_SecurityOpt": ["what"]}, InvalidError, "invalid --security-opt"),
        ({"host_LogConfig": {"Type": "no"}}, InvalidError, 'plugin no: plugin "no" not found'),
        ({"host_IpcMode": "others"}, InvalidError, "invalid IPC mode: others"),
        ({"host_CgroupnsMode": "x"}, InvalidError, "invalid cgroup namespace mode: x"),
        ({"host_Isolation": "hyperv"}, InvalidError, "invalid isolation: hyperv"),
        ({"host_PidMode": "container:"}, InvalidError, "invalid PID mode: container:"),
        (
            {"host_DeviceRequests": [{"Count": 1, "Driver": "x", "Capabilities": [["gpu"]]}]},
            InvalidError,
            r'could not select device driver "x" with capabilities: \[\[gpu\]\]',
        ),
        ({"host_OomScoreAdj": "x"}, SwarmError, "OomScoreAdj"),
    ],
)
def test_what_cannot_be(members: dict[str, Any], error: type[SwarmError], text: str) -> None:
    """Each is refused with the option's name."""
    with pytest.raises(Exception, match=text) as raised:
        check_spec(spec_of(**members), MACHINE)
    assert isinstance(raised.value, error) or error is SwarmError


def test_limits_that_the_machine_lacks() -> None:
    """They are named in Docker's words, and only if somebody asks for them."""
    limits = {"host_Memory": 1 << 30, "host_OomKillDisable": True, "host_MemorySwappiness": 5}
    wanted = spec_of(host_BlkioWeight=100, **limits).host
    assert warnings_of(wanted, frozenset({"swap", "pids"})) == ()
    found = warnings_of(wanted, frozenset({"disk weight", "oom killer", "swappiness"}))
    assert [text.split()[-1] for text in found] == ["discarded."] * 3
    assert warnings_of(spec_of().host, frozenset({"disk weight", "oom killer", "pids"})) == ()


def test_what_is_asked_for_at_a_risk_or_in_vain() -> None:
    """The container is created all the same, as in Docker."""
    (risky,) = warnings_of(spec_of(host_OomKillDisable=True).host, frozenset())
    assert risky.startswith("OOM killer is disabled for the container, but no memory limit is set")
    ports = {"80/tcp": [{"HostPort": "80"}]}
    useless = spec_of(host_NetworkMode="host", host_PortBindings=ports).host
    assert warnings_of(useless, frozenset()) == (
        "Published ports are discarded when using host network mode",
    )


def test_where_a_container_with_ids_of_its_own_is_root_of_the_node() -> None:
    """In directories of the node that it may change, and not in volumes."""
    (warning,) = bind_warnings_of(spec_of(host_Binds=["/a:/a", "/b:/b:ro", "v1:/v"]))
    assert "can write to /a as root on the host" in warning


@pytest.mark.parametrize(
    ("request_", "variables"),
    [
        ({"Count": -1}, ("NVIDIA_VISIBLE_DEVICES=all",)),
        ({"Count": 2}, ("NVIDIA_VISIBLE_DEVICES=0,1",)),
        ({"DeviceIDs": ["GPU-1", "3"]}, ("NVIDIA_VISIBLE_DEVICES=GPU-1,3",)),
        (
            {"Count": 1, "Capabilities": [["tpu"], ["gpu", "compute", "video"]]},
            ("NVIDIA_VISIBLE_DEVICES=0", "NVIDIA_DRIVER_CAPABILITIES=compute,video"),
        ),
    ],
)
def test_gpus(request_: dict[str, Any], variables: tuple[str, ...]) -> None:
    """The node's hook reads from variables which GPUs a container gets."""
    wanted = {"Capabilities": [["gpu"]], **request_}
    assert config_of(spec_of(host_DeviceRequests=[wanted])).gpus == variables


@pytest.mark.parametrize(
    ("members", "text"),
    [
        ({"host_Privileged": True}, "privileged mode is incompatible with user namespaces"),
        ({"host_NetworkMode": "host"}, "cannot share the host's network namespace"),
        ({"host_PidMode": "host"}, "cannot share the host PID namespace"),
        ({"host_IpcMode": "host"}, ""),
        ({}, ""),
    ],
)
def test_what_needs_the_users_of_the_node(members: dict[str, Any], text: str) -> None:
    """Is refused to a container with IDs of its own, and granted with `--userns host`."""
    host = spec_of(**members).host
    if text:
        with pytest.raises(InvalidError, match=text):
            check_own_ids(host)
    else:
        check_own_ids(host)
    assert has_host_ids(host) == bool(text)
    check_own_ids(spec_of(**members, host_UsernsMode="host").host)
    assert has_host_ids(spec_of(**members, host_UsernsMode="host").host)


@pytest.mark.parametrize("name", ["", "a", "-ab", "a b", "ab/c", "é1"])
def test_names_that_cannot_be(name: str) -> None:
    """As in Docker, a name has two characters at least."""
    with pytest.raises(InvalidError, match="Invalid container name"):
        check_container_name(name)


@pytest.mark.parametrize(
    ("option", "value", "text"),
    [
        ("enable_icc", "False", ""),
        ("host_binding_ipv4", "127.0.0.1", ""),
        ("gateway_mode_ipv4", "isolated", "add --internal"),
        ("name", "br7", ""),
        ("enable_icc", "true", ""),
    ],
)
def test_options_of_bridges_that_would_confine_containers(
    option: str, value: str, text: str
) -> None:
    """Nobody is to believe in one that does not hold; the others do no harm."""
    options = {f"com.docker.network.bridge.{option}": value}
    with pytest.raises(InvalidError, match=re.escape(text)) if text else nullcontext():
        check_options(NetworkSpec(name="net", driver="bridge", options=options))


def test_a_stop_signal_that_does_not_exist_is_the_usual_one():
    """An image may say anything, and its containers can be stopped all the same."""
    found = [stop_signal_of(text) for text in ("", "SIGNO", "99", "QUIT")]
    assert found == ["SIGTERM", "SIGTERM", "SIGTERM", "QUIT"]
