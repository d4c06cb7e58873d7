"""The cluster's image store, on three managers and a worker. The last tests take the lab apart."""

import hashlib
import json
import os
import sys
from functools import partial

import docker
import pytest

from lab.image import make_rootfs_tar
from tests.integration.cluster.conftest import PORT
from tests.support.livefiles import stat_files
from tests.support.repetitions import choose_count

pytestmark = pytest.mark.long

MANAGERS = ("m1", "m2", "m3")
NODES = (*MANAGERS, "w1")
POWER_CUTS = choose_count(1, 10)
FAST = ("--init", "--update-parallelism", "0", "--update-monitor", "1ms")
ASK = """
import http.client, ssl, sys
folder, address, method, path = sys.argv[1:]
context = ssl.create_default_context(cafile=f"{folder}/swarm-root-ca.crt")
context.check_hostname = False
context.load_cert_chain(f"{folder}/swarm-node.crt", f"{folder}/swarm-node.key")
connection = http.client.HTTPSConnection(address, context=context)
connection.request(method, path, sys.stdin.buffer.read() or None)
response = connection.getresponse()
print(response.status, len(response.read()))
"""


@pytest.fixture(scope="module")
def cluster(make_cluster):
    """The lab."""
    return make_cluster("imgs", 3, 1, is_formed=True)


@pytest.fixture
def make_image(cluster, tmp_path):
    """Import an image whose page has a text on one node; return the digest of its layer."""

    def make(host, name, page):
        make_rootfs_tar(tmp_path / "rootfs.tar", page=page)
        cluster.docker(host, "import", "-c", 'CMD ["sleep", "999"]', tmp_path / "rootfs.tar", name)
        return cluster.api(host, "GET", f"/images/{name}/json")["RootFS"]["Layers"][0]

    return make


def publish(cluster, host, name):
    """Publish an image; return its digest."""
    return cluster.api(host, "POST", f"/imagestore/v1/publish?name={name}")["Digest"]


def stored(cluster, host="m1"):
    """Return the store's images by digest."""
    return {row["Digest"]: row for row in cluster.api(host, "GET", "/imagestore/v1/images")}


def image_of(cluster, service, host="m1"):
    """Return the image in a service's spec."""
    spec = cluster.api(host, "GET", f"/services/{service}")["Spec"]
    return spec["TaskTemplate"]["ContainerSpec"]["Image"]


def tasks_of(cluster, service, host="m1"):
    """Return a service's tasks."""
    return cluster.api(
        host, "GET", "/tasks?filters=" + json.dumps({"service": [service]}).replace(" ", "")
    )


def running(cluster, service, host="m1"):
    """Return the IDs of the running tasks that have the service's present image."""
    image = image_of(cluster, service, host)
    return {
        task["ID"]
        for task in tasks_of(cluster, service, host)
        if task["Status"]["State"] == task["DesiredState"] == "running"
        and task["Spec"]["ContainerSpec"]["Image"] == image
    }


def pages(cluster, service, count, eventually):
    """Wait for a service's tasks; return the pages in their containers."""
    eventually(lambda: len(running(cluster, service)) == count, what=f"the tasks of {service}")
    return {
        cluster.docker(
            "m1", "exec", task["Status"]["ContainerStatus"]["ContainerID"], "cat", "/www/index.html"
        ).stdout
        for task in tasks_of(cluster, service)
        if task["ID"] in running(cluster, service)
    }


def blob(cluster, host, digest):
    """Return the path of a manager's copy of a blob."""
    return cluster.host(host).state / "blobs/sha256" / digest.removeprefix("sha256:")


def is_intact(cluster, host, digest):
    """Tell whether a manager has a blob with the right content."""
    try:
        return (
            f"sha256:{hashlib.sha256(blob(cluster, host, digest).read_bytes()).hexdigest()}"
            == digest
        )
    except FileNotFoundError:
        return False


def have_intact(cluster, hosts, *digests):
    """Tell whether each of some managers has each of some blobs."""
    return all(is_intact(cluster, host, digest) for host in hosts for digest in digests)


def everywhere(cluster, digest, eventually, host="m1"):
    """Wait until all managers have an image."""
    eventually(lambda: len(stored(cluster, host)[digest]["Copies"]) == len(MANAGERS), what="copies")


