"""Real daemons open what each release has stored. `tests/golden/state` has the recordings."""

import hashlib
import json
import platform
import tarfile

import pytest

from proto.levels import FEATURE_LEVEL
from tests.golden.state import recordings as since
from tests.golden.state.record import write_rootfs
from tests.golden.state.recordings import (
    BUSYBOX,
    HOSTS,
    NODE,
    PASSPHRASE,
    VOLUMES,
    Recording,
    assert_contains,
    list_releases,
    run_recorded_cluster,
)
from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.replication.conftest import list_snapshots, wait_for_copies
from tests.support.releases import RELEASES

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(platform.machine() != "x86_64", reason="the recorded images are for amd64"),
]
SHELL = f"type=bind,src={BUSYBOX},dst={BUSYBOX},readonly"


class Site:
    """A lab, and what a release has recorded."""

    def __init__(self, cluster, recording):
        self.cluster, self.recording = cluster, recording
        self.level, self.answers = recording.level, recording.read_answers()

    def swarm(self, line, *more, data=""):
        """Run a command on the manager."""
        return self.cluster.swarm("m1", *line.split(), *more, data=data).stdout

    def read(self, service, *paths, unlike=()):
        """Return files of a service's task, once there is one that is not among some."""

        def find_container():
            # Until its node reports, a task from before the power cut counts as running.
            hosts = {
                row["Id"]: host
                for host in HOSTS
                if self.cluster.host(host).socket.exists()
                for row in self.cluster.api(host, "GET", "/containers/json")
            }
            for task in self.cluster.list_running(service):
                container = task["Status"]["ContainerStatus"]["ContainerID"]
                if container in hosts and task["ID"] not in unlike:
                    return hosts[container], container
            return None

        try:
            host, container = eventually(find_container, what=f"a task of {service}")
            return self.cluster.docker(host, "exec", container, "cat", *paths).stdout
        except AssertionError as error:
            error.add_note(self.swarm(f"service ps --no-trunc {service}"))
            raise

    def list_tasks(self, service):
        """Return the IDs of a service's running tasks."""
        return [task["ID"] for task in self.cluster.list_running(service)]

    def run_image(self, host, image, *command):
        """Return the output of a new container."""
        options = ("--rm", "--pull=never", "--network=none", f"--mount={SHELL}")
        return self.cluster.docker(host, "run", *options, image, *command).stdout

    def import_image(self, *hosts):
        """Give empty nodes the image that was never in the cluster's store."""
        write_rootfs(rootfs := self.cluster.lab.data / "rootfs.tar")
        for host in hosts:
            self.cluster.docker(host, "import", str(rootfs), "app:1")

    def compare(self, host, url, key, *fields):
        """Check that a list still has each recorded row, with some of its fields."""
        rows = {row[key]: row for row in self.cluster.api(host, "GET", url)}
        for row in self.answers[host][url]:
            assert_contains(rows[row[key]], {field: row[field] for field in fields})

    def check_objects(self, *changed):
        """Compare the cluster's objects with the release's answers, except for some services."""
        eventually(lambda: self.cluster.has_level(FEATURE_LEVEL))
        assert self.cluster.api("m1", "GET", "/swarm")["ID"] == self.answers["m1"]["/swarm"]["ID"]
        services = {row["ID"]: row for row in self.cluster.api("m1", "GET", "/services")}
        for row in self.answers["m1"]["/services"]:
            if row["Spec"]["Name"] not in changed:
                assert_contains(services[row["ID"]]["Spec"], row["Spec"])
        if self.level >= since.STACKS:
            self.compare("m1", "/secrets", "ID", "Spec")
            self.compare("m1", "/configs", "ID", "Spec")
            network = self.cluster.api("m1", "GET", "/networks/back")
            assert network["Id"] == self.answers["m1"]["/networks/back"]["Id"]
        if self.level >= since.USERS:
            # A role that could remove volumes before there was a trash may still delete them.
            may_purge = "volume.purge" in self.swarm("role inspect cleaner")
            assert may_purge == (self.level < since.PURGING)
            assert "ops/web" in self.swarm("grant ls")
        if self.level >= since.GIT:
            self.compare("m1", "/stacks/v1/blog/deployments", "ID", "Commit", "State")
            self.compare("m1", "/alerts/v1/channels", "Name")
            assert "notes" in self.swarm("stack env ls blog")

    def check_stack(self):
        """Its task has the secret, and the first revision can return."""
        assert self.read("shop_app", "/run/secrets/key") == "stack key"
        if self.level >= since.REVISIONS:
            former = self.list_tasks("shop_app")
            self.swarm("stack rollback --detach shop")
            assert "V=1" in self.read("shop_app", "/proc/self/environ", unlike=former)


