"""A database with two volumes is backed up and restored, while the target fails and loses files."""

import contextlib
import itertools
import re
from types import SimpleNamespace
from typing import ClassVar
from unittest import mock

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tests.sim.cluster.data.database import read_writes
from tests.sim.cluster.data.history import is_one_moment
from tests.sim.cluster.data.rehearsal import rehearse_recovery
from tests.sim.cluster.data.targets import ADDRESSES, OTHER_ADDRESS, Target
from tests.sim.cluster.data.user import VolumeUser
from tests.sim.cluster.models.restic import Restic
from tests.sim.cluster.outside import Outage
from worker.network.isolation import isolate_namespace

_DATA, _LOG = _VOLUMES = "backup_data", "backup_log"
_METHODS = {
    "pause": {},
    "stop": {"method": "stop"},
    "live": {"method": "live"},
    "dump": {"dump": f"dump {_DATA}", "restore": f"load {_DATA}"},
    "hurried": {"max-pause": "1s"},
    "hourly": {"schedule": "0 * * * *"},
}
_FILES = ("/data/", "/data/", "/index/", "/snapshots/", "/keys/", "/config", "^records", "^s[tw]")
_SETTINGS = (
    "--schedule '*/2 * * * *'",
    "--drill-schedule '0 * * * *'",
    "--stall-timeout 10s",
    "--recipient second.key.pub",
)
_REHEARSALS = ("plain", "drained", "unrecorded", "takeover", "aged")
_RELOCATION_ATTEMPTS = 6
_WRONG = (
    "volume backup missing",
    "volume restore missing",
    f"volume restore --id 0000000000 {_DATA}",
    f"volume restore --at 900d {_DATA}",
    f"volume restore --node missing {_DATA}",
    f"volume restore --to {_LOG} {_DATA}",
    "volume rm-backups -f missing",
    "backup-target cancel missing",
    "backup-target drill missing",
    "backup-target set ftp://nas.example.com/backups",
    "backup-target set /proc/self/cwd/missing",
    f"backup-target set {ADDRESSES['s3'].replace('//backups', '//missing')}",
    f"backup-target set {ADDRESSES['s3']} --access-key wrong",
    f"backup-target set {ADDRESSES['sftp'].replace('/backups', '/empty')}",
)


def _prepare(*lines):
    return ["cluster 1 1 backup", *(f"backup n1 {line}" for line in lines)]