@pytest.mark.capability("cluster image store")
def test_published_image_runs_everywhere_and_follows_updates(cluster, make_image, eventually):
    """The service is pinned, so only a deployment changes it, and a rollback brings it back."""
    make_image("m2", "shop:1", "one")
    line = cluster.swarm("m2", "image", "publish", "shop:1").stdout
    first = line.split()[-1]
    assert line.startswith("shop:1 is in the cluster's image store, on ")
    created = cluster.docker(
        "m3", "service", "create", "-d", "--name", "shop", "--mode", "global", *FAST, "shop:1"
    )
    assert created.stderr == f"image shop:1: using the cluster's image store ({first})\n"
    assert pages(cluster, "shop", 4, eventually) == {"one"}
    tasks = running(cluster, "shop")

    assert publish(cluster, "m2", "shop:1") == first
    cluster.swarm("m1", "service", "update", "-d", "--image", "shop:1", "shop")
    make_image("m1", "shop:1", "two")
    differs = cluster.swarm("m1", "service", "update", "-d", "--image", "shop:1", "shop")
    assert "run: swarm image publish shop:1" in differs.stderr
    second = publish(cluster, "m1", "shop:1")
    cluster.docker("m1", "service", "update", "-d", "--label-add", "a=b", "shop")
    assert (image_of(cluster, "shop"), running(cluster, "shop")) == (f"shop:1@{first}", tasks)

    client = docker.DockerClient(f"unix://{cluster.host('m3').socket}")
    try:
        client.services.get("shop").update(image="shop:1")
    finally:
        client.close()
    assert image_of(cluster, "shop") == f"shop:1@{second}"
    assert pages(cluster, "shop", 4, eventually) == {"two"}
    listed = cluster.swarm(
        "m3", "image", "ls", "--cluster", "--format", "{{.Tag}} {{.Users}}", "shop"
    )
    assert listed.stdout.splitlines() == ["1 shop", "<none> (rollback: shop)"]

    cluster.docker("m2", "service", "rollback", "-d", "shop")
    assert pages(cluster, "shop", 4, eventually) == {"one"}
    cluster.docker("m1", "service", "rm", "shop")


@pytest.fixture(scope="module")
def unnamed_layer(cluster, eventually, tmp_path_factory):
    """The layer of an image that has lost its name. Its grace period passes during other tests."""
    rootfs = tmp_path_factory.mktemp("unnamed") / "rootfs.tar"
    for name in ("lasting:1", "garbage:1"):
        make_rootfs_tar(rootfs, page=name)
        cluster.docker("m3", "import", rootfs, name)
        everywhere(cluster, publish(cluster, "m3", name), eventually)
    removed = cluster.swarm("m2", "image", "rm", "--cluster", "garbage:1")
    assert removed.stdout == "Untagged: garbage:1\n"
    return cluster.api("m3", "GET", "/images/garbage:1/json")["RootFS"]["Layers"][0]


@pytest.mark.usefixtures("unnamed_layer")
def test_a_removed_name_is_gone(cluster):
    """Removing it again is an error."""
    again = cluster.swarm("m2", "image", "rm", "--cluster", "garbage:1", check=False)
    assert "No such image in the cluster's store: garbage:1" in again.stderr


def test_both_clients_deploy_stacks_and_revisions_keep_images(
    cluster, make_image, eventually, tmp_path
):
    """The clients agree on the spec, so changing the client restarts nothing."""
    file = tmp_path / "stack.yml"
    file.write_text("services: {web: {image: site, init: true}}")
    make_image("m1", "site", "one")
    first = publish(cluster, "m1", "site")
    deployed = cluster.swarm("m2", "stack", "deploy", "-d", "-c", file, "site")
    assert f"using the cluster's image store ({first})" in deployed.stdout + deployed.stderr
    assert pages(cluster, "site_web", 1, eventually) == {"one"}
    tasks = running(cluster, "site_web")
    again = cluster.docker("m3", "stack", "deploy", "-d", "-c", file, "site")
    assert "could not be accessed" not in again.stderr
    assert (image_of(cluster, "site_web"), running(cluster, "site_web")) == (
        f"site:latest@{first}",
        tasks,
    )

    make_image("m1", "site", "two")
    second = publish(cluster, "m1", "site")
    cluster.swarm("m2", "stack", "deploy", "-d", "--resolve-image", "never", "-c", file, "site")
    assert image_of(cluster, "site_web") == f"site:latest@{first}"
    cluster.swarm("m2", "stack", "deploy", "-d", "-c", file, "site")
    assert image_of(cluster, "site_web") == f"site:latest@{second}"
    assert "site#1" in stored(cluster)[first]["Rollbacks"]
    cluster.swarm("m3", "stack", "rollback", "-d", "site")
    assert image_of(cluster, "site_web") == f"site:latest@{first}"
    cluster.swarm("m1", "stack", "rm", "site")


