"""The routes /uses/v1 name each user of an object, and foretell what the API then answers."""

import json

import pytest

from tests.support.mockregistry import layer

from .cluster import open_cluster
from .models.imagestore import install_store
from .models.web import send_request
from .play import Player

OURS, THEIRS = "/Shared/ours", "/Shared/theirs"
_ROLES = {"member": ("full-control", OURS), "viewer": ("view-only", "/")}


class Site:
    """A cluster with an administrator and the accounts of `_ROLES`."""

    def __init__(self, cluster):
        self.cluster, self._headers = cluster, {}
        for path in (OURS, THEIRS):
            self.run(f"collection create {path}")
        for name, (role, path) in _ROLES.items():
            self.run(f"user create {name}")
            self.run(f"grant create --subject {name} --role {role} --collection {path}")
            token = self.run(f"token create {name} --user {name}").strip()
            self._headers[name] = {"Authorization": f"Bearer {token}"}

    def run(self, line, text=""):
        """Run an administrator's command."""
        return self.cluster.require("n1", line, text)

    def create(self, name, options, collection=OURS, image="web:1"):
        """Create a service, and wait until it runs."""
        resolve = "--no-resolve-image" * (image == "web:1")
        self.run(
            f"service create -d {resolve} --name {name} --collection {collection} {options} {image}"
        )
        self.cluster.wait(10)

    def send(self, caller, method, path, body=None):
        """Return the status and the JSON of a response."""
        origin = f"https://{self.cluster.hosts['n1'].address}:8443"
        url = f"{'http://n1' if caller == 'admin' else origin}{path}"
        data = body and json.dumps(body)
        headers = {"Content-Type": "application/json", **self._headers.get(caller, {})}
        response = send_request(self.cluster, method, url, data, headers)
        return response.status, json.loads(response.body or "null")

    def find_id(self, path):
        """Return the ID of an object."""
        found = self.send("admin", "GET", path)[1]
        return found.get("ID") or found["Id"]

    def read(self, caller, kind, key):
        """Return the use of an object, which its list has too."""
        (use,) = self.send(caller, "GET", f"/uses/v1/{kind}s?id={key}")[1]
        (listed,) = (r for r in self.send(caller, "GET", f"/uses/v1/{kind}s")[1] if r["ID"] == key)
        others = {verb: text for verb, text in use["Refusals"].items() if verb != "update"}
        assert listed == use | {"Refusals": others}
        assert caller != "member" or "private" not in json.dumps(use)
        return use

    def list_users(self, caller, kind, key):
        """Return the notes of each user by its name, and the number of hidden users."""
        use = self.read(caller, kind, key)
        return {user["Name"]: user["Notes"] for user in use["Users"]}, use["Hidden"]

    def remove(self, caller, kind, key, path):
        """Try a removal, which must end as foretold. Return its error; "" if it has none."""
        foretold = self.read(caller, kind, key)["Refusals"].get("remove", "")
        status, body = self.send(caller, "DELETE", path)
        error = body["message"] if status >= 400 else ""
        # The gate words a denial in its own way.
        assert error.partition(" on ")[0] == foretold.partition(" on ")[0]
        assert status == 403 or error == foretold
        return error


