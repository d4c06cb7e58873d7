"""What `service update` makes of a spec where Docker's client does nothing."""

from __future__ import annotations

import pytest

from cli.commands.services.flags import UPDATE
from cli.parsing.flags import parse
from cli.specs.servicespec import References
from cli.specs.serviceupdate import update_spec

INGRESS = {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}
HOST = {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8081, "PublishMode": "host"}


@pytest.mark.parametrize(
    ("present", "value", "left"),
    [
        ([HOST], "80", []),
        ([HOST], "8081:80", []),
        ([HOST], "target=80", []),
        ([HOST], "target=80,mode=ingress", [HOST]),
        ([HOST], "80/udp", [HOST]),
        ([INGRESS, HOST], "80", [HOST]),
        ([INGRESS, HOST], "target=80,mode=host", [INGRESS]),
    ],
)
def test_a_port_is_removed_by_its_target(present: object, value: str, left: object) -> None:
    """Also one of mode host, if the value names no mode and there is no other."""
    flags, _ = parse(["--publish-rm", value], UPDATE)
    new = update_spec({"EndpointSpec": {"Ports": present}}, flags, References())
    assert new["EndpointSpec"]["Ports"] == left


@pytest.mark.parametrize(
    ("words", "left"),
    [
        (["--constraint-rm=a==b c"], ["a != b c"]),
        (["--constraint-rm=a==bc"], ["a != b c", "a == b c"]),
        (["--constraint-rm=a == b c", "--constraint-add=a==b c"], ["a != b c", "a==b c"]),
    ],
)
def test_a_constraint_is_removed_with_any_spaces_around_its_operator(words, left):
    """Those in its value count."""
    spec = {"TaskTemplate": {"Placement": {"Constraints": ["a == b c", "a != b c"]}}}
    new = update_spec(spec, parse(words, UPDATE)[0], References())
    assert new["TaskTemplate"]["Placement"]["Constraints"] == left


def test_a_mount_that_is_removed_and_added_is_replaced():
    """Docker's client drops both, which leaves a database without a volume."""
    spec = {"TaskTemplate": {"ContainerSpec": {"Mounts": [{"Source": "old", "Target": "/data"}]}}}
    flags, _ = parse(["--mount-rm=/data", "--mount-add=source=new,target=/data"], UPDATE)
    mounts = update_spec(spec, flags, References())["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert [mount["Source"] for mount in mounts] == ["new"]


def test_the_choice_of_a_canary_is_a_label() -> None:
    """Other labels stay."""
    flags, _ = parse(["--update-canary=false"], UPDATE)
    new = update_spec({"Labels": {"a": "b"}}, flags, References())
    assert new["Labels"] == {"a": "b", "swarm.update.canary": "false"}
    flags, _ = parse(["--drain-delay=1m", "--drain-timeout", "2s"], UPDATE)
    new = update_spec({}, flags, References())
    assert new["Labels"] == {"swarm.drain.delay": "1m", "swarm.drain.timeout": "2s"}


def test_access_to_the_node_is_in_the_container_s_labels() -> None:
    """So other clients keep it; what has no effect any more is removed."""
    words = ["--privileged", "--device=/dev/a", "--device=/dev/b:r", "--pid=host", "--gpus=all"]
    flags, _ = parse(words, UPDATE)
    new = update_spec({}, flags, References())
    labels = {
        "swarm.privileged": "true",
        "swarm.devices": "/dev/a,/dev/b:r",
        "swarm.pid": "host",
        "swarm.gpus": "all",
    }
    assert new["TaskTemplate"]["ContainerSpec"]["Labels"] == labels
    flags, _ = parse(["--privileged=false", "--device=", "--pid=private", "--gpus=0"], UPDATE)
    assert update_spec(new, flags, References())["TaskTemplate"]["ContainerSpec"]["Labels"] == {}


@pytest.mark.parametrize(
    ("present", "driver"),
    [
        ({}, {"Name": "", "Options": {"max-size": "1m"}}),
        (
            {"LogDriver": {"Name": "json-file", "Options": {"env": "A"}}},
            {"Name": "json-file", "Options": {"max-size": "1m"}},
        ),
    ],
)
def test_log_options_need_no_driver(present: dict[str, object], driver: object) -> None:
    """They are for the driver that the service has."""
    flags, _ = parse(["--log-opt", "max-size=1m"], UPDATE)
    new = update_spec({"TaskTemplate": present}, flags, References())
    assert new["TaskTemplate"]["LogDriver"] == driver


@pytest.mark.parametrize("is_set", [True, False])
def test_no_new_privileges_keeps_other_privileges(*, is_set: bool) -> None:
    """The flag sets and clears one field."""
    others = {"Seccomp": {"Mode": "default"}}
    container = {"Privileges": {**others, "NoNewPrivileges": not is_set}}
    flags, _ = parse([f"--no-new-privileges={str(is_set).lower()}"], UPDATE)
    new = update_spec({"TaskTemplate": {"ContainerSpec": container}}, flags, References())
    assert new["TaskTemplate"]["ContainerSpec"]["Privileges"] == {
        **others,
        "NoNewPrivileges": is_set,
    }