@pytest.fixture
def site(commit):
    """Empty hosts without daemons."""
    with run_recorded_cluster("opened") as cluster:
        yield Site(cluster, Recording(commit))
        for host in HOSTS:
            log = cluster.host(host).log
            text = log.read_text() if log.exists() else ""
            print(text[-4000:])  # For the report of a failure.
            assert "Traceback" not in text


def check_images(site):
    """Each node has its images, and the files of a layer still add up to its digest."""
    for host in HOSTS:
        site.compare(host, "/images/json", "Id", "Size")
    site.cluster.docker("w1", "save", "-o", str(saved := site.cluster.lab.data / "saved"), "app:1")
    with tarfile.open(saved) as tar:
        ((layer,),) = (row["Layers"] for row in json.load(tar.extractfile("manifest.json")))
        digest = hashlib.sha256(tar.extractfile(layer).read()).hexdigest()
    image = site.cluster.api("w1", "GET", "/images/app:1/json")
    assert image["RootFS"]["Layers"] == [f"sha256:{digest}"]
    assert {path.stat().st_uid for path in site.cluster.host("w1").state.glob("images/l/*")} == {0}
    if site.level >= since.REGISTRY:
        site.compare("m1", "/imagestore/v1/images", "Digest", "Names")
        assert site.run_image("m1", "built:1", "cat", "/www/built") == "built"


def check_volumes(site):
    """Each service finds its data without a constraint; the removed one has another name now."""
    cluster = site.cluster
    for host in HOSTS:
        names = {row["Name"] for row in cluster.api(host, "GET", "/volumes")["Volumes"]}
        assert {row["Name"] for row in site.answers[host]["/volumes"]["Volumes"]} <= names
    if site.level < since.MOVING_VOLUMES:
        assert (cluster.find_volume("m1", "travel") / "note").read_text() == "travel m1"
    assert cluster.api("m1", "GET", "/services/paused")["UpdateStatus"]["State"] == "paused"
    site.swarm("service rollback --detach paused")
    site.swarm("service start -d stopped" if site.level > 1 else "service scale -d stopped=1")
    site.swarm(
        f"service create -d --no-resolve-image --name=renamed --mount={SHELL}",
        *("--mount=src=orphan,dst=/data", "app:1", "sleep", "86400"),
    )
    for name, words in VOLUMES.items():
        assert site.read(name.replace("removed", "renamed"), "/data/note") == " ".join(words)


def check_containers(site):
    """The server restarts on its network. The other one has its log and its changes."""
    cluster, recorded = site.cluster, site.answers["w1"]
    fetch = ("busybox", "wget", "-qO-", f"http://{cluster.host('w1').address}:9090/")
    eventually(lambda: cluster.host("m1").exec(*fetch, check=False).stdout == "recorded")
    server = cluster.api("w1", "GET", "/containers/server/json")
    assert_contains(server, {k: recorded["/containers/server/json"][k] for k in ("Id", "Config")})
    network = cluster.api("w1", "GET", "/networks/own")
    assert_contains(network, {key: recorded["/networks/own"][key] for key in ("Id", "IPAM")})
    assert cluster.docker("w1", "exec", "server", "cat", "/data/note").stdout == "loose w1"
    cluster.docker("w1", "start", "--attach", "exited")
    listed = cluster.docker("w1", "logs", "exited").stdout.split()
    assert listed == ["index.html", "obsolete", "index.html"]
    assert site.run_image("w1", "committed:1", "sh", "-c", "cat /www/*") == "changed"


