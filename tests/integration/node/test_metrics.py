"""What a real node tells Prometheus, and the files in `packaging` that are made for it."""

import json
import re
import subprocess

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from manager.alerts.metrics import build_alert_family
from manager.certificates.reports import certificate_families
from manager.store import View
from tests.integration.node.conftest import running_node
from tests.support.packages import ROOT

ADDRESS = "127.0.0.1:9323"
# Words of the query language, which stand where names of figures may stand.
_WORDS = {"and", "or", "unless", "by", "on", "bool", "without", "ignoring", "group_left"}


def scrape(node):
    """Read the page on its own address, as Prometheus does; map names to samples."""
    curl = ("curl", "--silent", "--fail", "--max-time", "20", f"http://{ADDRESS}/metrics")
    text = node.host.exec(*curl).stdout
    return {
        sample.name: [one for one in family.samples if one.name == sample.name]
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def value(found, name, **labels):
    """Return the only figure of a name with these labels."""
    [one] = [s.value for s in found.get(name, []) if labels.items() <= s.labels.items()]
    return one


def names_in(query):
    """Return the names of figures in a query: what is no label, function, word or number."""
    query = re.sub(r'"[^"]*"', "", query)
    query = re.sub(r"\{[^}]*\}|\[[^]]*\]", "", query)
    query = re.sub(r"\b(by|on|without|ignoring|group_left)\s*\([^)]*\)", "", query)
    names = re.findall(r"[a-z_][a-z0-9_]*\b(?!\s*\()", re.sub(r"\b[0-9.]+\b", "", query))
    return set(names) - _WORDS


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ('sum by (le) (rate(a_total{job=~"$job"}[5m])) > 0.5', {"a_total"}),
        ("(a < b) and on (instance) c == 1 or vector(0)", {"a", "b", "c"}),
        ("scalar(max(a{x='y'})) - time()", {"a"}),
    ],
)
def test_names_are_found_in_queries(query, names):
    """Otherwise the test of the dashboard could not fail."""
    assert names_in(query) == names


@pytest.fixture(scope="module")
def watched_node(rootfs):
    """A manager that serves its figures, with a service that asks for a name again and again."""
    with running_node(rootfs, "--metrics-addr", ADDRESS) as node:
        node.init()
        node.docker("network", "create", "--driver", "overlay", "inner")
        node.create("web", "--replicas", "2", "--network", "inner", "--limit-memory", "64M",
                    command=("sh", "-c", "nslookup web; nslookup web; sleep 1000"))  # fmt: skip
        node.wait_running("web", 2)
        yield node


@pytest.mark.capability("metrics")
def test_a_manager_tells_what_runs_and_how_fast(watched_node, eventually):
    """Each part of the node has its figures, and they agree with what the API shows."""
    node = watched_node
    asked = eventually(
        lambda: (f := scrape(node)) and value(f, "swarm_dns_queries_total") >= 4 and f
    )
    assert value(asked, "swarm_manager_services_total") == 1
    assert value(asked, "swarm_manager_tasks_total", state="running") == 2
    assert value(asked, "swarm_manager_nodes", state="ready") == 1
    assert value(asked, "swarm_service_desired_tasks", service="web") == 2
    assert value(asked, "swarm_service_running_tasks", service="web") == 2
    for name in ("scheduler_latency", "dispatcher_latency", "dispatcher_scheduling_delay"):
        assert value(asked, f"swarm_{name}_seconds_count") == 2, name
    assert value(asked, "swarm_manager_leader") == value(asked, "swarm_raft_has_leader") == 1
    assert value(asked, "swarm_raft_applied_index") == value(asked, "swarm_raft_last_index") > 0
    assert value(asked, "swarm_raft_transaction_latency_seconds_count") > 5
    assert value(asked, "swarm_overlay_networks") == 2
    assert value(asked, "swarm_overlay_endpoints") == 2
    assert value(asked, "swarm_overlay_virtual_addresses") == 1

    service = {"container_label_com_docker_swarm_service_name": "web"}
    found = {one.labels["name"] for one in asked["container_memory_usage_bytes"]}
    assert found == {one.name for one in node.api.containers.list()}
    for name in ("cpu_usage_seconds_total", "memory_working_set_bytes", "processes"):
        samples = asked[f"container_{name}"]
        assert [one.value > 0 and service.items() <= one.labels.items() for one in samples] == [
            True,
            True,
        ]
    limits = {one.value for one in asked["container_spec_memory_limit_bytes"]}
    assert limits == {64 * 2**20}
    assert any(one.value > 0 for one in asked["container_network_transmit_bytes_total"])


def test_what_other_programs_change_is_counted(watched_node, eventually):
    """An operator sees that somebody works against the daemon."""
    assert value(scrape(watched_node), "swarm_network_repairs_total") == 0
    watched_node.host.exec("nft", "delete", "table", "ip", "swarm")
    eventually(lambda: value(scrape(watched_node), "swarm_network_repairs_total") > 0)


def test_the_dashboard_and_the_alerts_use_figures_that_exist(watched_node):
    """A name that was changed here is changed there, too."""
    with_proxy = {family.name for family in certificate_families(View.empty(), 0)}
    with_alerts = {build_alert_family(View.empty(), (), 0).name}
    known = scrape(watched_node).keys() | with_proxy | with_alerts
    dashboard = json.loads((ROOT / "packaging/grafana-dashboard.json").read_text())
    rules = yaml.safe_load((ROOT / "packaging/prometheus-alerts.yml").read_text())
    queries = [t["expr"] for panel in dashboard["panels"] for t in panel.get("targets", ())]
    queries += [rule["expr"] for group in rules["groups"] for rule in group["rules"]]
    assert len(queries) > 40
    unknown = {name for query in queries for name in names_in(query)} - known
    assert unknown == set()


def test_nothing_secret_is_told(watched_node):
    """The page has no environment, no command, no token and no content of a secret."""
    node = watched_node
    node.docker("secret", "create", "password", "-", stdin="very-hidden")
    node.create(
        "db", "--env", "TOKEN=very-hidden", "--secret", "password", "--label", "x=very-hidden"
    )
    node.wait_running("db", 1)
    tokens = node.api.swarm.attrs["JoinTokens"].values()
    page = subprocess.run(
        ["curl", "--silent", "--unix-socket", str(node.host.socket), "http://x/metrics"],
        capture_output=True, text=True, check=True, timeout=30,
    ).stdout  # fmt: skip
    assert 'service="db"' in page
    assert [text for text in ("very-hidden", "password", *tokens) if text in page] == []
