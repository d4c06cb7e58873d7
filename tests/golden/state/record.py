"""Runs a release with its own client, and records all that it stores. See README.md.

python -m tests.golden.state.record COMMIT
"""

import io
import json
import os
import sys
import tarfile
import tempfile
from pathlib import Path

from lab.formation import form
from lab.switch import CLIENT_ADDRESS
from tests.golden.state import recordings as since
from tests.golden.state.recordings import (
    BUSYBOX,
    HOSTS,
    NODE,
    PASSPHRASE,
    VOLUMES,
    Recording,
    run_recorded_cluster,
)
from tests.integration.cluster.conftest import _eventually
from tests.integration.replication.conftest import wait_for_copies
from tests.support.gitserver import run_git_server
from tests.support.releases import extract_release, using
from tests.support.scansamples import load_advisories

CERTIFICATE_NS = 15 * 365 * 86400 * 10**9
"""The worker can connect for this long after the recording."""
SHELL = f"{BUSYBOX}:{BUSYBOX}:ro"
SERVE = ("httpd", "-f", "-p", "80", "-h", "/www")
QUICK = {"image": "app:1", "command": "sleep 86400", "stop_signal": "KILL"}
ACCESS = (
    "user create alice --password-stdin",
    "service-account create robot",
    "token create ci --account robot",
    "org create ops",
    "team create ops/web",
    "team add ops/web alice",
    "role create cleaner --action volume.list --action volume.remove",
    "collection create /Shared/shop --quota-tasks 5",
    "grant create --subject ops/web --role cleaner --collection /Shared/shop",
    "access update --schedule-on-managers",
    "web enable",
)
REGISTRY = (
    "repo create ops/shop --collection /Shared/shop --scan-on-push",
    "repo webhook allow http://localhost:1/",
    "repo webhook add ops/shop http://localhost:1/",
    "image tag app:1 ops/shop:1",
    "image publish --collection /Shared/shop ops/shop:1",
    "image scan ops/shop:1",
    "vuln dismiss CVE-2024-1 --reason unused --expiry 30d",
    "trust require --max-severity high --warn-only --collection /Shared/shop",
    "registry cache enable registry.example.com",
)


def write_rootfs(path):
    """Write a layer with a page, and with links to the busybox that containers mount."""
    with tarfile.open(path, "w") as tar:

        def add(name, data=b"", **fields):
            member = tarfile.TarInfo(name)
            for key, value in {"size": len(data), "mode": 0o755, **fields}.items():
                setattr(member, key, value)
            tar.addfile(member, io.BytesIO(data))

        # The first releases gave this owner to the directory of the layer.
        add("./", type=tarfile.DIRTYPE, uid=33, gid=33)
        for name in ("bin", "www"):
            add(name, type=tarfile.DIRTYPE)
        for name in ("cat", "false", "httpd", "ls", "rm", "sh", "sleep", "true", "wget"):
            add(f"bin/{name}", type=tarfile.SYMTYPE, linkname="busybox")
        add("www/index.html", b"recorded")
        add("www/obsolete", b"a container deletes this")


