"""Builds the stages of a plan, all at once as far as they do not need each other."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import msgspec

from worker.build import plan
from worker.build.api import StepStarted
from worker.build.cache import keys
from worker.build.cache.entries import LAYER, Entry
from worker.build.dockerfile.sources import without_credentials
from worker.build.files import overlay
from worker.build.files.paths import ROOT
from worker.build.files.scan import clean
from worker.build.steps import copying
from worker.build.steps.recipes import Recipes, settings_of
from worker.build.steps.running import Command, RunSettings
from worker.build.steps.session import Report, Session
from worker.build.steps.snapshots import Snapshot
from worker.build.steps.sources import Layered, Sources, find_image, selections_of
from worker.images.layers.unpack import LAYER_ROOT_MODE
from worker.images.removal import short_id

_DESCRIPTION_CHARACTERS = 500


class _Position(msgspec.Struct, frozen=True):
    """A file system on the way through a stage, and the line of the last step that was run.

    `history` identifies the steps so far that have only changed the configuration.
    """

    snapshot: Snapshot
    rebuilt_line: int = 0
    history: str = ""


class Stages:
    """The execution of one plan."""

    def __init__(self, session: Session, whole: plan.Plan) -> None:
        """Begin with nothing built."""
        self._session = session
        self._plan = whole
        self._stages = {stage.index: _with_layered_base(stage) for stage in whole.stages}
        self.sources = Sources(session, whole, self._snapshot)
        self.recipes = Recipes(session, self.sources, self._stages)
        self._imported: dict[int, tuple[int, Snapshot | None]] = {}
        # The number of each stage's FROM among all instructions.
        self._numbers: dict[int, int] = {}
        self._total = 0
        for stage in self._stages.values():
            self._numbers[stage.index] = self._total + 1
            self._total += 1 + len(stage.steps)

    def lineage(self) -> list[plan.Stage]:
        """Return the target, after the stages on which it is based."""
        found = [self._stages[self._plan.stages[-1].index]]
        while isinstance(found[0].base, plan.StageSource):
            found.insert(0, self._stages[found[0].base.index])
        return found

    async def build(self) -> Snapshot:
        """Build the target. The first step that fails ends this, and the session stops the rest."""
        target = self._plan.stages[-1]
        if not self._session.request.no_cache:
            await self.recipes.load(str(target.platform))
        uncached: set[int] = set()
        for stage in self._stages.values():
            if self._ignores_cache(stage) or uncached.intersection(stage.needs):
                uncached.add(stage.index)
        needed = {target.index}
        for stage in reversed(self._stages.values()):
            if stage.index in needed:
                is_cached = stage.index not in uncached
                done, _ = self._imported[stage.index] = (
                    await self.recipes.imported(stage) if is_cached else (0, None)
                )
                needed |= _needs(stage, done)
        await asyncio.gather(*map(self._snapshot, sorted(needed)))
        return await self._snapshot(target.index)

    def _ignores_cache(self, stage: plan.Stage) -> bool:
        request = self._session.request
        return request.no_cache or stage.name in map(
            str.lower, filter(None, request.no_cache_stages)
        )

    async def _snapshot(self, index: int) -> Snapshot:
        return (await self._result(index)).snapshot

    async def _result(self, index: int) -> _Position:
        return await self._session.once(("stage", index), lambda: self._stage(self._stages[index]))

    async def _stage(self, stage: plan.Stage) -> _Position:
        session = self._session
        done, imported = self._imported[stage.index]
        with session.located(stage.location):
            assert isinstance(stage.base, Layered)
            if imported is None and isinstance(stage.base, plan.StageSource):
                position = await self._result(stage.base.index)
            else:
                position = _Position(imported or await self.sources.snapshot(stage.base))
            with session.reported(self._started(stage, 0, stage.text)) as report:
                if isinstance(stage.base, plan.ImageSource):
                    image = await find_image(session, stage.base)
                    session.notes_to(report)(f"using {short_id(image.id)} from {image.origin}\n")
        for number, step in enumerate(stage.steps, 1):
            started = self._started(stage, number, step.text, is_metadata=step.operation is None)
            if step.operation is None:
                position, is_known = self._note_metadata(step, position)
                with session.reported(started) as report:
                    report.cached = bool(done) or (is_known and not self._ignores_cache(stage))
                continue
            if done:
                with session.reported(started) as report:
                    report.cached = True
                done -= 1
                continue
            for source, _ in keys.sources_of(step.operation):
                if isinstance(source, plan.StageSource):
                    await self._result(source.index)
            with session.located(step.location), session.reported(started) as report:
                entry = await self._layer(stage, step, position, report)
                line = position.rebuilt_line if report.cached else step.location.first
                position = _Position(position.snapshot.with_layer(entry), line, position.history)
        return position

    def _note_metadata(self, step: plan.Step, position: _Position) -> tuple[_Position, bool]:
        """Remember a step without a layer; tell whether an earlier build had it at this point."""
        request, cache = self._session.request, self._session.cache
        arguments = sorted(item for item in request.build_args.items() if item[0] in step.text)
        key = keys.digest(
            request.scope, position.snapshot.id, position.history, step.text, arguments
        )
        is_known = cache.recall(key) is not None
        cache.remember(key, "")
        return msgspec.structs.replace(position, history=key), is_known

    def _started(
        self, stage: plan.Stage, number: int, text: str, *, is_metadata: bool = False
    ) -> StepStarted:
        return StepStarted(
            step=0,
            text=text,
            stage=stage.name or (f"stage-{stage.index}" if len(self._stages) > 1 else ""),
            number=self._numbers[stage.index] + number,
            total=self._total,
            is_metadata=is_metadata,
        )

    async def _layer(
        self, stage: plan.Stage, step: plan.Step, position: _Position, report: Report
    ) -> Entry:
        """Return the held layer of a step, from the cache or new."""
        session, cache, operation = self._session, self._session.cache, step.operation
        assert operation is not None
        contents = [await self.sources.content(*selected) for selected in selections_of(operation)]
        below = position.snapshot
        if isinstance(operation, plan.Copy) and await copying.is_independent(
            session, self.sources, operation, below, contents
        ):
            below = Snapshot()
        settings = settings_of(session, stage, operation)
        plain = keys.digest(keys.without_sources(operation))
        key = keys.digest(session.request.scope, below.id, plain, settings, contents)
        ignores_cache = self._ignores_cache(stage)
        # A second build with the same step waits for the first, and then finds its result.
        async with asyncio.Lock() if ignores_cache else cache.lock(key):
            entry = None if ignores_cache else cache.find(key)
            if entry is not None:
                report.cached = True
                session.hold(entry)
                return entry
            entry = cache.new_entry(
                LAYER, key, without_credentials(step.text)[:_DESCRIPTION_CHARACTERS]
            )
            entry.scope, entry.parent, entry.operation = session.request.scope, below.id, plain
            entry.facts, entry.depth = (
                keys.facts_of(operation, contents, settings),
                len(below.layers),
            )
            listing = await self._listing(operation)
            if ignores_cache:
                report.cache_miss = "the cache is turned off for this step"
            elif position.rebuilt_line and below.id:
                report.cache_miss = f"the step in line {position.rebuilt_line} was rebuilt"
            else:
                report.cache_miss = await self._explain(entry, listing, below)
            async with session.temporary() as place:
                if isinstance(operation, plan.Run):
                    how = RunSettings(stage.platform, self._plan.proxy_env, ignores_cache)
                    await Command(session, operation, how, report).run(self.sources, below, place)
                elif isinstance(operation, plan.Copy):
                    entry.has_client_times = await copying.copy(
                        session, self.sources, operation, below, place
                    )
                else:
                    await copying.make_directory(session, operation, below, place)
                layer = place / overlay.UPPER
                entry.is_empty = _finish(layer)
                cache.add(entry, layer, msgspec.msgpack.encode(listing) if listing else b"")
                session.hold(entry)
            return entry

    async def _listing(self, operation: plan.Operation) -> dict[bytes, bytes]:
        """Return a hash of each file that a step reads, except in whole mounted stages."""
        listing: dict[bytes, bytes] = {}
        for source, selection in selections_of(operation):
            is_whole = selection.is_literal and clean(selection.path) == ROOT
            if not (is_whole and isinstance(source, Layered)):
                listing |= (await self.sources.scan(source, selection)).listing
        return listing

    async def _explain(self, new: Entry, listing: dict[bytes, bytes], below: Snapshot) -> str:
        cache = self._session.cache
        former = keys.closest(cache.entries.values(), new)
        changes: list[str] = []
        if former is not None and former.operation == new.operation and former.parent == new.parent:
            changes = await asyncio.to_thread(_changes, cache.listing_of(former), listing)
        is_on_image = not any(isinstance(layer, Entry) for layer in below.layers)
        return keys.explain(former, new, changes, is_on_image=is_on_image)


def _changes(file: Path, listing: dict[bytes, bytes]) -> list[str]:
    try:
        former = msgspec.msgpack.decode(file.read_bytes(), type=dict[bytes, bytes])
    except FileNotFoundError, msgspec.MsgspecError:
        former = {}  # The step had no files, or has just been removed.
    return keys.changed_files(former, listing)


def _finish(layer: Path) -> bool:
    """Give a layer's root the owner and mode of all roots; return whether it is empty."""
    os.chown(layer, 0, 0)
    layer.chmod(LAYER_ROOT_MODE)
    with os.scandir(layer) as entries:
        return next(entries, None) is None


def _needs(stage: plan.Stage, done: int) -> set[int]:
    """Return the stages that a stage needs if its first operations are not run."""
    operations = [step.operation for step in stage.steps if step.operation is not None][done:]
    sources = [source for operation in operations for source, _ in keys.sources_of(operation)]
    sources += [] if done else [stage.base]
    return {source.index for source in sources if isinstance(source, plan.StageSource)}


def _with_layered_base(stage: plan.Stage) -> plan.Stage:
    """Turn a stage that is based on a directory into one that begins by copying it."""
    if isinstance(stage.base, Layered):
        return stage
    copy = plan.Copy(items=(plan.CopyItem(source=stage.base, path="/"),), destination="/")
    first = plan.Step(
        location=stage.location, text="COPY / /", operation=copy, created_by="COPY / /"
    )
    return msgspec.structs.replace(stage, base=plan.Scratch(), steps=(first, *stage.steps))