def check_project(site):
    """An unchanged project restarts nothing, and its files can be writable on request."""
    path = site.recording.unpack("project", site.cluster.lab.data) / "notes/compose.yaml"
    files = ("/site/index", "/data/rows", "/anonymous/a")
    assert site.read("notes_app", *files) == "firstfirst+rowown"
    tasks = site.list_tasks("notes_app")
    site.swarm(f"up -q --resolve-image=never -c {path}")
    assert site.list_tasks("notes_app") == tasks
    path.write_text(json.dumps(json.loads(path.read_text()) | {"x-mounts": {"./site": "writable"}}))
    (path.parent / "site/index").write_text("second")
    site.swarm(f"up -q --resolve-image=never -c {path}")
    site.swarm("exec notes_app sh -c", "echo -n upload >/site/upload")
    assert site.read("notes_app", *files, "/site/upload") == "secondfirst+rowownupload"


@pytest.mark.parametrize("commit", RELEASES)
def test_state_directories_open(site):
    """They are those of a manager and a worker after a power cut."""
    cluster, level = site.cluster, site.level
    for host in HOSTS:
        site.recording.unpack(host, cluster.host(host).root)
    if level >= since.TARGETS:
        site.recording.unpack("target", cluster.host("m1").root)
    cluster.start(*HOSTS)
    site.check_objects()
    site.compare("m1", "/nodes", "ID", "Spec")
    check_images(site)
    check_volumes(site)
    if level >= since.STACKS:
        assert site.read("web", "/run/secrets/password", "/settings") == "hiddenplain"
        site.check_stack()
    if level >= since.CONTAINERS:
        check_containers(site)
    if level >= since.REPLICATION:
        assert site.read("db", "/data/note") == "replicated"
        assert sorted(wait_for_copies(cluster, "rows")) == list(HOSTS)
        assert list_snapshots(cluster, "rows", "manual")
    if level >= since.TARGETS:
        site.swarm("volume restore --to=copy --node=m1 pages")
        assert (cluster.find_volume("m1", "copy") / "note").read_text() == "pages w1"
    if level >= since.PROJECTS:
        check_project(site)
    if level >= since.PROXY:
        (cluster.lab.data / "proxy-ca.pem").write_text(site.swarm("proxy ca"))
        eventually(lambda: cluster.get("m1", "https://web.test/") == (200, "recorded"))
    site.swarm("service rollback --detach web")
    (web,) = (row for row in site.answers["m1"]["/services"] if row["Spec"]["Name"] == "web")
    assert_contains(cluster.api("m1", "GET", "/services/web")["Spec"], web["PreviousSpec"])


@pytest.mark.parametrize("commit", list_releases(since.BACKUP_FILES))
def test_backup_file_is_restored(site):
    """It has the objects, and the images of the cluster's store."""
    site.cluster.start("m1")
    site.import_image("m1")
    site.swarm(f"restore --passphrase-file - {site.recording.backup}", data=PASSPHRASE)
    site.check_objects()
    site.swarm("node rm --force", *(node["ID"] for node in site.answers["m1"]["/nodes"]))
    site.check_stack()
    if site.level >= since.REGISTRY:
        site.swarm(f"service create -d --name=built --mount={SHELL} built:1 sleep 86400")
        assert site.read("built", "/www/built") == "built"


@pytest.mark.parametrize("commit", list_releases(since.TARGETS))
def test_cluster_is_restored_from_its_target(site):
    """The split volume needs a second node. Two services have changed since that backup."""
    cluster = site.cluster
    root = site.recording.unpack("target", cluster.host("m1").root)
    cluster.start(*HOSTS)
    site.import_image(*HOSTS)
    restore = ("restore", "--from", f"{NODE}/target", "--identity", f"{root}/key")
    assert "is not restored yet" in cluster.swarm("m1", *restore, check=False).stderr
    cluster.join("w1", "m1", cluster.tokens("m1")["Worker"])
    site.check_objects("paused", "stopped")
    for name, words in VOLUMES.items():
        assert site.read(name, "/data/note") == " ".join(words)
    assert site.read("db", "/data/note") == "replicated"
    if site.level >= since.PROJECTS:
        assert site.read("notes_app", "/site/index", "/data/rows") == "firstfirst+row"
    site.swarm(f"service create -d --name=built --mount={SHELL} built:1 sleep 86400")
    assert site.read("built", "/www/built") == "built"
