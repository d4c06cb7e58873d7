"""The commands of restic 0.14 that backups use. A snapshot has plain files, of one blob each."""

import asyncio
import contextlib
import hashlib
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

import msgspec

from proto.world import get_world

from .files import read_tree, write_tree
from .resticrepository import FatalError, Repository


class Restic:
    """Reads one file after the other, so that a backup of running writers is torn.

    Attributes:
        snapshots: the files of all that were ever made, by the IDs that the command line shows.
        programs: for `Feature.list_programs`.
    """

    def __init__(self, find_socket, file_seconds):
        self._find_socket, self.file_seconds = find_socket, file_seconds
        self.snapshots, self.programs = {}, {"restic": self._run, "unshare": self._run}

    async def _run(self, process):
        words = process.command[process.command.index("restic") + 1 :]
        if words == ["version"]:
            return process.write(b"restic 0.14.0\n")
        sock = self._find_socket(*process.options["descriptors"])
        repository = Repository(sock, process.variables["RESTIC_PASSWORD"].encode())
        try:
            await _Command(self, process, repository, words[3:]).run()
        except (FatalError, OSError) as error:
            process.complain(f"Fatal: {error}\n".encode())
            return 1
        return 0


class _Command:
    def __init__(self, restic, process, repository, words):
        self._restic, self._process, self._repository = restic, process, repository
        self._words, self._flags = words, dict(pairwise(words))

    async def run(self):
        repository, verb = self._repository, self._words[0]
        if verb == "init":
            await repository.create()
            return
        await repository.open()
        locks = [] if "--no-lock" in self._words else [await self._lock(verb != "backup")]
        try:
            if verb not in {"cat", "snapshots", "rebuild-index"} or "blob" in self._words:
                await repository.load_index()
            output = await getattr(self, f"_run_{verb.replace('-', '_')}")(self._words[-1])
        except FatalError:
            await repository.delete("locks", locks)
            raise
        self._print(output or b"")
        await repository.delete("locks", locks)

    def _print(self, output):
        is_raw = isinstance(output, bytes)
        self._process.write(output if is_raw else msgspec.json.encode(output) + b"\n")

    async def _lock(self, is_exclusive):
        for name in await self._repository.list("locks"):
            if is_exclusive or (await self._repository.load(f"locks/{name}"))["exclusive"]:
                raise FatalError("repository is already locked")
        return await self._repository.save("locks", {"exclusive": is_exclusive})

    async def _read_source(self, name):
        if "--stdin" in self._words:
            return {name: await self._process.input.read()}
        files, source = {}, self._process.options["cwd"] / name
        for done, path in enumerate(read_tree(source)):
            await asyncio.sleep(self._restic.file_seconds)
            files[f"{name}/{path}"] = (source / path).read_bytes()
            self._print({"message_type": "status", "bytes_done": done})
        return files

    async def _run_backup(self, name):
        repository, known = self._repository, set(self._repository.packs)
        files = await self._read_source(name)
        ids = await repository.save_blobs("data", files.values())
        nodes = [{"name": path, "content": [i]} for path, i in zip(files, ids, strict=True)]
        (tree,) = await repository.save_blobs("tree", [msgspec.json.encode({"nodes": nodes})])
        if new := sorted(repository.packs.keys() - known):
            await repository.save_index(new)
        time = datetime.fromtimestamp(get_world().clock.wall(), UTC).isoformat()
        made = await repository.save(
            "snapshots", {"time": time, "tree": tree, "paths": [f"/{name}"]}
        )
        self._restic.snapshots[made[:12]] = files
        return {
            "message_type": "summary",
            "snapshot_id": made[:8],
            "data_added": sum(blob["length"] for pack in new for blob in repository.packs[pack]),
            "total_bytes_processed": sum(map(len, files.values())),
        }

    async def _load_snapshot(self, name):
        """Return a snapshot, and the blobs of its files."""
        if len(name) < 64:
            (name,) = (n for n in await self._repository.list("snapshots") if n.startswith(name))
        snapshot = await self._repository.load(f"snapshots/{name}")
        tree = msgspec.json.decode(await self._repository.load_blob(snapshot["tree"]))
        return snapshot, {node["name"]: node["content"][0] for node in tree["nodes"]}

    async def _run_restore(self, name):
        snapshot, blobs = await self._load_snapshot(name)
        Path(self._flags["--target"] + snapshot["paths"][0]).mkdir(parents=True, exist_ok=True)
        for path, blob in blobs.items():
            await asyncio.sleep(self._restic.file_seconds)
            data = await self._repository.load_blob(blob)
            write_tree(Path(self._flags["--target"]), {path: data})

    async def _run_dump(self, path):
        _, blobs = await self._load_snapshot(self._words[-2])
        return await self._repository.load_blob(blobs[path[1:]])

    async def _run_stats(self, name):
        _, blobs = await self._load_snapshot(name)
        found = map(self._repository.find_blob, blobs.values())
        return {"total_size": sum(blob["length"] for _, blob in found)}

    async def _run_cat(self, name):
        repository, key, kind = self._repository, self._repository.key, self._words[-2]
        if name == "masterkey":
            return {"encrypt": key[:32], "mac": {"k": key[32:48], "r": key[48:]}}
        if kind == "blob":
            return await repository.load_blob(name)
        return await repository.load(f"{'snapshots' if kind == 'snapshot' else kind}/{name}")

    async def _run_snapshots(self, _):
        names = await self._repository.list("snapshots")
        self._print([await self._repository.load(f"snapshots/{n}") | {"id": n} for n in names])

    async def _list_needed_packs(self):
        needed = set()
        for name in await self._repository.list("snapshots"):
            snapshot, blobs = await self._load_snapshot(name)
            needed |= {
                self._repository.find_blob(i)[0] for i in (snapshot["tree"], *blobs.values())
            }
        return needed

    async def _run_check(self, scope):
        repository, packs = self._repository, sorted(self._repository.packs)
        if set(packs) - set(await repository.list("data")):
            raise FatalError("repository contains errors")
        await self._list_needed_packs()
        for name in packs if scope == "--read-data" else packs[::10]:
            if hashlib.sha256(await repository.fetch_pack(name)).hexdigest() != name:
                raise FatalError("repository contains errors")

    async def _replace_index(self, packs):
        former = await self._repository.list("index")
        await self._repository.save_index(sorted(packs))
        await self._repository.delete("index", former)

    async def _run_prune(self, _):
        needed, present = await self._list_needed_packs(), set(await self._repository.list("data"))
        if needed - present:
            raise FatalError("packs from index missing in repo")
        await self._replace_index(needed)
        await self._repository.delete("data", sorted(present - needed))

    async def _run_rebuild_index(self, _):
        for name in await self._repository.list("data"):
            with contextlib.suppress(FatalError):  # It skips the packs that it cannot read.
                await self._repository.index_pack(name)
        await self._replace_index(self._repository.packs)
