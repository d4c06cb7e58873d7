"""The allow lists for a node's own containers, volumes and networks."""

import msgspec
import pytest

from engine.convert.wire import decoded
from engine.gate.local.hostaccess import ENDPOINTS, spec_violations
from engine.routes.containers.exec import _CommandRequest
from engine.routes.containers.lifecycle import _CHANGEABLE
from engine.routes.volumes import _Wanted
from manager.access.allowlist import AllowList
from manager.access.containerlist import CONTAINERS, EXEC_FIELDS, OWN_NETWORKS, VOLUME_FIELDS
from proto.objects import HostSettings, NetworkSpec, StandaloneSpec
from worker.network.addressing import EndpointSettings


@pytest.mark.parametrize(
    ("allow_list", "kind"),
    [
        (CONTAINERS, StandaloneSpec),
        (OWN_NETWORKS, NetworkSpec),
        (ENDPOINTS, EndpointSettings),
        (AllowList({_CommandRequest: EXEC_FIELDS}), _CommandRequest),
        (AllowList({_Wanted: VOLUME_FIELDS}), _Wanted),
    ],
)
def test_every_field_is_classified(allow_list, kind):
    """Give a new field a rule in manager/access/containerlist.py."""
    assert allow_list.unclassified(kind) == []


def test_an_update_changes_only_classified_fields():
    """It is checked as `HostSettings`."""
    assert {field.name for field in msgspec.structs.fields(HostSettings)} >= _CHANGEABLE


def violations(host, **config):
    """Return what a request to create a container needs host access for."""
    return spec_violations(decoded({"Image": "a", "HostConfig": host, **config}, StandaloneSpec))


def volume(**options):
    """Return the settings with one volume mount."""
    return {"Mounts": [{"Type": "volume", "Target": "/v", "VolumeOptions": options}]}


DISK = [{"Path": "/dev/sda", "Rate": 1}]


@pytest.mark.parametrize(
    "host",
    [
        {"Binds": ["/:/host"]},
        {"Binds": ["/var/run/docker.sock:/s:ro"]},
        {"binds": ["/etc:/host"]},
        {"Mounts": [{"Type": "bind", "Source": "/", "Target": "/host"}]},
        volume(DriverConfig={"Options": {"o": "bind", "device": "/"}}),
        volume(DriverConfig={"Name": "nfs"}),
        volume(Labels={"swarm.other": ""}),
        {"VolumeDriver": "nfs"},
        {"Tmpfs": {"/t": "rbind"}},
        {"Tmpfs": {"/t": "dev"}},
        {"Privileged": True},
        {"CapAdd": ["NET_ADMIN"]},
        *(
            {f"{kind}Mode": "host"}
            for kind in ("Network", "Pid", "Ipc", "UTS", "Userns", "Cgroupns")
        ),
        {"Devices": [{"PathOnHost": "/dev/sda"}]},
        {"DeviceCgroupRules": ["b *:* rwm"]},
        {"DeviceRequests": [{"Count": -1, "Capabilities": [["gpu"]]}]},
        *(
            {f"BlkioDevice{kind}": DISK}
            for kind in ("ReadBps", "WriteBps", "ReadIOps", "WriteIOps")
        ),
        *({"SecurityOpt": [text]} for text in ("seccomp=unconfined", "seccomp:{}", "apparmor=x")),
        {"MaskedPaths": []},
        {"ReadonlyPaths": []},
        {"Sysctls": {"net.ipv4.tcp_rmem": "1 2 3"}},
        {"Ulimits": [{"Name": "rtprio", "Soft": 99, "Hard": 99}]},
        {"LogConfig": {"Type": "gelf"}},
        {"LogConfig": {"Config": {"syslog-address": "unix:///run/x"}}},
        {"CgroupParent": "/"},
        {"OomScoreAdj": -1},
        {"OomKillDisable": True},
        {"PidsLimit": -1},
        {"CpuShares": 1025},
        {"BlkioWeight": 1000},
        {"Runtime": "kata"},
        {"Annotations": {"run.oci.handler": "x"}},
    ],
    ids=str,
)
def test_settings_that_reach_the_host_are_found(host):
    """Each of them alone."""
    assert violations(host) != []


def test_labels_and_endpoints_are_checked():
    """They are maps, whose keys have rules."""
    assert violations({}, Labels={"swarm.privileged": "true"}) == ["privileged mode"]
    mac = {"MacAddress": "02:42:ac:12:00:05"}
    assert violations({}, **mac) == ["choosing a MAC address"]
    assert violations({}, NetworkingConfig={"EndpointsConfig": {"default": mac}}) != []
    options = {"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.forwarding=1"}
    networks = {"EndpointsConfig": {"front": {"DriverOpts": options}}}
    assert violations({}, NetworkingConfig=networks) == [f"the endpoint option {min(options)}"]


def test_an_ordinary_container_needs_nothing():
    """With the values that clients send for "not set"."""
    host = {
        "Binds": ["data:/data:ro", "/anonymous"],
        "Tmpfs": {"/run": "rw,noexec,nosuid,size=64m,mode=1777"},
        "NetworkMode": "default",
        "PortBindings": {"80/tcp": [{"HostPort": "8080"}]},
        "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}},
        "SecurityOpt": ["no-new-privileges:true"],
        "CapDrop": ["ALL"],
        "OomKillDisable": False,
        "MemorySwappiness": -1,
        "PidsLimit": 0,
        "Memory": 1 << 30,
        "MaskedPaths": None,
    }
    networks = {
        "EndpointsConfig": {"front": {"Aliases": ["a"], "DriverOpts": None, "MacAddress": ""}}
    }
    assert violations(host, NetworkingConfig=networks, Labels={"tier": "web"}) == []
