"""A database on replicated volumes moves, fails over, and returns to snapshots."""

import asyncio
import contextlib
import itertools
import json
import math
from typing import ClassVar
from unittest import mock

from msgspec.structs import replace

from manager.store import Store
from proto.objects import ReplicatedVolume, VolumeOperation
from proto.world import get_world
from tests.sim.cluster.data.database import read_writes
from tests.sim.cluster.data.kernels import Kernels
from tests.sim.cluster.data.rehearsal import rehearse_adoption
from tests.sim.cluster.data.user import VolumeUser
from tests.sim.cluster.faults import FAULTS
from tests.sim.cluster.models.btrfs import Btrfs
from tests.sim.cluster.models.tar import run_tar

_DATA, _LOG = "replica_data", "replica_log"
_LOSS_SECONDS_MAX = 25
_OPTIONS = {"size": "256M", "interval": "4s", "max-loss": f"{_LOSS_SECONDS_MAX}s"}
_CHANGES = ("copies=1", "copies=2", "copies=3", "size=300M", "max-loss=none", "interval=10s")
_PROMOTIONS = ("", "-f", "-f", "--max-loss 5s", "--max-loss 2m")
_WRONG = (
    "volume migrate missing n1",
    f"volume migrate {_DATA} missing",
    "volume promote -f missing",
    f"volume rm {_DATA}",
    f"volume update --opt copies=6 {_DATA}",
    f"volume update --opt max-loss=2s {_DATA}",
    f"volume snapshot create {_DATA} a/b",
    f"volume snapshot restore {_DATA} missing",
    f"volume clone {_DATA} {_DATA}",
    "volume adopt missing",
    "volume create --driver replicated replica-unsized",
    f"service create -d --no-resolve-image --mode global --mount src={_DATA},dst=/a web:1",
)


def _prepare(*lines):
    return ["cluster 1 2 replica", *(f"replica n1 {line}" for line in ("convert", *lines))]


