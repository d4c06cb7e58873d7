"""Deploys a project with the real planner, leader and delivery, but without daemons.

The mounts of a task are looked up in a table instead of being mounted, and a volume is a folder.
"""

import json
import os
import posixpath
import shutil

import msgspec
from msgspec.structs import replace

from cli.commands.stacks.folder import LocalFolder
from cli.plans.partial import Part
from engine.convert.stack import WireDeployment
from engine.routes.services.stack_plans import deployment_of
from manager.control.files.contents import content_of
from manager.control.stacks.revisions import Origin
from manager.store.volumes.reports import store_absence
from manager.store.volumes.unwritten import find_mounted_copy, find_written
from proto.containers.archives import parse_archives
from proto.deployments.projects import WireProject
from proto.errors import InvalidError
from proto.objects import BackupEntry, BackupSet, VolumeContent
from proto.services.consequences import Consent, Grade, Harm
from proto.volumes.copies import find_family
from stack.conversion.deployment import objects_of
from stack.conversion.requests import Conversion
from stack.loading.manifest import LoadSettings, load
from stack.project.planning import plan_project
from stack.variables.interpolation import Variables
from tests.unit.volumes.conftest import VolumeWorld
from worker.runtime.api import ContainerMount
from worker.runtime.project import copies
from worker.runtime.project.delivering import deliver_files, merge_files
from worker.runtime.project.seeding import seed_volume
from worker.runtime.project.unpacking import Owner, unpack_archive
from worker.task.archives import open_archives

NODE = "w1"
OWNER = Owner(os.getuid(), os.getgid())


def read_tree(top):
    """Return the texts of a file, or of the files below a folder."""
    found = [top] if top.is_file() else (path for path in top.rglob("*") if path.is_file())
    return {str(path.relative_to(top)): path.read_text() for path in found}