def test_local_images_stay_local_until_published_and_deployed(cluster, make_image, eventually):
    """The image is on the worker, from which a manager then takes it."""
    make_image("w1", "own:1", "own")
    options = ("-d", "--no-resolve-image", "--init", "--constraint", "node.hostname==w1")
    cluster.swarm("m1", "service", "create", "--name", "own", *options, "own:1")
    assert pages(cluster, "own", 1, eventually) == {"own"}
    assert "this node is a worker" in cluster.refused(
        "w1", "POST", "/imagestore/v1/publish?name=own:1"
    )
    assert "No such image" in cluster.refused("m2", "POST", "/imagestore/v1/publish?name=own:1")
    cluster.docker("w1", "tag", "own:1", "registry.example/own:1")
    hosted = cluster.swarm(
        "m2", "image", "publish", "--node", "w1", "registry.example/own:1", check=False
    )
    assert "belongs to the registry registry.example" in hosted.stderr

    digest = cluster.swarm("m2", "image", "publish", "--node", "w1", "own:1").stdout.split()[-1]
    cluster.swarm("m1", "service", "scale", "-d", "own=2")
    assert image_of(cluster, "own") == "own:1"
    moved = ("--constraint-rm", "node.hostname==w1", "--constraint-add", "node.hostname==m3")
    cluster.swarm(
        "m1", "service", "update", "-d", *moved, "--replicas", "1", "--image", "own:1", "own"
    )
    assert image_of(cluster, "own") == f"own:1@{digest}"
    assert pages(cluster, "own", 1, eventually) == {"own"}
    cluster.docker("m1", "service", "rm", "own")


def test_a_worker_reads_only_the_blobs_of_its_tasks(cluster, make_image, eventually):
    """It cannot set a name or describe an image either."""
    needed, other = make_image("m1", "needed", "needed"), make_image("m1", "other", "other")
    images = {needed: publish(cluster, "m1", "needed"), other: publish(cluster, "m1", "other")}
    options = ("-d", "--name", "needed", "--init", "--constraint", "node.hostname==w1")
    cluster.docker("m1", "service", "create", *options, "needed")
    eventually(lambda: running(cluster, "needed"))
    worker, address = cluster.host("w1"), f"{cluster.host('m1').address}:{PORT}"

    def status(method, path):
        folder = str(worker.state / "certificates")
        command = (sys.executable, "-c", ASK, folder, address, method, f"/imagestore/v1/{path}")
        return worker.exec(*command).stdout.split()[0]

    assert status("GET", f"blobs/{needed}?image={images[needed]}") == "200"
    assert status("GET", f"blobs/{other}?image={images[other]}") == "403"
    assert status("GET", f"blobs/{other}?image={images[needed]}") == "403"
    for method, path in (
        ("POST", "changes"),
        ("POST", "publish?name=x"),
        ("GET", "export?name=other"),
    ):
        assert status(method, path) == "403"
    assert "only the nodes" in cluster.refused("m1", "GET", f"/imagestore/v1/blobs/{needed}")