class Replica(VolumeUser):
    """The seed draws whether the database has a second volume, and whether that begins as local."""

    likes = ("backup",)
    rare_states = (
        "a copy is promoted automatically",
        "a person promotes a copy",
        "a former owner keeps its unsent writes",
        "a running task is fenced",
        "a volume returns to a snapshot",
        "a volume moves back",
    )
    refusals = ("is busy", "may not run there", "have a local volume", "is only on", '"missing"')
    procedures: ClassVar = {
        "replica-move": _prepare(f"migrate {_DATA} n2", f"migrate {_DATA} n3"),
        "replica-promote": _prepare(f"migrate {_DATA} n2", "fail owner unplug 40 -f"),
        "replica-restore": _prepare("snapshot", "restore 0"),
        "replica-clone": _prepare("clone now keep"),
        "replica-copies": _prepare(f"update {_DATA} copies=1"),
    }

    @staticmethod
    def draw_lines(rng, managers, hosts):
        while True:
            name, node, number = rng.choice((_DATA, _LOG)), rng.choice(hosts), rng.randrange(12)
            fault = rng.choice(("unplug", "unplug", "isolate", "isolate", "pause", "reboot"))
            weights = {
                f"migrate {name} {node}": 4,
                f"fail owner {fault} {rng.choice((12, 25))} {rng.choice(_PROMOTIONS)}": 5,
                f"fail standby {fault} {rng.choice((12, 80))}": 1,
                f"migrate-in-vain {name} {node}": 1,
                "fail-twice": 1,
                f"update {name} {rng.choice(_CHANGES)}": 3,
                f"deploy {rng.choice(('', '', 'away'))}": 2,
                "roll-back": 1,
                "snapshot": 1,
                f"restore {number}": 2,
                f"forget {number}": 1,
                f"clone {rng.choice((number, 'now'))} {rng.choice(('keep', 'rm'))}": 2,
                "convert": 1,
                f"grow {rng.choice((20, 70))}": 2,
                f"fill {node} {rng.choice((5, 40))}": 1,
                f"wrong {rng.choice(_WRONG)}": 2,
                rng.choice(("look", "adopt")): 2,
            }
            line = rng.choices([*weights], weights.values())[0]
            yield f"replica {rng.choice(managers)} {line}".strip()
            if rng.random() < 0.15:
                yield f"{rng.choice(managers)}$ node update --availability drain {node}"

    @contextlib.contextmanager
    def install(self):
        self._btrfs = Btrfs(self.rng.choice((0.05, 0.05, 0.7)))
        self._kernels, self._numbers = Kernels(self.databases.fences), itertools.count(1)
        self._rows, self._restored, self._snapshots, self._promotions = {}, {}, {}, set()
        self._is_automatic, self._is_guessed = True, False
        self._adopts = False
        commit = Store._commit

        def watch(store, proposed):
            commit(store, proposed)
            if get_world().host.name in self.cluster.hosts:
                self._note_state(store.view())

        with (
            super().install(),
            self._btrfs.install(),
            self._kernels.install(),
            mock.patch.object(Store, "_commit", watch),
        ):
            yield

    def list_models(self, host):
        return self._btrfs.models | self._kernels.list_models(host)

    def list_programs(self, host):
        return self.databases.equip(host) | {"btrfs": self._btrfs.run, "tar": self._run_tar}

    async def _run_tar(self, process):
        if "--create" not in process.command:
            await asyncio.sleep(self._btrfs.whole_seconds)
        return await run_tar(process)

    def _note_state(self, view):
        """See what the API would show: the IDs of snapshots, and the loss of each promotion."""
        for row in view.table(ReplicatedVolume):
            self._rows[row.name] = row
            self._restored[row.name] = row.restoring or self._restored.get(row.name)
        for found in view.table(VolumeOperation):
            if found.kind == "promote" and found.loss_seconds and found.id not in self._promotions:
                self._promotions.add(found.id)
                self._note_promotion(found)

    def _note_promotion(self, found):
        accepted, loss = found.loss_seconds_max, found.loss_seconds
        self.cluster.note("promotion", volumes=found.names, loss=loss, accepted=accepted)
        self.cluster.reach(self.rare_states[bool(accepted)])
        is_allowed = self._is_automatic or _DATA not in found.names
        if loss > (accepted or _LOSS_SECONDS_MAX * is_allowed):
            self.cluster.violate(f"a promotion may lose more than was allowed: {loss} s")
        for volume in filter(None, map(self.databases.volumes.get, found.names)):
            volume.loss_seconds = (volume.loss_seconds or 0) + loss
            if accepted and self._is_guessed:
                volume.loss_seconds = math.inf

    def set_up(self):
        self._log = self.rng.choice((None, None, "replicated", "replicated", "local"))
        self._names = (_DATA, _LOG) if self._log else (_DATA,)
        self._copies = min(len(self.cluster.hosts), self.rng.choice((2, 2, 3)))
        self.insist(self.do_deploy())
        self.await_writer(_DATA)

    def perform(self, words):
        super().perform(words if self._log else [word.replace(_LOG, _DATA) for word in words])

    def _inspect(self, name=_DATA):
        """Return the status of a replicated volume; nothing if the command fails."""
        found = json.loads(self.cluster.run(self.host, f"volume inspect {name}").output or "[]")
        return (found and found[0].get("Status")) or {}

    def _read_copies(self, name, subvolume):
        """Return the contents of the subvolumes on all disks whose names match a pattern."""
        pattern = f"replicas/{self._rows[name].id}/mnt/{subvolume}/_data"
        hosts = self.cluster.hosts.values()
        return [read_writes(path) for host in hosts for path in host.config.state_dir.glob(pattern)]

    def _read_snapshot(self, snapshot):
        ids = (found.id for found in self._rows[_DATA].snapshots if found.name == snapshot)
        return {content for key in ids for content in self._read_copies(_DATA, key)}

    def _choose_snapshot(self, number):
        """Return the name and the content of one; no content if there is none."""
        if not self._snapshots:
            self.do_snapshot()
            self.cluster.wait(1)
        names = [row["Name"] for row in self._inspect().get("Snapshots", ())] or ["missing"]
        name = names[int(number) % len(names)]
        return name, self._snapshots.get(name, max(self._read_snapshot(name), default=None))

    def do_deploy(self, where=""):
        replicated = {"driver": "replicated", "driver_opts": _OPTIONS | {"copies": self._copies}}
        volumes = {"data": replicated}
        if self._log:
            volumes["log"] = {} if self._log == "local" else replicated
        avoided = self._inspect().get("Owner", "none") if where else "none"
        self.databases.is_hindered |= bool(where)
        return self.deploy(
            *("replica", volumes),
            environment=[f"VERSION={next(self._numbers)}"],
            deploy={"placement": {"constraints": [f"node.hostname!={avoided}"]}},
        )

    def do_convert(self):
        if self._log == "local":
            self.attempt(f"volume convert -o size=256M -o copies={self._copies} {_LOG}")
            if self._inspect(_LOG).get("State") == "ready":
                self._log = "replicated"

    def do_migrate(self, name, node):
        return self.attempt(f"volume migrate {name} {node}")

    def do_migrate_in_vain(self, name, node):
        """The tasks do not start at the destination, so the volume has to go back."""
        runtime = self.cluster.hosts[node].machine.runtime
        usual, was_calm = runtime.script_of, self.cluster.is_calm() and not self.is_hindered()
        source, count = self.databases.writers.get(name, node), len(self.cluster.faults)

        def refuse(config):
            script, is_own = usual(config), config.name.startswith("replica_")
            return replace(script, start_error="exec format error") if is_own else script

        with mock.patch.object(runtime, "script_of", refuse), self.cluster.disturb("rough"):
            outcome = self.run(f"volume migrate {name} {node}")
        if "going back" in outcome.errors:
            self.cluster.reach("a volume moves back")
        if (
            was_calm
            and len(self.cluster.faults) == count + 1
            and source != node
            and not outcome.code
        ):
            self.cluster.violate(f"a move succeeds although no task starts: {outcome.output}")

    def do_update(self, name, option):
        has_failed = self.run(f"volume update --opt {option} {name}").code
        if (name, option, has_failed) == (_DATA, "max-loss=none", 0):
            self._is_automatic = False

    def do_grow(self, seconds):
        """Until the faults end, the volumes are so large that a first copy takes this long."""
        self._btrfs.whole_seconds = float(seconds)

    def do_look(self):
        for line in ("volume ls", f"volume snapshot ls {_DATA}", "doctor"):
            self.cluster.run(self.host, line)

    def do_adopt(self):
        """Plan an adoption on a spare machine, for when the faults have ended."""
        self._adopts = True

    def do_fill(self, node, seconds):
        self.databases.is_hindered = True
        self._btrfs.full.append(directory := self.cluster.hosts[node].config.state_dir)
        self.cluster.loop.after(float(seconds), self._btrfs.full.remove, directory)

    def _find_host(self, role):
        """Return one with a copy, and send later commands to another manager if there is one."""
        names = (c["Node"] for c in self._inspect().get("Copies", ()) if c["Role"] == role)
        host = self.cluster.hosts.get(next(names, None))
        others = (h.name for h in self.cluster.hosts.values() if h.store and h is not host)
        self.host = next(others, self.host)
        return host

    def _promote(self, dead, flags):
        self.await_down(dead.name)
        self._inspect()
        plan = self.run(f"volume promote --dry-run {flags} {_DATA}").output
        has_jumped = any("clock" in fault.kind for fault in self.cluster.faults)
        self._is_guessed = has_jumped and ("by its clock" in plan or "outdated" in plan)
        self.run(f"volume promote {flags} {_DATA}")

    def do_fail(self, role, kind, seconds, *flags):
        if flags and self.rng.random() < 0.7:  # Otherwise the cluster is usually quicker.
            self.do_update(_DATA, "max-loss=none")
            self.cluster.wait(3)
        if host := self._find_host(role):
            fault = self.cluster.loop.create_task(FAULTS[kind](self.cluster, float(seconds), host))
            with self.cluster.disturb(kind, [host]):
                if flags:
                    self._promote(host, " ".join(flags))
                self.cluster.loop.run_until_complete(fault)

    def do_fail_twice(self):
        """The new owner dies before the former one has caught up."""
        if first := self._find_host("owner"):
            with self.unplug(first):
                self._promote(first, "-f")
                self.cluster.wait(self.rng.choice((1, 8)))
                second = self._find_host("owner")
            if second not in {first, None}:
                with self.unplug(second):
                    self._promote(second, "-f --ignore-obstacles")

    def do_snapshot(self):
        name, began = f"manual{next(self._numbers)}", self.cluster.loop.time()
        if not (outcome := self.attempt(f"volume snapshot create {_DATA} {name}")).code:
            content = self._snapshots[name] = max(self._read_snapshot(name), default=None)
            if not self.databases.volumes[_DATA].could_have(content, began):
                self.cluster.violate(f"a snapshot lacks acknowledged writes: {name}")
        return outcome

    def do_forget(self, number):
        name, _ = self._choose_snapshot(number)
        if self._snapshots.pop(name, None) is not None:
            self.run(f"volume snapshot rm {_DATA} {name}")

    def do_restore(self, number):
        (name, content), volume = self._choose_snapshot(number), self.databases.volumes[_DATA]
        restore = volume.allow_restore(lambda found: found == content)
        if not self.attempt(f"volume snapshot restore {_DATA} {name}").code:
            volume.confirm_restore(restore, content)
            self.cluster.reach("a volume returns to a snapshot")

    def do_roll_back(self):
        began, volumes = self.cluster.loop.time(), self.databases.volumes
        if self.do_deploy().code:
            return
        self.cluster.wait(self.rng.choice((0, 5, 5)))
        restores = {
            name: volumes[name].allow_restore(
                lambda found, name=name: found in self._read_copies(name, "update.*")
            )
            for name in self._names
            if name in self._rows
        }
        self._restored.clear()
        if not self.run("stack rollback --volumes replica").code:
            for name, restore in restores.items():
                content = max(self._read_copies(name, self._restored.get(name)), default=None)
                if not volumes[name].could_have(content, began, but=restore):
                    self.cluster.violate(f"a rollback restores the wrong data: {name}")
                volumes[name].confirm_restore(restore, content)

    def do_clone(self, number, then):
        snapshot, content = ("", None) if number == "now" else self._choose_snapshot(number)
        clone, began = f"replica-clone{next(self._numbers)}", self.cluster.loop.time()
        flag = snapshot and f"--snapshot {snapshot}"
        if not (outcome := self.attempt(f"volume clone {flag} {_DATA} {clone}")).code:
            found = max(self._read_copies(clone, "*"), default=None)
            is_present = self.databases.volumes[_DATA].could_have(found, began)
            if not (found == content if snapshot else is_present):
                self.cluster.violate(f"a clone differs from its original: {clone}")
        if then == "rm":
            self.run(f"volume rm {clone}")
        return outcome

    def repair_services(self, manager):
        self.host, self._btrfs.whole_seconds = manager, 0.0
        if "!=none" not in str(self.cluster.inspect_service(manager, "replica_db")["Spec"]):
            self.insist(self.do_deploy())

    def check(self, manager):
        self.host = manager
        self.do_convert()
        if self._log == "local":
            yield f"a volume cannot be converted: {_LOG}"
        for name in self._names:
            options = f"-o copies={self._copies} -o interval=4s -o max-loss={_LOSS_SECONDS_MAX}s"
            self._is_automatic = True
            self.insist(self.run(f"volume update {options} {name}"))
        service = self.cluster.inspect_service(manager, "replica_db")
        state = service.get("UpdateStatus", {}).get("State", "completed")
        if "paused" in state:
            self.insist(self.do_deploy())
            yield "the update of a service with replicated volumes has paused"
        elif any("last update is gone" in str(self._inspect(name)) for name in self._names):
            self.insist(self.do_deploy())
            yield "a volume has no snapshot from before its last update"
        if "completed" not in state:
            yield "an update does not end: replica_db"
        for name in self._names:
            yield from self._check_copies(name)
            yield from self.databases.check_volume(name)
        for name, content in self._snapshots.items():
            if self._read_snapshot(name) != {content}:
                yield f"a snapshot has vanished or changed: {name}"
        if self._read_copies(_DATA, "unsent.*"):
            self.cluster.reach("a former owner keeps its unsent writes")
        self._exercise()

    def _check_copies(self, name):
        status, volume = self._inspect(name), self.databases.volumes[name]
        states = [copy["State"] for copy in status.get("Copies", ())]
        # A standby stays while it alone has a snapshot.
        is_kept = any(status["Owner"] not in row["Nodes"] for row in status.get("Snapshots", ()))
        if states != ["ready"] * max(self._copies, len(states) * is_kept):
            yield f"a volume does not have its copies: {name}: {status}"
        if status["State"] != "ready" or status["Problems"]:
            yield f"a volume is not ready: {name}: {status}"
        if self.databases.writers.get(name) != status["Owner"]:
            yield f"no task writes on a volume's owner: {name}"
        if len(self._read_copies(name, "live")) != 1:
            yield f"several nodes have a writable copy: {name}"
        losses = list(map(volume.measure_loss, self._read_copies(name, "sync.*")))
        if len(states) > 1 and sum(loss < 6 for loss in losses) < len(states):
            yield f"a standby is behind: {name}: {losses}"

    def _exercise(self):
        """In a healthy cluster, volumes move, and fail over by themselves."""
        match self.rng.randrange(4):
            case 0:
                node = self.rng.choice(list(self.cluster.hosts))
                self.insist(self.do_migrate(_DATA, node))
                self.await_writer(_DATA, [node])
            case 1:
                self.insist(self.do_snapshot())
                self.insist(self.do_clone("now", "keep"))
            case _:
                self._fail_over()
        if self._adopts:
            rehearse_adoption(self)

    def _fail_over(self):
        hosts, owner = self.cluster.hosts.values(), self._find_host("owner")
        has_quorum = not owner.store or sum(bool(host.store) for host in hosts) > 2
        # Other features expect no further fault.
        if has_quorum and self.cluster.features.keys() <= {"backup", "replica"}:
            with self.unplug(owner):
                self.await_writer(_DATA)
            self.cluster.wait(3)

    def summarize(self, manager):
        self.host = manager
        status = self._inspect()
        kinds = sorted(row["Kind"] for row in status["Snapshots"] if row["Kind"] != "unsent")
        return status["State"], status["Owner"] == "n2", kinds, sorted(self._rows)

    def tear_down(self, manager):
        self.cluster.require(manager, "stack rm replica")
        names = self.cluster.require(manager, "volume ls -q -f driver=replicated").split()
        self.cluster.require(manager, f"volume rm {' '.join(names)}")
        self.cluster.require(manager, "volume trash purge --all --force")

    def check_leftovers(self, _manager):
        for host in self.cluster.hosts.values():
            for path in host.config.state_dir.glob("replicas/*/copy.json"):
                yield f"a removed volume has left a copy: {path.parent.name} on {host.name}"


FEATURE = Replica