def write_file(path, text):
    """Create or change a file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


class Cluster:
    """A leader with the stack `shop`, and the disk of its node."""

    def __init__(self, world, root):
        self.world, self.root, self.project = world, root, root / "project"
        self.volumes, self.tasks, self.questions = root / "volumes", {}, []
        self.volumes.mkdir()
        world.rounds = 3

    @classmethod
    async def start(cls, root, files):
        """Begin with a project's files."""
        world = await VolumeWorld().start()
        row = world.view.cluster
        strict = replace(row, spec=replace(row.spec, refuses_harm=True))
        await world.store.update(lambda tx: tx.update(strict))
        for name, text in files.items():
            write_file(root / "project" / name, text)
        return cls(world, root)

    def describe(self):
        """Return what the API tells a client."""
        stored, found = self.world.control.stacks.inspect_project("shop"), ({}, {})
        for volume in sorted(self.volumes.iterdir()):
            if family := find_family(volume.name):
                written = find_written(self.world.view, "shop", volume.name)
                state = replace(copies.describe_copy(str(volume)), volume=volume.name)
                if written == volume.name or (state.kept and not written):
                    found[not written][family] = state
        return replace(stored, copies=found[0], unwritten=found[1])

    async def up(
        self, services, *, choices=None, ignored=None, order="stop-first", node=NODE, only=""
    ):
        """Deploy services, each a list of mounts, or `only` one; raises `InvalidError`."""
        deploy = {"placement": {"constraints": [f"node.id=={node}"] if node else []}}
        deploy["update_config"] = {"order": order}
        common = {"image": "web:1", "deploy": deploy}
        keys = {name: common | {"volumes": mounts} for name, mounts in services.items()}
        directory, variables = str(self.project), Variables({})
        settings = LoadSettings(
            directory=directory, home="/root", variables=variables, read=str, is_compose=True
        )
        text = json.dumps({"name": "shop", "services": keys, "x-mounts": choices or {}})
        manifest, folder = load([("compose.yaml", text)], settings), LocalFolder(directory)
        part = Part({f"shop_{name}" for name in services if only not in {"", name}})
        plan = plan_project(
            "shop",
            manifest,
            directory,
            self.describe(),
            folder,
            list_ignored=lambda _: ignored,
            deferred=part.deferred,
        )
        if plan.problems:
            raise InvalidError("\n".join(plan.problems))
        body, specs = objects_of(Conversion("shop", plan.manifest, ()), variables, bytes)
        body["Services"] = [{"Spec": spec} for spec in part.narrow(body, specs).values()]
        body["Project"] = msgspec.to_builtins(WireProject(directory, plan.mounts))
        wanted = await deployment_of("shop", msgspec.convert(body, WireDeployment))

        async def deploy(consent, **more):
            stacks = self.world.control.stacks
            return await stacks.deploy(replace(wanted, consent=consent), Origin(), **more)

        await self._confirm(deploy)
        return plan

    async def roll_back(self, number):
        """Return to a revision; raises `InvalidError`."""

        async def deploy(consent, **more):
            stacks = self.world.control.stacks
            return await stacks.roll_back("shop", number, {}, Origin(), consent=consent, **more)

        await self._confirm(deploy)

    async def _confirm(self, deploy):
        """Say yes to each question, as at a terminal, but accept no refusal."""
        found = (await deploy(Consent(asks=True), is_dry_run=True)).obstacles
        if refusals := [row.message for row in found if row.grade > Grade.QUESTION]:
            raise InvalidError("\n".join(refusals))
        self.questions = [row.message for row in found]
        await deploy(Consent(frozenset({Harm.LEAVE_DATA})))
        await self.run()

    async def down(self):
        """Remove the stack's objects one by one, as any client does."""
        control, view = self.world.control, self.world.view
        await self.world.remove_stack()
        for row in view.secrets:
            await control.secrets.remove(row.id)
        for row in view.networks.find("stack", "shop"):
            await control.networks.remove(row.id)
        await self.world.store.update(
            lambda tx: [tx.delete(type(row), row.id) for row in list(tx.networks)]
        )
        await self.run()

    async def run(self):
        """Start the tasks whose specs have changed, and clean up and report as a node does."""
        await self.world.settle()
        specs = {row.spec.name.removeprefix("shop_"): row.spec for row in self.world.view.services}
        self.tasks = {name: task for name, task in self.tasks.items() if name in specs}
        for name, spec in sorted(specs.items()):
            container = spec.task.container
            mounts = [replace(mount, is_unwritten=False) for mount in container.mounts]
            version = mounts, container.labels, container.secrets
            if self.tasks.get(name, (None,))[0] != version:
                self.tasks[name] = version, self._start_task(name, container)
        await self.report()

    def _start_task(self, name, container):
        view, memory = self.world.view, self.root / "memory" / name
        shutil.rmtree(memory, ignore_errors=True)
        memory.mkdir(parents=True)
        parts = {
            ref.file.name: content_of(view, ref.secret_id, ref.version) for ref in container.secrets
        }
        mounts, table = {}, {}
        for mount in container.mounts:
            volume, record = self.volumes / mount.source, self.root / "records" / mount.source
            volume.mkdir(exist_ok=True)
            record.mkdir(parents=True, exist_ok=True)
            table[mount.target] = volume / mount.volume_subpath, mount.read_only
            mounts[mount.target] = ContainerMount(
                *("bind", mount.target, str(volume), mount.volume_subpath),
                read_only=mount.read_only,
                seed_record=str(record),
            )
        rows = sorted(parse_archives(container.labels), key=lambda row: not row.parts)
        targets = [*mounts, *(row.target for row in rows)]
        for number, archive in enumerate(open_archives(rows, parts)):
            place, mount = memory / str(number), mounts.get(archive.target)
            if archive.is_copy:
                deliver_files(archive, mount, targets, OWNER, str)
            elif archive.is_seed:
                seed_volume(archive, mount, place, OWNER, str)
            else:
                unpack_archive(archive, place, OWNER)
                table[archive.target] = place, True
        for archive in open_archives(rows, parts):
            if archive.is_copy:
                merge_files(archive, mounts[archive.target], {})
        return table

    async def report(self):
        """Tell the leader which volumes have data, and remove the copies that nobody needs."""
        used = {mount.source for version, _ in self.tasks.values() for mount in version[0]}
        for volume in sorted(self.volumes.iterdir()):
            is_copy = bool(find_family(volume.name))
            has_data = copies.holds_data(str(volume)) if is_copy else any(volume.iterdir())
            if is_copy and not has_data and volume.name not in used:
                await self.remove(volume.name)
            else:
                content = VolumeContent.DATA if has_data else VolumeContent.EMPTY
                await self.world.fill(NODE, volume.name, content)

    async def remove(self, name):
        """Delete a volume."""
        shutil.rmtree(self.volumes / name)
        shutil.rmtree(self.root / "records" / name, ignore_errors=True)
        await self.world.store.update(lambda tx: store_absence(tx, f"{NODE}/{name}", tx.base))

    async def lose_volumes(self):
        """Back the volumes of a removed stack up, and delete them."""
        shutil.copytree(self.volumes, self.root / "backups", symlinks=True)
        for name in sorted(path.name for path in self.volumes.iterdir()):
            await self.remove(name)
            if name not in self.world.view.table(BackupSet):
                row = BackupSet(id=name, name=name, entries=(BackupEntry(id="backup"),))
                await self.world.store.update(lambda tx, row=row: tx.create(row))

    async def restore(self):
        """Restore these backups where the leader puts them, and restart the tasks."""
        for backup in sorted((self.root / "backups").iterdir()):
            volume = self.volumes / find_mounted_copy(self.world.view, backup.name, "/")
            shutil.rmtree(volume, ignore_errors=True)
            backup.rename(volume)
        (self.root / "backups").rmdir()
        self.tasks = {}
        await self.run()

    def look(self, service, target):
        """Return the files that a task has at a path."""
        found = {}
        for inner, (place, _) in sorted(self.tasks[service][1].items()):
            if f"{inner}/".startswith(f"{target}/"):
                top = posixpath.relpath(inner, target)
                found = {n: t for n, t in found.items() if not f"{n}/".startswith(f"{top}/")}
                texts = read_tree(place).items()
                found |= {posixpath.normpath(f"{top}/{name}"): text for name, text in texts}
        return found

    async def write(self, service, path, text):
        """Let a task write a file; tell whether it may."""
        table = self.tasks[service][1]
        target = max((top for top in table if f"{path}/".startswith(f"{top}/")), key=len)
        place, is_read_only = table[target]
        if not is_read_only:
            write_file(place / posixpath.relpath(path, target), text)
            await self.report()
        return not is_read_only
