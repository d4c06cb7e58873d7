"""Images and builds of two teams, with the stock clients and their certificates."""

import time

import pytest

from tests.integration.cluster.conftest import eventually, make_cluster, rootfs  # noqa: F401
from tests.integration.cluster.test_build_clients import Clients, write
from tests.support.mockregistry import MockRegistry, busybox_layer, error, listener_in
from worker.images.registriesconf import REGISTRIES_VARIABLE

pytestmark = [pytest.mark.integration, pytest.mark.long]
LABEL = "com.docker.ucp.access.label"
CLIENTS = ("swarm", "buildx", "classic")


class User(Clients):
    """The clients of a user."""

    def __init__(self, cluster, directory, name):
        super().__init__(cluster, directory / name)
        self.bundle = directory / f"{name}-bundle"
        self.socket = f"tcp://{cluster.host('m1').address}:2377"
        cluster.swarm("m1", "client", "create", name, "--user", name, "-o", str(self.bundle))

    def command(self, client, *arguments):
        """Add the certificate, and run in the manager's network."""
        command, environment = super().command(client, *arguments)
        environment |= {"DOCKER_TLS_VERIFY": "1", "DOCKER_CERT_PATH": str(self.bundle)}
        network = ("nsenter", "-t", str(self.cluster.host("m1").init_pid), "--net")
        return [*network, *command], environment

    def docker(self, *arguments, **more):
        """Run the stock client."""
        return self.run("classic", *arguments, **more)

    def swarm(self, *arguments, **more):
        """Run `swarm`."""
        return self.run("swarm", *arguments, **more)


class Site:
    """A manager and a worker; alice works on /Shared/shop and may use /Shared/base, bob neither."""

    def __init__(self, cluster, directory, base):
        self.cluster = cluster
        self.root = Clients(cluster, directory / "root")
        self.admin("update", "--dispatcher-heartbeat", "20s")
        for name in ("shop", "base"):
            self.admin("collection", "create", f"/Shared/{name}")
        for name in ("alice", "bob"):
            self.admin("user", "create", name)
        self.admin("role", "create", "use-images", "--action", "image.use")
        for role, name in (("restricted-control", "shop"), ("use-images", "base")):
            grant = ("--subject", "alice", "--role", role, "--collection", f"/Shared/{name}")
            self.admin("grant", "create", *grant)
        self.admin("image", "import", "--collection", "/Shared/base", base, "base:1")
        self.admin("image", "publish", "base:1")
        self.alice, self.bob = User(cluster, directory, "alice"), User(cluster, directory, "bob")
        self.bob.docker("import", "-m", "his own", base, "bobs:1")

    def admin(self, *arguments, **more):
        """Run `swarm` on the manager's socket."""
        return self.root.run("swarm", *arguments, **more)

    def outcome(self, service):
        """Return the state and the error of a service's first task, once it has one of them."""
        tasks = self.cluster.api("m1", "GET", f'/tasks?filters={{"service":["{service}"]}}')
        status = min(tasks, key=lambda task: task["CreatedAt"])["Status"] if tasks else {}
        is_decided = status.get("State") in {"complete", "failed", "rejected"}
        return (status["State"], status.get("Err", "")) if is_decided else None


@pytest.fixture(scope="module")
def site(make_cluster, rootfs, tmp_path_factory):  # noqa: F811
    """The cluster, for which Docker Hub is a closed port on its own loopback."""
    directory = tmp_path_factory.mktemp("site")
    rules = '[[registry]]\nprefix = "docker.io"\nlocation = "127.0.0.1:5097"\n'
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(REGISTRIES_VARIABLE, str(write(directory, {"rules": rules}) / "rules"))
        cluster = make_cluster("ai", 1, 1, is_formed=True)
    return Site(cluster, directory, rootfs)


def once(name, image, *command):
    """Return the command line for a service with one task, which runs once."""
    flags = ("--detach", "--restart-condition", "none", "--name", name)
    return ("service", "create", *flags, image, *command)