def test_damaged_blobs_are_replaced_from_other_nodes(cluster, make_image, eventually):
    """The files keep their size and time, so only a reader of them can notice."""
    layer = make_image("m1", "fragile", "fragile")
    everywhere(cluster, publish(cluster, "m1", "fragile"), eventually)
    for host in ("m1", "m2"):
        path = blob(cluster, host, layer)
        before = path.stat()
        with path.open("r+b") as file:
            file.seek(before.st_size // 2)
            file.write(b"damage")
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    options = ("-d", "--name", "fragile", "--mode", "global", "--init")
    cluster.docker(
        "m1", "service", "create", *options, "--constraint", "node.hostname!=m1", "fragile"
    )
    assert pages(cluster, "fragile", 3, eventually) == {"fragile"}
    os.utime(blob(cluster, "m1", layer))  # If nobody has read this copy, the change gives it away.
    eventually(lambda: all(is_intact(cluster, host, layer) for host in MANAGERS), what="repair")
    own = cluster.host("m1").state / "images/blobs/sha256" / layer.removeprefix("sha256:")
    assert own.read_bytes() == blob(cluster, "m3", layer).read_bytes()
    cluster.docker("m1", "service", "rm", "fragile")


@pytest.mark.parametrize("options", [(), ("--build-arg", "SOURCE_DATE_EPOCH=1000")])
def test_a_built_layer_that_is_damaged_everywhere_is_archived_again(
    cluster, eventually, tmp_path, options
):
    """The image and the build cache have the same file, and are repaired with it."""
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY . /app/\n")
    (tmp_path / "data").write_bytes(os.urandom(100_000))
    (tmp_path / "link").symlink_to("data")
    digest = cluster.swarm("m1", "build", *options, "-t", "hit", tmp_path).stdout.split()[-1]
    everywhere(cluster, digest, eventually)
    layer = json.loads(blob(cluster, "m1", digest).read_bytes())["layers"][0]["digest"]
    with blob(cluster, "m1", layer).open("r+b") as shared:
        for host in MANAGERS:
            with blob(cluster, host, layer).open("r+b") as file:
                file.seek(5000)
                file.write(b"damage")
        eventually(partial(have_intact, cluster, MANAGERS, layer), what="repair")
        if not options:  # With an epoch, the cache has another archive.
            assert shared.read() == blob(cluster, "m1", layer).read_bytes()


def test_a_large_built_layer_rests_compressed_and_once(cluster, eventually, tmp_path):
    """It can still be sent plain, saved, backed up, repaired and taken from the build cache."""
    make_rootfs_tar(tmp_path / "rootfs.tar", page="large")
    (tmp_path / "data").write_bytes(b"some text\n" * 800_000)
    (tmp_path / "Dockerfile").write_text(
        'FROM scratch\nADD rootfs.tar /\nCOPY data /\nCMD ["sleep", "999"]\n'
    )
    digest = cluster.swarm("m1", "build", "-t", "large", tmp_path).stdout.split()[-1]
    layer = json.loads(blob(cluster, "m1", digest).read_bytes())["layers"][-1]

    def large_files(host):
        files = stat_files(cluster.host(host).state)
        return [path.name for path, status in files.items() if status.st_size == layer["size"]]

    def compressed(host):
        plain = blob(cluster, host, layer["digest"])
        return plain.with_name(f"{plain.name}.{layer['size']}.gz")

    eventually(lambda: all(compressed(host).exists() for host in MANAGERS), what="compression")
    options = ("-d", "--name", "large", "--mode", "global", "--init")
    cluster.docker("m1", "service", "create", *options, "large")
    assert pages(cluster, "large", 4, eventually) == {"large"}
    eventually(lambda: not any(map(large_files, NODES)), what="the removal of the plain archives")
    cluster.docker("w1", "save", "-o", tmp_path / "saved", f"large@{digest}")
    assert (tmp_path / "data").read_bytes() in (tmp_path / "saved").read_bytes()

    worker, address = cluster.host("w1"), f"{cluster.host('m1').address}:{PORT}"
    path = f"/imagestore/v1/blobs/{layer['digest']}?image={digest}"
    as_older_node = (sys.executable, "-c", ASK, str(worker.state / "certificates"), address)
    assert worker.exec(*as_older_node, "GET", path).stdout == f"200 {layer['size']}\n"

    for host in MANAGERS:
        compressed(host).unlink()
    (tmp_path / "saved").unlink()
    cluster.docker("m1", "service", "rm", "large")
    eventually(lambda: all(compressed(host).exists() for host in MANAGERS), what="repair")
    eventually(lambda: cluster.docker("m1", "ps", "-aq", "-f", "name=large").stdout == "")
    image_id = cluster.api("m1", "GET", "/images/large/json")["Id"]
    cluster.docker("m1", "rmi", "--force", image_id)
    assert cluster.swarm("m1", "build", "-t", "large", tmp_path).stdout.split()[-1] == digest


def test_unused_images_are_collected(cluster, unnamed_layer, eventually):
    """Images with a name stay."""
    eventually(lambda: not any(blob(cluster, host, unnamed_layer).exists() for host in MANAGERS))
    assert "garbage:1" not in {row["LastName"] for row in stored(cluster).values()}
    assert ["lasting:1"] in [row["Names"] for row in stored(cluster).values()]


@pytest.mark.repeated
def test_no_image_is_lost_with_the_power_of_its_manager(cluster, eventually, tmp_path):
    """The managers take turns, so leaders are among them when this is repeated."""
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY data /\n")
    for count in range(POWER_CUTS):
        victim, *others = MANAGERS[count % 3 :] + MANAGERS[: count % 3]
        (tmp_path / "data").write_bytes(os.urandom(2 << 20))
        built = cluster.swarm(victim, "build", "-t", f"cut:{count}", tmp_path).stdout
        cluster.lab.kill(victim)
        assert "is in the cluster's image store" in built
        digest = built.split()[-1]
        layer = json.loads(blob(cluster, victim, digest).read_bytes())["layers"][0]["digest"]
        assert any(is_intact(cluster, host, layer) for host in others)
        # The lab keeps what was not synced, so do the worst that a power cut could.
        for path in (blob(cluster, victim, layer), blob(cluster, victim, digest)):
            path.unlink()
        eventually(partial(have_intact, cluster, others, layer, digest), within=30)
        cluster.lab.start(victim)
        eventually(partial(have_intact, cluster, [victim], layer, digest), within=30)
        everywhere(cluster, digest, eventually, victim)
    names = {name for row in stored(cluster).values() for name in row["Names"]}
    assert names >= {f"cut:{count}" for count in range(POWER_CUTS)}


def test_recovery_takes_blobs_from_a_backup_and_from_workers(
    cluster, make_image, eventually, tmp_path
):
    """Before that, a manager without a quorum publishes nothing."""
    kept, run = make_image("m1", "kept", "kept"), make_image("m1", "run", "run")
    digests = {name: publish(cluster, "m1", name) for name in ("kept", "run")}
    options = ("-d", "--name", "run", "--init", "--constraint", "node.hostname==w1")
    cluster.docker("m1", "service", "create", *options, "run")
    eventually(lambda: running(cluster, "run"))
    secret = ("--passphrase-file", "-")
    cluster.swarm("m2", "backup", "--images=false", *secret, tmp_path / "plain", data="sesame")
    cluster.swarm("m2", "backup", *secret, tmp_path / "full", data="sesame")
    assert b"/www" not in (tmp_path / "full").read_bytes()
    (tmp_path / "short").write_bytes((tmp_path / "full").read_bytes()[:-30])

    for host in ("m2", "m3"):
        cluster.lab.kill(host)
    assert "quorum" in cluster.refused("m1", "POST", "/imagestore/v1/publish?name=kept")

    def restore(name, *, check=True):
        address = ("--advertise-addr", cluster.host("m1").address)
        return cluster.swarm(
            "m1", "restore", *address, *secret, tmp_path / name, data="sesame", check=check
        )

    def lose_everything():
        cluster.swarm("m1", "leave", "--force")
        cluster.swarm("m1", "image", "prune", "--all", "--force")
        for path in blob(cluster, "m1", kept).parent.iterdir():
            path.unlink()

    lose_everything()
    assert "corrupt or incomplete" in restore("short", check=False).stderr
    assert (cluster.state("m1"), list(blob(cluster, "m1", kept).parent.iterdir())) == (
        "inactive",
        [],
    )
    assert "Restored from the backup" in restore("full").stdout
    eventually(lambda: all(row["Copies"] == ["m1"] for row in stored(cluster).values()))
    assert is_intact(cluster, "m1", kept)

    lose_everything()
    restore("plain")
    cluster.swarm("w1", "rejoin", f"{cluster.host('m1').address}:{PORT}")
    eventually(lambda: stored(cluster)[digests["run"]]["Copies"] == ["m1"])
    assert is_intact(cluster, "m1", run)
    listed = cluster.swarm("m1", "image", "ls", "--cluster", "--format", "{{.Copies}}", "kept")
    assert listed.stdout == "0/1 missing\n"
    assert "missing on all managers" in cluster.swarm("m1", "doctor", check=False).stdout