@pytest.fixture
def site():
    """A manager and two workers."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 2 grant replica")
        with install_store(cluster):
            yield Site(cluster)


def test_secret_is_used_by_tasks_routes_and_paused_updates(site):
    """A member may not change what a service with more rights runs."""
    site.run(f"secret create --collection {OURS} key -", f"ann:$5$salt${'a' * 43}")
    key = site.find_id("/secrets/key")
    site.create("idle", "--secret key")
    site.run("service stop -d idle")
    site.create("gate", "--route gate.example.com:80,auth=key")
    site.create("stuck", "--secret key")
    site.run("service update -d --no-resolve-image --secret-rm key --image crash:1 stuck")
    site.cluster.wait(30)
    assert "update" not in site.read("member", "secret", key)["Refusals"]
    site.create("private", "--secret key --cap-add SYS_ADMIN", THEIRS)
    users = {"gate": ["route gate.example.com"], "idle": [], "stuck": ["paused update"]}
    assert site.list_users("member", "secret", key) == (users, 1)
    assert site.list_users("admin", "secret", key) == (users | {"private": []}, 0)
    found = site.send("member", "GET", "/secrets/key")[1]
    path = f"/secrets/key/update?version={found['Version']['Index']}"
    status, body = site.send("member", "POST", path, found["Spec"] | {"Data": "eA=="})
    foretold = site.read("member", "secret", key)["Refusals"]["update"]
    assert (status, body["message"]) == (403, foretold)
    for name in ("private", *users):
        assert "is in use" in site.remove("member", "secret", key, "/secrets/key")
        site.run(f"service rm {name}")
    assert "access denied" in site.remove("viewer", "secret", key, "/secrets/key")
    assert not site.remove("member", "secret", key, "/secrets/key")


def test_network_is_used_by_services_paused_updates_and_ports(site):
    """A prune leaves the network of a paused update, and built-in networks stay."""
    site.run(f"network create -d overlay --collection {OURS} back")
    key = site.find_id("/networks/back")
    site.create("stuck", "--network back -p 8099:80")
    site.run("service update -d --no-resolve-image --network-rm back --image crash:1 stuck")
    site.cluster.wait(30)
    assert "back" not in site.run("network prune -f")
    site.create("private", "--network back", THEIRS)
    assert site.list_users("member", "network", key) == ({"stuck": ["paused update"]}, 1)
    ingress = site.find_id("/networks/ingress")
    assert site.list_users("admin", "network", ingress)[0]["stuck"] == ["published port"]
    assert "is in use" in site.remove("admin", "network", ingress, "/networks/ingress")
    host = site.find_id("/networks/host")
    assert "pre-defined" in site.remove("admin", "network", host, "/networks/host")
    for name in ("private", "stuck"):
        assert "is in use" in site.remove("member", "network", key, "/networks/back")
        site.run(f"service rm {name}")
    assert "access denied" in site.remove("viewer", "network", key, "/networks/back")
    assert not site.remove("member", "network", key, "/networks/back")


def test_volume_and_node_name_their_services(site):
    """A stopped service is a user, but only a container keeps a local volume from removal."""
    site.create("db", "--constraint node.hostname==n2 --mount source=rows,target=/rows")
    site.create("private", "--constraint node.hostname==n2", THEIRS)
    node = site.find_id("/nodes/n2")
    key, path = f"{node}/rows", "/volumes/rows?node=n2"
    users, hidden = site.list_users("member", "node", node)
    assert (users, hidden > 0) == ({"db": ["tasks", "volume rows"]}, True)
    for caller in ("admin", "member"):
        assert site.list_users(caller, "volume", key) == ({"db": []}, 0)
        error = site.remove(caller, "volume", key, path)
        assert error == "remove rows: volume is in use - [service db]"
    site.run("service stop -d db")
    site.cluster.wait(15)
    assert site.list_users("member", "volume", key) == ({"db": []}, 0)
    assert "access denied" in site.remove("viewer", "volume", key, path)
    assert not site.remove("member", "volume", key, path)

    assert "access denied" in site.remove("member", "node", node, "/nodes/n2?force=1")
    manager = site.find_id("/nodes/n1")
    assert "demoted" in site.remove("admin", "node", manager, "/nodes/n1?force=1")
    assert "last manager" in site.read("admin", "node", manager)["Refusals"]["role"]
    site.run("service rm private")
    site.run("grant create --subject member --role full-control --collection /Shared")
    assert site.read("member", "node", node)["Refusals"].keys() == {"role"}
    assert not site.remove("member", "node", node, "/nodes/n2?force=1")


def test_replicated_volume_counts_hidden_services(site):
    """Its services keep it also while they are stopped."""
    site.run(f"volume create --collection {OURS} -d replicated -o size=256M rows")
    site.create("db", "--mount source=rows,target=/rows")
    site.create("private", "--replicas 0 --mount source=rows,target=/rows", "/")
    assert site.list_users("member", "volume", "rows") == ({"db": []}, 1)
    error = site.remove("member", "volume", "rows", "/volumes/rows")
    assert error == "remove rows: volume is in use - [service db, 1 that you cannot see]"


def test_image_is_used_by_services_and_kept_for_rollbacks(site):
    """None of them keeps its name from being removed."""
    for tag in ("shop:1", "shop:2"):
        (archive := site.cluster.root / "image.tar").write_bytes(layer({tag: b""}))
        site.run(f"""image import -c 'CMD ["/web"]' {archive} {tag}""")
        site.run(f"image move --collection {OURS} {tag}")
        site.run(f"image publish {tag}")
    file = site.cluster.root / "compose.yaml"
    for tag in ("shop:1", "shop:2"):
        file.write_text(json.dumps({"services": {"web": {"image": tag}}}))
        site.run(f"stack deploy -d --collection {OURS} -c {file} tea")
        site.cluster.wait(20)
    site.create("private", "", THEIRS, "shop:1")
    users = {"tea_web": ["rollback"], "tea": ["revision 1"]}
    assert site.list_users("member", "image", "shop:1") == (users, 1)
    path = "/imagestore/v1/names/shop:1"
    assert "access denied" in site.remove("viewer", "image", "shop:1", path)
    assert not site.remove("member", "image", "shop:1", path)