def test_only_its_owner_takes_a_name_below_an_organization(site, tmp_path):
    """By a build or by a tag. A member's build leaves the name free for a repository."""
    site.admin("org", "create", "acme")
    site.admin("team", "create", "acme/web")
    site.admin("team", "add", "acme/web", "alice")
    context = write(tmp_path, {"Dockerfile": "FROM scratch\nCOPY Dockerfile /\n"})
    for name in ("acme/site:1", "alice/site:1"):
        for command in (("build", "-t", name, context), ("tag", "bobs:1", name)):
            assert "belongs to" in site.bob.docker(*command, fails=True)
    site.alice.swarm("build", "-t", "acme/site:1", context)
    site.alice.swarm("repo", "create", "acme/site")
    site.alice.swarm("repo", "rm", "--force", "acme/site")
    site.alice.swarm("image", "rm", "acme/site:1")


@pytest.mark.capability("private images")
def test_a_teams_image_is_its_own(site, eventually, tmp_path):  # noqa: F811
    """Others cannot see, use or replace it, by any reference; a Dockerfile's label is no grant."""
    alice, bob = site.alice, site.bob
    text = f"FROM base:1\nLABEL {LABEL}=/Shared/Private/bob\nRUN echo shop >/said\n"
    context = write(tmp_path / "app", {"Dockerfile": text})
    alice.swarm("build", "--collection", "/Shared/shop", "-t", "shop:1", context)
    image = site.root.inspect("shop:1")
    assert image["Collection"] == "/Shared/shop"
    stored = site.cluster.api("m1", "GET", "/distribution/base:1/json")["Descriptor"]["digest"]
    for reference in ("shop:1", image["Id"], image["Id"][7:19]):
        for command in (("image", "inspect"), ("history",), ("save",), ("rmi",)):
            assert "No such image" in bob.docker(*command, reference, fails=True)
        assert "No such image" in bob.docker("tag", reference, "mine:1", fails=True)
    listed = bob.docker("images") + bob.docker("system", "df", "-v")
    assert {"shop", "base", "bobs"} & set(listed.split()) == {"bobs"}
    assert bob.swarm("image", "ls", "--cluster", "--quiet") == ""
    assert "No such image" in bob.swarm("image", "rm", "--cluster", "shop:1", fails=True)
    for command in (("tag", "bobs:1", "shop:1"), ("build", "-t", "shop:1", context)):
        assert "the image name shop:1 is taken: choose another\n" in bob.docker(
            *command, fails=True
        )
    text = f"FROM bobs:1\nCOPY --from={image['Id']} /said /\n"
    assert "cannot pull" in bob.swarm("build", "-", data=text.encode(), fails=True)

    alice.docker(*once("own", "shop:1", "grep", "shop", "/said"))
    assert eventually(lambda: site.outcome("own")) == ("complete", "")
    # The worker has the images now.
    bob.docker(*once("by-id", image["Id"], "true"))
    assert eventually(lambda: site.outcome("by-id"))[0] == "rejected"
    bob.docker(*once("by-digest", f"base@{stored}", "true"))
    assert eventually(lambda: site.outcome("by-digest"))[0] == "rejected"
    assert site.root.inspect("shop:1")["Id"] == image["Id"]


def test_an_archive_takes_no_name_of_the_store(site, tmp_path):
    """Otherwise its owner could not build that name on this manager any more."""
    archive = tmp_path / "image.tar"
    site.bob.docker("tag", "bobs:1", "elsewhere:1")
    site.bob.docker("save", "-o", archive, "elsewhere:1")
    site.bob.docker("rmi", "elsewhere:1")
    site.admin("image", "tag", "--collection", "/Shared/shop", "base:1", "elsewhere:1")
    site.admin("image", "publish", "elsewhere:1")
    site.admin("image", "rm", "elsewhere:1")
    assert "elsewhere:1 is taken" in site.bob.docker("load", "-i", archive, fails=True)