class Backup(VolumeUser):
    """The seed draws the kind of target and the first method. `backup_log` keeps two backups."""

    rare_states = (
        "a backup is inconsistent",
        "a backup is damaged",
        "a dump is restored",
        "a restore fails",
        "a cluster is restored from its target",
        "a backup outlasts an outage of its target",
        "a full target is freed",
        "a bind mount is restored",
        "a cluster returns to a former target",
    )
    refusals = (
        *("has no backup", "no consistent backup", "has expired meanwhile", "tasks resumed after"),
        *("started or stopped meanwhile", "is running with it", "the dump command has exited"),
    )
    procedures: ClassVar = {
        "backup-stop": _prepare("deploy stop", f"take {_DATA}"),
        "backup-restore": _prepare("deploy pause", f"restore {_DATA} 0"),
        "backup-replay": _prepare("deploy dump", "rest", f"take {_DATA}", f"restore {_DATA} 0"),
        "backup-drill": _prepare(f"try backup-target drill {_DATA}"),
        "backup-repair": _prepare("damage corrupt /data/ 0", "try backup-target verify"),
        "backup-delete": _prepare(f"delete {_DATA} all"),
        "backup-return": _prepare("leave", "rest", "set"),
    }

    @staticmethod
    def draw_lines(rng, managers, hosts):
        while True:
            name, number = rng.choice((*_VOLUMES, "replica_data")), rng.randrange(12)
            job = rng.choice(("run", "verify", "drill", f"drill --identity first.key {name}"))
            weights = {
                f"take {name}": 4,
                f"restore {name} {rng.choice((number, 'last'))}": 4,
                f"restore {name} {number} -d": 2,
                f"copy {name} {number} {rng.choice(hosts)}": 2,
                f"delete {name} {rng.choice((number, 'all'))}": 1,
                f"cancel {name} {rng.choice(('backup', 'restore', 'all'))}": 2,
                f"deploy {rng.choice(list(_METHODS))}": 2,
                "hurry": 1,
                f"try backup-target {job} {rng.choice(('', '-d'))}": 3,
                f"set {rng.choice(_SETTINGS)}": 2,
                f"outage target {Outage.draw_words(rng)}": 2,
                f"outage target fails {rng.choice((40, 300, 700))}": 0.3,
                f"outage commands {Outage.draw_words(rng)}": 1,
                f"damage {rng.choice(('delete', 'corrupt'))} {rng.choice(_FILES)} {number}": 4,
                f"skip {rng.choice((1, 1, 25, 170))}": 1,
                f"wrong {rng.choice(_WRONG)}": 2,
                f"relocate {rng.choice(hosts)}": 1,
                f"rehearse {rng.choice(_REHEARSALS)}": 3,
                f"redeploy {rng.choice(list(_METHODS))}": 1,
                rng.choice(("look", "look", "reset")): 2,
            }
            yield f"backup {rng.choice(managers)} {rng.choices([*weights], weights.values())[0]}"

    @contextlib.contextmanager
    def install(self):
        self.target = Target(self.cluster, self.rng.choice(("directory", *ADDRESSES)))
        self._restic = Restic(self.cluster.loop.network.sockets.get, file_seconds=0.55)
        self._promised, self._deleted, self._copies = {}, set(), itertools.count(1)
        self._skipped_hours, self._rehearsal = 0, self.rng.choice(("", "plain"))
        self._is_damaged = self._is_corrupt = self._is_relocated = False
        self.isolated = set()
        with (
            super().install(),
            self.target.install(),
            mock.patch("worker.backups.restic.shutil", SimpleNamespace(which=str)),
            mock.patch("worker.backups.commands.kill_family"),
        ):
            yield

    def list_models(self, host):
        async def isolate(namespace, _addresses):
            self.isolated.add(namespace.name)

        return super().list_models(host) | {isolate_namespace: isolate}

    def list_programs(self, host):
        return self.databases.equip(host) | self._restic.programs | self.target.programs

    def set_up(self):
        for name in ("first", "second"):
            key = X25519PrivateKey.from_private_bytes(self.rng.randbytes(32))
            with mock.patch.object(X25519PrivateKey, "generate", return_value=key):
                self.insist(self.run(f"backup-key {name}.key"))
        self.insist(self.do_deploy(self.rng.choice(("pause", "stop", "live", "dump"))))
        self.await_writer(_DATA)
        self.insist(self.do_set("--recipient first.key.pub"))
        self.insist(self.do_take(_DATA))

    def perform(self, words):
        is_known = "replica_data" in self.databases.volumes
        super().perform(words if is_known else [w.replace("replica_", "backup_") for w in words])

    def is_hindered(self):
        has_outage = self.target.outage.until or self.databases.outage.until
        return super().is_hindered() or has_outage or self._is_damaged or self._is_relocated

    def read_backup(self, backup_id):
        """Return the writes that restic was given."""
        files = self._restic.snapshots[backup_id]
        return files.get("dump", files.get("_data/writes", b"")).removeprefix(b"dump\n")

    def find_newest(self, rows):
        """Return the backup that was made last, whatever the clocks have said."""
        return max(rows, key=lambda row: list(self._restic.snapshots).index(row["ID"]))

    def _choose(self, name, number):
        rows = self.list_rows(f"volume backups {name}")
        return rows[int(number) % len(rows)]["ID"] if rows else None

    def do_rest(self):
        self.cluster.wait(8)

    def do_deploy(self, method):
        labels = {
            "data": {"check": f"check {_DATA}", **_METHODS[method]},
            "log": {"keep": "last=2"},
        }
        if method == "hurried":
            labels["log"] |= _METHODS[method]
        volumes = {
            name: {"labels": {f"swarm.backup.{key}": value for key, value in own.items()}}
            for name, own in labels.items()
        }
        return self.deploy("backup", volumes)

    def do_redeploy(self, method):
        """Give the service a new ID; its volumes and their backups stay."""
        self.run("stack rm --detach=false backup")
        return self.do_deploy(method)

    def do_hurry(self):
        """Allow a pause that is too short for a backup."""
        self.do_deploy("hurried")
        self.do_rest()
        self.do_take(_DATA)

    def do_set(self, *flags):
        return self.run(f"backup-target set {self.target.address} {' '.join(flags)}")

    def do_leave(self):
        """Set another target. The next `set` returns, unless a volume was backed up meanwhile."""
        self._await_jobs()
        return self.run(f"backup-target set {OTHER_ADDRESS} --force")

    def _await_jobs(self):
        for _ in range(40):
            self.cluster.wait(6)  # The next job may not be queued yet.
            if "[job" not in self.run("backup-target inspect").output:
                return

    def _list_ids(self):
        return {
            (name, row["ID"])
            for name in _VOLUMES
            for row in self.list_rows(f"volume backups {name}")
        }

    def _have_bad_day(self):
        days = self._outlast_outage, self._free_full_target, self._return_to_target
        if (day := self.rng.randrange(8)) < len(days) and not self._is_relocated:
            days[day]()

    def _outlast_outage(self):
        before = self._list_ids()
        self.insist(self.run(f"volume backup -d {_DATA}"))
        self.cluster.wait(self.rng.uniform(0, 5))
        self.target.outage.begin("fails", 300)
        self.cluster.wait(300)
        self._await_jobs()
        if _DATA not in dict(self._list_ids() - before):
            self.cluster.violate("an outage of five minutes fails a backup")
        self.cluster.reach("a backup outlasts an outage of its target")

    def _free_full_target(self):
        self.insist(self.do_take(_DATA))
        self._await_jobs()
        self.target.capacity_bytes = self.target.measure_size()
        oldest = self.list_rows(f"volume backups {_DATA}")[-1]["ID"]
        self.insist(self.run(f"volume rm-backups -f --id {oldest} {_DATA}"))
        self._await_jobs()
        if self.target.read_files(f"/snapshots/{oldest}"):
            self.cluster.violate(f"a full target keeps a deleted backup: {oldest}")
        self.target.capacity_bytes = None
        self.cluster.reach("a full target is freed")

    def _return_to_target(self):
        before = self._list_ids()
        self.insist(self.do_leave())
        self.insist(self.do_take(_DATA))
        self._await_jobs()
        self.insist(self.do_set("--force"))
        if self._list_ids() != before:
            self.cluster.violate("a former target has other backups than it was left with")
        self.insist(self.do_copy(_LOG, 0, self.rng.choice(list(self.cluster.hosts))))
        self.insist(self.run("backup-target run"))
        self.cluster.reach("a cluster returns to a former target")

    def do_reset(self):
        self.run("backup-target rm")
        self.do_set("--recipient first.key.pub")

    def do_look(self):
        for line in ("backup-target inspect", "volume backups", "doctor"):
            self.cluster.run(self.host, line)

    def do_outage(self, what, *words):
        (self.target if what == "target" else self.databases).outage.begin(*words)

    def do_damage(self, how, pattern, number):
        if names := list(self.target.read_files(pattern)):
            self.cluster.note(how, file=(name := names[int(number) % len(names)]))
            getattr(self.target, how)(name)
            self._is_damaged = True
            self._is_corrupt |= how == "corrupt"
            if int(number) % 2:
                self.run("backup-target verify")

    def do_skip(self, hours):
        self._skipped_hours += int(hours)
        for host in self.cluster.hosts.values():
            host.clock.offset += int(hours) * 3600

    def do_rehearse(self, variant):
        """Plan a restore of the whole cluster, for when the faults have ended."""
        self._rehearsal = variant

    def do_take(self, name):
        began, outcome = self.cluster.loop.time(), self.attempt(f"volume backup {name}")
        if not outcome.code:
            made = re.search(r": backup (\w{12}) \(", outcome.output)[1]
            self._promised.setdefault(name, []).append(made)
            if not self.databases.volumes[name].could_have(self.read_backup(made), began):
                self.cluster.violate(f"a backup lacks acknowledged writes: {made} of {name}")
        elif "inconsistent" in outcome.errors:
            self.cluster.reach("a backup is inconsistent")
        return outcome

    def do_restore(self, name, number, *flags):
        volume, snapshots = self.databases.volumes[name], self._restic.snapshots
        chosen = self._choose(name, 0 if number == "last" else number)
        if chosen is None:
            return self.run(f"volume backups {name}")
        # Without an ID it takes the last good one, which may be newer than the list.
        ids, flags = (
            (snapshots, flags) if number == "last" else ([chosen], ("--id", chosen, *flags))
        )
        restore = volume.allow_restore(
            lambda found: volume.list_periods(found) and found in map(self.read_backup, ids)
        )
        outcome = self.attempt(f"volume restore --force {' '.join(flags)} {name}")
        if outcome.code:
            self.cluster.reach("a restore fails")
        elif "-d" not in flags:
            used = re.search(r"backup (\w{12}) is restored", outcome.output)[1]
            promised = [] if self._is_damaged or number != "last" else self._promised.get(name, [])
            if used not in ids or used in promised[:-1]:
                self.cluster.violate(f"a restore takes the wrong backup: {used} of {name}")
            volume.confirm_restore(restore, self.read_backup(used))
            if "dump" in snapshots[used]:
                self.cluster.reach("a dump is restored")
        return outcome

    def do_copy(self, name, number, node):
        copy, chosen = f"backup-copy{next(self._copies)}", self._choose(name, number)
        outcome = self.attempt(f"volume restore --id {chosen} --to {copy} --node {node} {name}")
        directory = self.cluster.hosts[node].config.worker_dir / "volumes" / copy / "_data"
        if not outcome.code and read_writes(directory) != self.read_backup(chosen):
            self.cluster.violate(f"a restored volume differs from its backup: {copy} on {node}")
        return outcome

    def do_relocate(self, node):
        """Restore the volumes of a dead server on another one. It comes back all the same."""
        dead = self.databases.writers.get(_DATA, node)
        if dead not in {node, self.host} and not self.run("backup-target run").code:
            self._is_relocated = True
            with self.unplug(self.cluster.hosts[dead]):
                self.await_down(dead)
                failed = [n for n in _VOLUMES if self.do_restore(n, 0, "--node", node).code]
                # With only one of them there, the database would wait for the other.
                for _ in range(_RELOCATION_ATTEMPTS * (len(failed) == 1)):
                    self.cluster.wait(10)
                    if not self.do_restore(failed[0], 0, "--node", node).code:
                        break

    def do_delete(self, name, number):
        chosen = None if number == "all" else self._choose(name, number)
        flag = f"--id {chosen}" if chosen else ""
        self._promised[name] = [i for i in self._promised.get(name, ()) if chosen not in {i, None}]
        if not self.run(f"volume rm-backups -f {flag} {name}").code:
            self._deleted.add(chosen)

    def do_cancel(self, name, kind):
        self.run("backup-target run -d")
        self.cluster.wait(self.rng.uniform(0, 3))
        if kind == "restore":
            self.do_restore(name, 0, "-d")
            self.cluster.wait(self.rng.uniform(0, 4))
        self.run("backup-target inspect")
        self.run(
            "backup-target cancel --all" if kind == "all" else f"volume {kind} --cancel {name}"
        )

    def repair(self):
        end = max(self.target.outage.until, self.databases.outage.until)
        self.cluster.wait(max(end - self.cluster.loop.time(), 0))

    def repair_services(self, manager):
        self.host, schedules = manager, "--schedule '0 0 1 7 *' --drill-schedule off"
        self.insist(self.do_set(schedules, "--recipient first.key.pub --stall-timeout 30m"))
        if self.run("service inspect -f {{.ID}} backup_db").code:
            self.insist(self.do_deploy("pause"))

    def check(self, manager):
        self.host = manager
        if "[job" in (shown := self.cluster.require(manager, "backup-target inspect")):
            yield f"a backup job does not end: {shown}"
        service = self.cluster.require(manager, "service inspect backup_db")
        if any(text in service for text in ("max-pause", ".schedule", '"paused"')):
            self.do_deploy("pause")
            self.run("service update -d --force backup_db")
            yield "the labels of backups cannot be changed"
        if '"updating"' in service:
            yield "an update does not end: backup_db"
        for name in _VOLUMES:
            yield from self.databases.check_volume(name)
        self._exercise()

    def _exercise(self):
        """In a healthy cluster, a backup heals all damage, and the backups verify and restore."""
        if self._is_damaged:
            self.run("backup-target verify")
        self._check_lists()
        if self._is_corrupt:  # Nothing verifies a repository without backups before one fails.
            self.run("backup-target run")
        self.insist(self.run("backup-target run"))
        outcome = self.run("backup-target verify")
        if not self._is_damaged:
            self.insist(outcome)
        self._check_retention()
        match self.rng.randrange(5):
            case 0:
                self.insist(self.do_restore(_DATA, "last"))
                self.await_writer(_DATA)
            case 1:
                self.insist(self.do_copy(_LOG, 0, self.rng.choice(list(self.cluster.hosts))))
            case 2:
                self.insist(self.run("backup-target drill --identity first.key"))
            case 3 if not self._is_relocated:
                self._restore_removed()
            case 4 if not self._is_relocated:
                self.do_bind()
        self._have_bad_day()
        self._rehearse()

    def _rehearse(self):
        is_aged = self._rehearsal == "aged" or (self._rehearsal and self.rng.random() < 0.6)
        if is_aged and not self._is_relocated:
            self._outdate_state()
        if self._rehearsal:
            rehearse_recovery(self, self._rehearsal)

    def do_bind(self):
        """A bind mount is named until it has the label, and comes back in a new volume."""
        node, number = self.rng.choice(list(self.cluster.hosts)), next(self._copies)
        (source := self.cluster.root / f"bind{number}").mkdir()
        (source / "writes").write_bytes(b"bound")
        options = f"--constraint node.hostname=={node} --mount type=bind,src={source},dst=/bound"
        options += (
            " --mount type=bind,src=/tmp,dst=/other"  # The first is in /proc, so never named.
        )
        self.insist(self.run(f"service create -q --no-resolve-image --name bound {options} web:1"))
        if "bind mount of /tmp " not in self.run("backup-target inspect").errors:
            self.cluster.violate("a bind mount without a backup is not named")
        self.insist(self.run("service update -d --label-add swarm.backup.include=/bound bound"))
        self.insist(self.run(f"volume backup {source}"))
        self.insist(self.run("service rm bound"))
        self.do_wrong(f"volume restore --to {_DATA} --force {source}")
        self.insist(self.run(f"volume restore --to backup-copy{number} {source}"))
        volumes = self.cluster.hosts[node].config.worker_dir / "volumes"
        if read_writes(volumes / f"backup-copy{number}" / "_data") != b"bound":
            self.cluster.violate("a restored bind mount differs from its backup")
        self.insist(self.run(f"volume rm-backups -f {source}"))
        self.cluster.reach("a bind mount is restored")

    def _outdate_state(self):
        """The volumes get backups that are newer than the last one of the cluster's state."""
        deploy = self.rng.choice((self.do_deploy, self.do_redeploy, self.do_redeploy))
        self.insist(deploy(self.rng.choice(("pause", "stop", "dump", "dump"))))
        self.do_rest()
        self.await_writer(_DATA)
        self.insist(self.do_take(_DATA))

    def _restore_removed(self):
        """Backups outlive their stack and their volume."""
        self.await_writer(_LOG)
        node = self.databases.writers[_LOG]
        self.insist(self.run("stack rm --detach=false backup"))
        self.cluster.wait(5)  # The removal of the container may need three attempts.
        self.insist(self.run(f"volume rm --node {node} {_LOG}"))
        self.insist(self.do_restore(_LOG, "last"))
        self.insist(self.do_deploy("pause"))
        self.await_writer(_LOG, [node])

    def _check_lists(self):
        violate, moments = self.cluster.violate, {}
        for name, volume in self.databases.volumes.items():
            rows = {row["ID"]: row for row in self.list_rows(f"volume backups {name}")}
            is_kept = name != _LOG and self._skipped_hours < 22 and not self._is_damaged
            if is_kept and (lost := set(self._promised.get(name, ())) - set(rows)):
                violate(f"a backup has vanished: {sorted(lost)} of {name}")
            if left := self._deleted & set(rows):
                violate(f"a deleted backup is still listed: {sorted(left)} of {name}")
            for row in rows.values():
                self._check_backup(volume, row, moments)

    def _check_backup(self, volume, row, moments):
        violate, key, name = self.cluster.violate, row["ID"], volume.name
        files, content = self._restic.snapshots[key], self.read_backup(key)
        if row["Damage"]:
            self.cluster.reach("a backup is damaged")
        if row["Damage"] and not self._is_damaged:
            violate(f"the cluster has damaged a backup: {key}: {row['Damage']}")
        if not (periods := volume.list_periods(content)):
            violate(f"a backup has data that was never written: {key} of {name}")
        if row["Method"] in {"pause", "stop"}:
            if files.get("_data/last", b"") != content[-8:]:
                violate(f"a backup is torn: {key} of {name}")
            others = moments.setdefault((name[:6], row["TakenAt"]), periods)
            if not is_one_moment(periods, others):
                violate(f"backups of one moment differ: {key} of {name}")

    def _check_retention(self):
        rows = self.list_rows(f"volume backups {_LOG}")
        newest = self.find_newest(rows)
        past = [row for row in rows if row["TakenAt"] <= newest["TakenAt"] and not row["Damage"]]
        # One more may be the last that the other volume shares.
        most = len(past) if self._skipped_hours > 35 or self._is_relocated else 3
        least = 1 if self._is_damaged else 1 + bool(self._promised.get(_LOG))
        if len(rows) < least or len(past) > most:
            self.cluster.violate(f"the wrong backups have expired: {_LOG} has {len(rows)}")

    def summarize(self, manager):
        self.host = manager
        conditions = [row["Condition"] for row in self.list_rows(f"volume backups {_DATA}")]
        return conditions, len(self.databases.volumes[_DATA].replaced)

    def tear_down(self, manager):
        self.cluster.require(manager, "backup-target rm")

    def check_leftovers(self, _manager):
        for host in self.cluster.hosts.values():
            for path in host.config.worker_dir.glob("volumes/swarm-restore-*"):
                yield f"a restore has left a volume: {path.name} on {host.name}"


FEATURE = Backup