class Recorder:
    """Fills a cluster with what its release can store."""

    def __init__(self, cluster, recording, folder):
        self.cluster, self.recording, self.folder = cluster, recording, folder
        self.level = recording.level

    def swarm(self, line, *more, data=""):
        """Run the release's client on the manager."""
        return self.cluster.swarm("m1", *line.split(), *more, data=data).stdout

    def docker(self, line, *more, host="m1"):
        """Run the stock client."""
        return self.cluster.docker(host, *line.split(), *more).stdout

    def create(self, name, options="", command=("sleep", "86400")):
        """Create a service."""
        self.docker(
            f"service create -d --no-resolve-image --name={name} --stop-signal=KILL {options}",
            *("--restart-delay=100ms", "--update-monitor=1s", "--rollback-monitor=1ms"),
            *(f"--mount=type=bind,src={BUSYBOX},dst={BUSYBOX},readonly", "app:1", *command),
        )

    def await_task(self, name, unlike=()):
        """Wait until a service has a task that is not among some."""
        known = {task["ID"] for task in unlike}
        _eventually(
            lambda: {task["ID"] for task in self.cluster.list_running(name)} - known, what=name
        )

    def update(self, name, options):
        """Update a service, and wait for its new task."""
        former = self.cluster.list_running(name)
        self.docker(f"service update -d --no-resolve-image --force {options} {name}")
        self.await_task(name, former)

    def add_images(self):
        """Import an image on each node. Build a second one on it, for the cluster's store."""
        write_rootfs(self.folder / "rootfs.tar")
        for host in HOSTS:
            self.docker(f"import {self.folder}/rootfs.tar app:1", host=host)
        if self.level >= since.REGISTRY:
            (context := self.folder / "context").mkdir()
            (context / "page").write_text("built")
            (context / "Dockerfile").write_text("FROM app:1\nCOPY page /www/built\n")
            self.swarm(f"build --quiet --tag built:1 {context}")

    def add_services(self):
        """Leave services without constraints, so only the stored state keeps them at their data."""
        uses = "--env=V=1"
        if self.level >= since.STACKS:
            self.swarm("network create -d overlay back")
            self.swarm("secret create password -", data="hidden")
            self.swarm("config create settings -", data="plain")
            self.swarm("service create -d --name nightly --mode cron --schedule @yearly app:1 true")
            uses += " --network=back --secret=password --config=settings --publish=8080:80"
        for name, (volume, node) in VOLUMES.items():
            options = f"--mount=src={volume},dst=/data --constraint=node.hostname=="
            if name == "web":
                self.create(name, f"{options}{node} {uses}", SERVE)
            else:
                self.create(name, options + ("m1" if name == "moved" else node))
        self.await_task("moved")
        (self.cluster.find_volume("m1", "travel") / "note").write_text("travel m1")
        self.update("moved", "--constraint-rm=node.hostname==m1 --constraint-add=node.hostname==w1")
        for name, (volume, node) in VOLUMES.items():
            self.await_task(name)
            (self.cluster.find_volume(node, volume) / "note").write_text(f"{volume} {node}")
            if self.level >= since.BINDINGS:
                self.update(name, f"--constraint-rm=node.hostname=={node}")
        self.update("web", "--env-add=V=2")
        self.create("waiting", "--constraint=node.labels.missing==yes")

    def interrupt_services(self):
        """Leave a paused update, a stopped service, and the volume of a removed one."""
        self.docker(
            "service update -d --no-resolve-image --update-order=start-first paused",
            "--entrypoint=false",
        )
        self.swarm("service stop stopped" if self.level > 1 else "service scale -d stopped=0")
        self.swarm("service rm removed")

        def is_paused():
            service = self.cluster.api("m1", "GET", "/services/paused")
            return service.get("UpdateStatus", {}).get("State") == "paused"

        _eventually(is_paused)

    def add_containers(self):
        """Leave a running and an exited container on the worker, and an image of a commit."""
        self.docker("network create --subnet=172.29.0.0/24 own", host="w1")
        run = f"run --network=own --stop-signal=KILL -v {SHELL}"
        self.docker(
            f"{run} -d --name=server --restart=always -p 9090:80 -v loose:/data app:1",
            *SERVE,
            host="w1",
        )
        (self.cluster.find_volume("w1", "loose") / "note").write_text("loose w1")
        script = "ls /www; echo -n changed >/www/index.html; rm -f /www/obsolete"
        self.docker(f"{run} --name=exited app:1 sh -c", script, host="w1")
        self.docker("commit exited committed:1", host="w1")

    def add_stack(self):
        """Deploy a stack twice."""
        (self.folder / "key").write_text("stack key")
        for version in ("1", "2"):
            app = QUICK | {"volumes": [SHELL], "secrets": ["key"], "environment": {"V": version}}
            app["deploy"] = {"update_config": {"monitor": "1ms"}}
            document = {"services": {"app": app}, "secrets": {"key": {"file": "key"}}}
            (self.folder / "stack.yml").write_text(json.dumps(document))
            former = self.cluster.list_running("shop_app") if version == "2" else ()
            self.swarm(f"stack deploy -d --resolve-image=never -c {self.folder}/stack.yml shop")
            self.await_task("shop_app", former)

    def add_access(self):
        """Leave users, a registry with a scanned image, and a route with its certificate."""
        load_advisories(self.cluster)
        for line in (*ACCESS, *REGISTRY):
            self.swarm(line, data="open sesame")
        self.swarm("proxy enable --issuer cluster --trusted-proxy 192.0.2.0/24")
        self.swarm("domain assign shop.example.com /Shared/shop")
        self.swarm("service update -d --no-resolve-image --route-add web.test:80,sticky web")
        _eventually(
            lambda: self.cluster.api("m1", "GET", "/proxy/v1/routes")[0]["Certificate"]["ExpiresAt"]
        )

    def add_alerts(self):
        """Leave a silence, and a channel to which an alert could not be delivered."""
        self.swarm("alert allow slack://")
        self.swarm("alert channel add ops --url-stdin", data="http://localhost:1/")
        self.swarm("alert silence service/web --for 1h")
        self.create("broken", command=("false",))
        _eventually(lambda: self.cluster.api("m1", "GET", "/alerts/v1/channels")[0]["LastError"])
        self.swarm("service rm broken")

    def add_git(self):
        """Leave a stack that has deployed a commit."""
        enter = self.cluster.lab.switch().enter
        with run_git_server(self.folder / "git", CLIENT_ADDRESS, 8090, enter) as server:
            repository = server.create("blog", "opensesame")
            compose = "services: {app: {build: ., deploy: {replicas: 0}}}"
            dockerfile = 'FROM scratch\nCOPY compose.yml /\nCMD ["none"]\n'
            repository.commit({"compose.yml": compose, "Dockerfile": dockerfile})
            self.swarm(f"stack follow blog --git {repository.url} --token-stdin", data="opensesame")
            self.swarm("stack env set blog TITLE=notes")

    def add_replicated_volume(self):
        """Leave a volume with a copy on each node, and a snapshot."""
        self.swarm("volume create --driver replicated --opt size=256M --opt interval=1s rows")
        self.create("db", "--mount=src=rows,dst=/data")
        self.await_task("db")
        self.swarm("exec db sh -c", "echo -n replicated >/data/note")
        wait_for_copies(self.cluster, "rows")
        self.swarm("volume snapshot create rows")

    def add_project(self):
        """Deploy a Compose project with files and a data folder, and change its data."""
        app = QUICK | {"volumes": [SHELL, "./site:/site", "./data:/data", "/anonymous"]}
        files = {"compose.yaml": json.dumps({"services": {"app": app}})}
        for name, text in (files | {"site/index": "first", "data/rows": "first"}).items():
            (path := self.folder / "notes" / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        self.swarm(f"up -q --resolve-image=never -c {self.folder}/notes/compose.yaml")
        self.swarm("exec notes_app sh -c", "echo -n +row >>/data/rows; echo -n own >/anonymous/a")
        self.recording.pack("project", self.folder, "notes")

    def back_up_to_target(self):
        """Back up the cluster and all volumes to a directory of the manager."""
        root = self.cluster.host("m1").root
        (root / "target").mkdir()
        self.swarm(f"backup-key {root}/key")
        consent = "--accept same-disk" if self.level > 20 else ""
        self.swarm(f"backup-target set {NODE}/target --recipient {root}/key.pub {consent}")
        self.swarm("backup-target run")

    def ask(self):
        """Return what the API says of the objects."""
        urls = {host: ["/images/json", "/volumes"] for host in HOSTS}
        urls["m1"] += ["/swarm", "/nodes", "/services"]
        for level, host, more in (
            (since.STACKS, "m1", "/secrets /configs /networks/back"),
            (since.CONTAINERS, "w1", "/networks/own /containers/server/json"),
            (since.REVISIONS, "m1", "/stacks/v1/shop/revisions /imagestore/v1/images"),
            (since.GIT, "m1", "/stacks/v1/blog/deployments /alerts/v1/channels"),
            (since.TARGETS, "m1", "/backups/v1/volumes"),
        ):
            urls[host] += more.split() if self.level >= level else ()
        return {h: {url: self.cluster.api(h, "GET", url) for url in urls[h]} for h in HOSTS}

    def record(self):
        """Fill the cluster, cut its power, and keep its files."""
        cluster, recording = self.cluster, self.recording
        cluster.start(*HOSTS)
        spec = {
            "CAConfig": {"NodeCertExpiry": CERTIFICATE_NS},
            "Raft": {"SnapshotInterval": 50},
            "Dispatcher": {"HeartbeatPeriod": 20 * 10**9},
        }
        form(cluster.lab.members(), spec)
        for level, step in (
            (1, self.add_images),
            (1, self.add_services),
            (since.CONTAINERS, self.add_containers),
            (since.STACKS, self.add_stack),
            (since.USERS, self.add_access),
            (since.ALERTS, self.add_alerts),
            (since.GIT, self.add_git),
            (since.REPLICATION, self.add_replicated_volume),
            (since.PROJECTS, self.add_project),
            (since.TARGETS, self.back_up_to_target),
            (1, self.interrupt_services),
        ):
            if self.level >= level:
                step()
        if self.level >= since.BACKUP_FILES:
            images = "--images" if self.level >= since.REGISTRY else ""
            self.swarm(f"backup {images} --passphrase-file - {recording.backup}", data=PASSPHRASE)
        answers = json.dumps(self.ask(), sort_keys=True)
        (recording.folder / "answers.json").write_text(f"{answers}\n")
        os.sync()
        for host in HOSTS:
            cluster.lab.kill(host)
        for host in HOSTS:
            recording.pack(host, cluster.host(host).root, "state")
        if self.level >= since.TARGETS:
            # The reserve has only random bytes, and a cluster writes it again.
            root = cluster.host("m1").root
            recording.pack("target", root, "--exclude=reserve/*", "target", "key")


def main(commit):
    """Record a release that has no recording yet."""
    recording = Recording(commit)
    recording.folder.mkdir()
    with tempfile.TemporaryDirectory() as directory:
        folder = Path(directory)
        with using(extract_release(commit, folder / "code")), run_recorded_cluster("record") as lab:
            Recorder(lab, recording, folder).record()


if __name__ == "__main__":
    main(sys.argv[1])