def test_use_is_checked_on_update_and_rollback(site, tmp_path):
    """After an administrator has moved the image away."""
    alice = site.alice
    site.admin("image", "tag", "--collection", "/Shared/shop", "base:1", "lent:1")
    context = write(tmp_path, {"Dockerfile": "FROM lent:1\nLABEL lent=1\n"})
    site.admin("build", "--collection", "/Shared/shop", "-t", "lent:2", context)
    alice.docker("service", "create", "-d", "--replicas", "0", "--name", "lent", "lent:2")
    site.admin("image", "move", "--collection", "/", "lent:2")
    denial = "lacks the permission image.use on image lent:2"
    assert denial in alice.docker("service", "update", "-d", "--env-add", "A=1", "lent", fails=True)
    alice.docker("service", "update", "-d", "--image", "base:1", "lent")
    assert denial in alice.docker("service", "rollback", "-d", "lent", fails=True)
    assert "No such image" in alice.docker("image", "inspect", "lent:2", fails=True)


def test_names_shadow_nothing_and_caches_need_proof(site, eventually):  # noqa: F811
    """A registry on the worker's loopback has a private image, and bob a tag of that name."""
    registry, name = MockRegistry(), "127.0.0.1:5099/app:1"
    registry.image("1", [busybox_layer()])
    denied = error(401, "UNAUTHORIZED", "log in", WWW_Authenticate='Basic realm="r"')
    registry.intercept = lambda request: None if "Authorization" in request.headers else denied
    site.bob.docker("tag", "bobs:1", name)
    assert "is used only there" in site.root.run(
        "classic", "create", "--pull=never", name, "true", fails=True
    )
    hosts = [site.cluster.host(host) for host in ("m1", "w1")]
    with (
        registry.serving(listener_in(hosts[0], 5099)),
        registry.serving(listener_in(hosts[1], 5099)),
    ):
        site.alice.docker("login", "-u", "me", "--password-stdin", "127.0.0.1:5099", data=b"secret")
        private = once("private", name, "/busybox", "true")
        site.alice.docker(*private[:2], "--with-registry-auth", "--no-resolve-image", *private[2:])
        assert eventually(lambda: site.outcome("private")) == ("complete", "")
        site.bob.docker(*once("borrowed", name, "/busybox", "true"))
        assert "requires credentials" in eventually(lambda: site.outcome("borrowed"))[1]
    site.alice.docker(*once("offline", name, "/busybox", "true"))
    assert eventually(lambda: site.outcome("offline"))[0] == "complete"


@pytest.mark.parametrize("client", CLIENTS)
def test_builds(site, client, tmp_path):
    """The label chooses the collection, and nothing reaches the node."""
    context = write(tmp_path / "app", {"Dockerfile": f"FROM base:1\nRUN echo {client} >/said\n"})
    label = ("--label", f"{LABEL}=/Shared/shop")
    site.alice.build(client, "-t", f"{client}:1", *label, context)
    assert site.root.inspect(f"{client}:1")["Collection"] == "/Shared/shop"
    output = site.bob.build(client, *label, context, fails=True)
    assert "bob lacks the permission build.create on collection /Shared/shop" in output
    needs = "needs the permission host.access"
    assert needs in site.alice.build(client, "--network", "host", context, fails=True)
    inner = MockRegistry()
    with inner.serving(listener_in(site.cluster.host("m1"), 5098)):
        for step in ("RUN --network=host true", "ADD http://127.0.0.1:5098/file /"):
            write(context, {"Dockerfile": f"FROM base:1\n{step}\n"})
            assert needs in site.alice.build(client, context, fails=True)
    assert inner.requests == []


def test_compose_and_stack_builds(site, tmp_path):
    """Compose builds for the default collection, and a stack for its own, whoever deploys it."""
    compose = "services:\n  app:\n    build: .\n    deploy: {replicas: 0}\n"
    write(tmp_path, {"Dockerfile": "FROM base:1\nENV A=1\n", "compose.yml": compose})
    site.alice.run("compose", "compose", "-p", "dev", "-f", tmp_path / "compose.yml", "build")
    assert site.root.inspect("dev-app")["Collection"] == "/Shared/Private/alice"
    # The name of the image moves along with the stack, out of her private collection.
    site.alice.swarm("stack", "deploy", "--detach", "-c", tmp_path / "compose.yml", "web")
    deploy = ("stack", "deploy", "--detach", "--collection", "/Shared/shop")
    site.alice.swarm(*deploy, "-c", tmp_path / "compose.yml", "web")
    site.admin("stack", "deploy", "--detach", "-c", tmp_path / "compose.yml", "web")
    listed = site.admin("image", "ls", "--cluster", "--format", "{{.Collection}}", "web*")
    assert listed.split() == ["/Shared/shop"]  # An image that has lost its name has none.


