"""Procedures on a spare machine, which no fault or other check concerns."""

import contextlib

from tests.sim.cluster.client import run_command
from tests.sim.cluster.host import Host

from .database import list_volumes, read_writes


class _Spare(Host):
    """`found` has the content with which each volume's first task has started."""

    is_firewalled = True

    def __init__(self, cluster, number):
        super().__init__(cluster, number)
        self.clock.offset, self.found = cluster.find_leader().clock.offset, {}
        self.started = set()
        self.on_start.append(self._look)
        self.start()
        cluster.wait(0.1)

    def _look(self, config):
        self.started.add(config.id)
        if not config.name.startswith("swarm-"):
            for name, directory in list_volumes(config).items():
                self.found.setdefault(name, read_writes(directory))

    def run(self, line):
        outcome = run_command(self._cluster.loop, self, line)
        self._cluster.note(f"{self.name}$ {line}", code=outcome.code, said="".join(outcome[1:]))
        return outcome

    def await_content(self, name):
        for _ in range(60):
            if name not in self.found:
                self._cluster.wait(1)
        return self.found.get(name)

    def close(self):
        self.kill(is_power_lost=True)


def rehearse_recovery(user, variant):
    """Restore the cluster beside its original: its databases start from their last backups."""
    rows = {name: user.list_rows(f"volume backups {name}") for name in user.databases.volumes}
    if variant == "unrecorded":
        for name in user.target.read_files("records/backup_log|^states"):
            user.target.delete(name)
    with contextlib.closing(_Spare(user.cluster, 9)) as spare:
        _restore_cluster(user, spare, variant)
        for name, own in rows.items():
            found, is_any = spare.await_content(name), variant == "unrecorded"
            if not (found if is_any else found == user.read_backup(user.find_newest(own)["ID"])):
                user.cluster.violate(f"a restored cluster lacks the last backup: {name}")
        user.cluster.reach("a cluster is restored from its target")
        if spare.started - user.isolated:
            user.cluster.violate("a task of a trial restore can reach the outside")
        if not spare.run("backup-target run").code:
            user.cluster.violate("a restored cluster writes to the target before a takeover")
        # Afterwards both clusters would act on the outside services of other features.
        if variant == "takeover" and user.cluster.features.keys() <= {"backup", "replica"}:
            user.insist(spare.run("backup-target takeover"))
            user.cluster.wait(30)  # It restarts the tasks, and a dump needs one.
            user.insist(spare.run("volume backup backup_data"))
            user.do_wrong("volume backup backup_data")


def _restore_cluster(user, spare, variant):
    restore = f"restore --from {user.target.address} --identity first.key"
    user.insist(spare.run(f"{restore} --dry-run --keep-node {user.host}"))
    if not spare.run(restore).code:
        user.cluster.violate("a cluster is restored beside its original without --trial")
    if variant == "drained":
        spare.run(f"{restore} --trial --availability drain")
        user.insist(spare.run(f"node update --availability active {spare.name}"))
    # The volumes of other services may need further nodes.
    if "is not restored yet" not in (outcome := spare.run(f"{restore} --trial")).errors:
        user.insist(outcome)


def rehearse_adoption(user):
    """A machine brings a copy into its next cluster, whose service waits for the adoption."""
    name = user.rng.choice(("old", "new"))
    create = "volume create -d replicated -o size=256M -o copies=1 old"
    serve = f"service create -d --no-resolve-image --mount src={name},dst=/srv/db web:1"
    with contextlib.closing(_Spare(user.cluster, 8)) as spare:

        def run(*lines):
            for line in lines:
                user.insist(spare.run(line))
                user.cluster.wait(2)

        run("init", create)
        (directory,) = spare.config.state_dir.glob("replicas/*/mnt/live/_data")
        (directory / "writes").write_bytes(b"kept")
        run("volume snapshot create old", "leave --force", "init", "volume adopt --dry-run old")
        spare.run("doctor")
        if name == "old":
            spare.run(create)
            run(serve, "volume adopt old")
        else:
            run("volume adopt --collection / -o size=300M old new", serve)
        if spare.await_content("db") != b"kept":
            user.cluster.violate("an adopted volume lacks its data")
