"""Networks of the cluster by the stock client: made, listed, refused and removed."""

import json


def inspect(node, name):
    """Return a network as the client has it."""
    return json.loads(node.docker("network", "inspect", name).stdout)[0]


def names(node, *options):
    """List the names of networks."""
    return node.docker("network", "ls", "--format", "{{.Name}}", *options).stdout.split()


def test_a_swarm_has_its_networks(idle_node, eventually):
    """`ingress` and `docker_gwbridge` are there as soon as the swarm is; before it neither is."""
    assert names(idle_node) == ["bridge", "host", "none"]
    idle_node.init()
    wanted = ["bridge", "docker_gwbridge", "host", "ingress", "none"]
    eventually(lambda: names(idle_node) == wanted, what="both networks")
    ingress = inspect(idle_node, "ingress")
    assert (ingress["Ingress"], ingress["Scope"], ingress["Driver"]) == (True, "swarm", "overlay")
    assert ingress["IPAM"]["Config"] == [{"Subnet": "10.80.0.0/24", "Gateway": "10.80.0.1"}]


def test_a_network_made_fifty_times(shared_node):
    """Removed and made again under the same name at once, it never fails."""
    node = shared_node
    for _ in range(50):
        node.api.networks.create("app", driver="overlay").remove()
    assert "app" not in names(node)


def test_what_cannot_be_is_refused_with_the_remedy(shared_node):
    """Each refusal names the thing."""
    node = shared_node
    made = node.docker("network", "create", "-d", "overlay", "--subnet", "10.5.0.0/24", "one")
    assert inspect(node, "one")["Id"] == made.stdout.strip()
    for arguments, said in (
        (("-d", "overlay", "one"), "network with name one already exists"),
        (("-d", "overlay", "--subnet", "10.5.0.0/16", "two"), "overlaps with 10.5.0.0/24"),
        (("-d", "overlay", "--subnet", "10.6.0.1/24", "two"), "did you mean 10.6.0.0/24"),
        (("-d", "overlay", "--ingress", "two"), "is already the ingress network"),
        (("-d", "overlay", "host"), "choose another name"),
        (("-d", "weave", "two"), "use overlay"),
    ):
        refused = node.docker("network", "create", *arguments, check=False)
        assert refused.returncode != 0
        assert said in refused.stderr, refused.stderr


def test_verbose_shows_who_is_on_a_network(shared_node, eventually):
    """Each service with its address, and its tasks with theirs and their node's."""
    node = shared_node
    node.docker("network", "create", "-d", "overlay", "--subnet", "10.7.0.0/24", "app")
    node.create("web", "--detach", "--network", "app", "--replicas", "2")

    def tasks():
        (shown,) = json.loads(node.docker("network", "inspect", "-v", "app").stdout)
        web = shown["Services"]["web"]
        assert web["VIP"].startswith("10.7.0.")
        here = {
            (one["EndpointID"], one["IPv4Address"].partition("/")[0])
            for one in shown["Containers"].values()
        }
        there = {(task["EndpointID"], task["EndpointIP"]) for task in web["Tasks"]}
        return web["Tasks"] if len(there) == 2 and here == there else None

    found = eventually(tasks, what="both tasks")
    assert {task["Name"].rpartition(".")[0] for task in found} == {"web.1", "web.2"}
    assert "Services" not in inspect(node, "app")
    node.docker("service", "rm", "web")