def test_cache_is_the_collections(site):
    """A step and a cache mount of one collection are nothing to another."""
    mount = "RUN --mount=type=cache,target=/c"
    steps = f"{mount} echo alices-step >/c/file\n"
    site.alice.swarm("build", "-", data=f"FROM base:1\n{steps}".encode())
    site.bob.swarm("build", "-", data=f"FROM bobs:1\n{mount} test ! -e /c/file\n".encode())

    def listed(user):
        return user.swarm("builder", "du", "--verbose")

    assert "alices-step" not in listed(site.bob) != listed(site.alice)
    assert "test ! -e" in listed(site.bob)
    site.bob.swarm("builder", "prune", "--all", "--force")
    assert "test ! -e" not in site.admin("builder", "du", "--verbose")
    assert "alices-step" in listed(site.alice)


@pytest.mark.parametrize("client", ["swarm", "buildx"])
def test_relayed_build(site, client, tmp_path):
    """On a labelled worker, the collection and the rights are the same."""
    context = write(tmp_path, {"Dockerfile": f"FROM base:1\nRUN echo far {client} >/said\n"})
    site.admin("node", "update", "--label-add", "swarm.builder=true", "w1")
    try:
        label = ("--label", f"{LABEL}=/Shared/shop")
        assert "from node w1" in site.alice.build(client, "-t", f"far-{client}", *label, context)
        assert site.root.inspect(f"far-{client}", "w1")["Collection"] == "/Shared/shop"
        assert f"far-{client}" in site.alice.swarm("image", "ls", "--cluster")
        assert "cannot pull base:1" in site.bob.build(client, context, fails=True)
    finally:
        site.admin("node", "update", "--label-rm", "swarm.builder", "w1")


def test_steps_reach_only_their_collection(site):
    """On the default bridge."""
    label = ("--label", f"{LABEL}=/Shared/shop")
    run = ("run", "-d", "--name", "server", *label, "base:1", "httpd", "-f", "-h", "/etc")
    site.root.run("classic", *run)
    networks = site.cluster.api("m1", "GET", "/containers/server/json")["NetworkSettings"]
    connect = f"nc -w 1 {networks['Networks']['bridge']['IPAddress']} 80 </dev/null"
    text = f"FROM base:1\nRUN until {connect}; do sleep 0.1; done\n"
    site.alice.swarm("build", *label, "-", data=text.encode())
    site.bob.swarm("build", "-", data=f"FROM bobs:1\nRUN ! {connect}\n".encode())


def test_containers_and_commit(site, tmp_path):
    """With Full Control and a place on the manager, hidden images and names stay out of reach."""
    site.admin("user", "create", "carol")
    for role, path in (("full-control", "/Shared/Private/carol"), ("scheduler", "/System")):
        site.admin("grant", "create", "--subject", "carol", "--role", role, "--collection", path)
    carol, hidden = User(site.cluster, tmp_path, "carol"), site.root.inspect("base:1")["Id"]
    for reference in ("base:1", hidden):
        assert "No such image" in carol.docker(
            "create", "--pull=never", reference, "true", fails=True
        )
    site.admin("image", "tag", "--collection", "/Shared/Private/carol", "base:1", "carols:1")
    carol.docker("create", "--name", "carols", "carols:1", "true")
    for name in ("base:1", "bobs:1"):
        assert f"{name} is taken: choose another" in carol.docker(
            "commit", "carols", name, fails=True
        )
    carol.docker("commit", "carols", "carols:2")
    assert site.root.inspect("carols:2")["Collection"] == "/Shared/Private/carol"
    text = b"FROM carols:2\nRUN true\n"
    carol.swarm("build", "--network", "host", "-", data=text)


def test_events(site):
    """Those of removed images, too."""
    site.bob.docker("tag", "bobs:1", "event:1")
    site.bob.docker("rmi", "event:1")
    events = ("events", "--since", "1", "--until", f"{time.time():.6f}", "--filter", "type=image")
    assert "untag event:1" in site.bob.docker(*events)
    assert "event:1" not in site.alice.docker(*events)
