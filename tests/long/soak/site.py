"""A cluster with every feature in use, and the checks of what it has acknowledged."""

import contextlib

from lab.image import make_rootfs_tar
from tests.integration.alerts.conftest import add_channel
from tests.integration.backups.conftest import set_directory_target
from tests.long.failovers.database import Control, Database
from tests.long.failovers.trial import MAX_LOSS_SECONDS, OPTIONS
from tests.long.soak.orders import PROGRAM, Orders
from tests.support import needs
from tests.support.alertreceiver import URL, run_receiver
from tests.support.gitcluster import DOCKERFILE, run_git_lab
from tests.support.releases import LAST_RELEASE, extract_release, prepare_downgrade, using

STACKS = {"shop": "shop.example.com", "blog": "blog.example.com"}
LOCAL_NODE, OLD_NODE = "w1", "w2"
FILES = {
    "Dockerfile": f"{DOCKERFILE}COPY --chmod=755 order /www/cgi-bin/\n",
    "order": PROGRAM,
    "compose.yml": """
services:
  web:
    build: .
    deploy: {replicas: 2, update_config: {monitor: 1s}}
""",
}


class Site:
    """Two teams' stacks from git, two databases, backups, alerts, and their clients."""

    def __init__(self, cluster, receiver, directory):
        self.cluster, self.receiver, self._directory = cluster, receiver, directory
        self.control = control = Control(cluster.lab)
        self._pages = {stack: [] for stack in STACKS}
        self._images, self._backups = {}, {}
        self._start_release(OLD_NODE)
        add_channel(cluster, "hook", f"{URL}/hook")
        set_directory_target(cluster, directory)
        control.import_image(directory, ["postgres"])
        self.local = Database(control, "postgres", "local", 5433)
        self.local.create_service(f"--constraint=node.hostname=={LOCAL_NODE}")
        self.replicated = Database(control, "postgres", "replicated")
        self.replicated.create_volume(*OPTIONS)
        self.replicated.create_service()
        self._repositories = {stack: self._follow(stack) for stack in STACKS}
        self.orders = Orders(cluster, receiver, control.hosts, STACKS.values())
        (directory / "image").mkdir()
        make_rootfs_tar(directory / "image/rootfs.tar")

    def _start_release(self, node):
        code = extract_release(LAST_RELEASE, self._directory / "release")
        self.cluster.lab.kill_daemon(node, "TERM")
        prepare_downgrade(self.cluster.host(node))
        with using(code):
            self.cluster.lab.start(node)

    def _follow(self, stack):
        """Each stack gets a collection and a restricted account of its own."""
        repository = self.cluster.create_repository(stack)
        commit = repository.commit(FILES | {"page": "first"})
        where = ("--git", repository.url, "--host", STACKS[stack])
        self.cluster.stack("follow", stack, *where, "--interval", "2s")
        self._await_deployment(stack, commit, "first")
        return repository

    def avoid(self, *nodes):
        """Send no more requests to these nodes."""
        self.control.avoided = set(nodes)
        self.cluster.manager = next(name for name in self.control.managers if name not in nodes)

    def deploy(self, stack, page):
        """Push a commit, and wait until its page is served."""
        self._await_deployment(stack, self._repositories[stack].commit({"page": page}), page)

    def _await_deployment(self, stack, commit, page):
        row = self.control.wait_for(lambda: self.cluster.await_commit(stack, commit))
        assert row["State"] == "deployed", row
        self.cluster.await_page(STACKS[stack], page)
        self._pages[stack].append((commit, page))

    def build(self, tag):
        """Build an image that no service uses."""
        folder = self._directory / "image"
        (folder / "Dockerfile").write_text(f"FROM scratch\nADD rootfs.tar /\nRUN echo {tag} >/tag")
        self.control.swarm("build", "--quiet", "--tag", f"kept:{tag}", str(folder))
        self._images[tag] = self.cluster.manager

    def back_up(self, database):
        """Back up a database that is being written to."""
        count, manager = len(database.client.commits), self.cluster.manager
        request = (manager, "POST", "/backups/v1/volumes/backup", {"Name": database.name})
        job_id = self.control.wait_for(lambda: self.cluster.api(*request))["ID"]

        def find():
            jobs = self.control.get("/backups/v1/jobs")
            return [
                job for job in jobs if job["ID"] == job_id and job["State"] in {"done", "failed"}
            ]

        (job,) = self.control.wait_for(find)
        assert job["State"] == "done", job
        self._backups[database] = (job["BackupID"], count - database.lost_count)

    def settle(self):
        """Wait until all nodes are up, and the replicated volume has its copies; return those."""
        self.control.wait_for(self.control.is_whole)
        return list(self.replicated.wait_for_copies())

    def verify(self, *, may_lose):
        """Check the writes, orders and revisions. Only a failed owner may lose its last writes."""
        assert self.local.verify() == (0, 0.0)
        count, seconds = self.replicated.verify()
        if count:
            assert may_lose
            assert seconds <= self.replicated.read_reported_loss() <= MAX_LOSS_SECONDS
        self.replicated.remove_unsent(is_expected=count > 0)
        self.orders.verify()
        for stack, pages in self._pages.items():
            history = self.cluster.stack("history", stack)
            assert [history.count(commit[:12]) for commit, _ in pages[-5:]] == [1] * len(pages[-5:])
            self.cluster.await_page(STACKS[stack], pages[-1][1])

    def verify_kept(self):
        """Run each image on another node, roll each stack back, and restore the last backups."""
        for tag, builder in self._images.items():
            other = next(name for name in self.control.managers if name != builder)
            run = ("run", "--rm", "--pull=never", "--network=none", f"kept:{tag}", "cat", "/tag")
            assert self.cluster.docker(other, *run).stdout == f"{tag}\n"
        for stack, pages in self._pages.items():
            self.cluster.stack("rollback", "--wait", stack)
            self.cluster.await_page(STACKS[stack], pages[-2][1])
        for port, (database, (backup_id, count)) in enumerate(self._backups.items(), 5440):
            copy = Database(self.control, "postgres", f"{database.name}-copy", port)
            self.control.swarm(
                "volume", "restore", database.name, "--id", backup_id, "--to", copy.name
            )
            # On another node a new service would get a new, empty local volume.
            volumes = self.control.get("/volumes?node=*")["Volumes"]
            found = next(row for row in volumes if row["Name"] == copy.name)
            is_local = found["Driver"] == "local"
            copy.create_service(*[f"--constraint=node.id=={found.get('NodeID')}"] * is_local)
            rows, highest, balance = map(
                int, copy.execute("/srv/main.sh", "postgres", "check").split()
            )
            assert rows == highest == balance >= count > 0


@contextlib.contextmanager
def run_site(directory):
    """Provide the site, on three managers and two workers, with its clients at work."""
    needs.root()
    needs.program("btrfs")
    with run_git_lab("soak", 3, 2) as cluster, run_receiver(cluster.lab) as receiver:
        site = Site(cluster, receiver, directory)
        with site.local.client.write(), site.replicated.client.write(), site.orders.send():
            site.settle()
            yield site
