"""The decisions of the playbooks, and the facts that they repeat."""

import json
import re
import runpy
import tomllib

import pytest
import yaml

from overlay.instance import Instance
from overlay.vxlan.underlay_rules import tunnel_ports
from proto.parsing.address import MANAGER_PORT
from tests.support.packages import ROOT

COMMON = ROOT / "ansible/roles/common"
FILTERS = runpy.run_path(str(COMMON / "filter_plugins/swarm.py"))["FilterModule"]().filters()


def test_the_health_gate_names_what_is_missing():
    """Jobs do not count, nor does a task too many."""
    rows = [
        {"Hostname": "a", "Status": "Ready", "ManagerStatus": "Leader"},
        {"Hostname": "b", "Status": "Ready", "ManagerStatus": "Unreachable"},
        {"Hostname": "c", "Status": "Down", "ManagerStatus": ""},
        {"Name": "d", "Mode": "replicated", "Replicas": "9/10 (max 2 per node)"},
        {"Name": "e", "Mode": "replicated", "Replicas": "4/3"},
        {"Name": "f", "Mode": "replicated job", "Replicas": "0/1 (1/1 completed)"},
    ]
    expected = ["manager b is Unreachable", "node c is Down", "service d has 9/10 tasks"]
    assert FILTERS["swarm_problems"](map(json.dumps, rows)) == expected


def test_labels_become_those_of_the_inventory():
    """Swarm's own stay, and without the variable all do."""
    spec = {"Role": "worker", "Labels": {"ssd": "true", "old": "", "swarm.drain.order": "x"}}
    changes = FILTERS["swarm_node_changes"]
    assert changes(spec, "worker", {"ssd": True, "a": 1}) == ["--label-add=a=1", "--label-rm=old"]
    assert changes(spec, "manager", None) == ["--role=manager"]


def test_options_are_written_as_toml():
    """Lists and tables may contain each other."""
    value = [{"a-b": 'x"\n', "c": [True, 0.5]}]
    assert tomllib.loads(f"x = {FILTERS['swarm_toml'](value)}") == {"x": value}


def test_a_host_needs_an_address():
    """A firewall cannot use a name."""
    with pytest.raises(ValueError, match="set swarm_address for a"):
        FILTERS["swarm_addresses"](["a"], {"a": {"ansible_host": "a.example"}})


def test_the_firewall_knows_the_ports_and_links_of_the_daemon():
    """The playbooks cannot import them."""
    known = yaml.load((COMMON / "vars/main.yml").read_text(), yaml.BaseLoader)
    own = Instance()
    assert known["common_links"] == [own.bridge, own.mesh_link, *own.tunnel_links, *own.proxy_links]
    assert known["common_node_ports"] == [
        f"{MANAGER_PORT}-{MANAGER_PORT + 1}/tcp",
        f"{own.data_path_port}-{max(tunnel_ports(own.data_path_port))}/udp",
    ]


def test_every_setting_is_in_the_documents():
    """And the table there has no other."""
    settings = re.findall(r"(swarm_\w+) \| default", (COMMON / "defaults/main.yml").read_text())
    rows = re.findall(r"^\| `(swarm_\w+)`", (ROOT / "docs/ansible.md").read_text(), re.MULTILINE)
    assert sorted(rows) == sorted(settings)
