"""Finds the steps that images of `--cache-from` already have.

A step's *recipe* is like its key, but has the recipes of other stages in place of their files, and
no ID of an execution. So it is the same on every node, and known before any stage is built.
"""

from __future__ import annotations

from collections.abc import Mapping

from proto.errors import SwarmError
from worker.build import imageconfig, plan
from worker.build.api import BuildWarning
from worker.build.cache import keys
from worker.build.messages import BaseImage
from worker.build.steps.running import key_settings
from worker.build.steps.session import Session
from worker.build.steps.snapshots import Snapshot, snapshot_of
from worker.build.steps.sources import Sources, find_image, selections_of

_RECIPE_CHARACTERS = 32


def settings_of(
    session: Session, stage: plan.Stage, operation: plan.Operation
) -> dict[str, object]:
    """Return what a step depends on besides its operation and files, by its description."""
    own = key_settings(session.request, operation) if isinstance(operation, plan.Run) else {}
    return {"the platform": str(stage.platform), **own}


def alias_of(session: Session, image_snapshot_id: str) -> str:
    """Return the name of the memo that says which snapshot has become some layers of an image."""
    return keys.digest(session.request.scope, "exported", image_snapshot_id)


class Recipes:
    """The recipes of one plan."""

    def __init__(
        self, session: Session, sources: Sources, stages: Mapping[int, plan.Stage]
    ) -> None:
        """Begin without imported images."""
        self._session = session
        self._sources = sources
        self._stages = stages
        self._imported: dict[str, tuple[BaseImage, int]] = {}

    async def load(self, platform: str) -> None:
        """Read the images of `--cache-from`. One that cannot be had only gives a warning."""
        for text in self._session.request.cache_from:
            fields = dict(field.partition("=")[::2] for field in text.split(","))
            source = plan.ImageSource(reference=fields.get("ref", text), platform=platform)
            try:
                image = await find_image(self._session, source)
            except SwarmError as error:
                problem = error.message
            else:
                recipes = imageconfig.recipes_of(image.config)[: len(image.diff_ids)]
                for count, recipe in enumerate(recipes, 1):
                    self._imported.setdefault(recipe, (image, count))
                problem = "" if any(recipes) else "it has no cache metadata of this builder"
            if problem:
                self._session.progress(
                    BuildWarning(text=f"--cache-from {source.reference} is not used: {problem}")
                )

    async def imported(self, stage: plan.Stage) -> tuple[int, Snapshot | None]:
        """Return how many of a stage's operations an image has, and the result of these."""
        if not self._imported:
            return 0, None
        recipes = await self.of_stage(stage)
        count = sum(step.operation is not None for step in stage.steps)
        for done in range(count, 0, -1):
            length = len(recipes) - count + done
            image, layers = self._imported.get(recipes[length - 1], (None, 0))
            if image is not None and layers == length:
                found = snapshot_of(image, layers)
                # If this node has built these layers, it may also have the steps that follow.
                own = self._session.cache.recall(alias_of(self._session, found.id))
                return done, Snapshot(own or found.id, found.layers)
        return 0, None

    async def of_stage(self, stage: plan.Stage) -> list[str]:
        """Return a recipe for each layer of a stage; "" for those of its base image."""
        return (await self._session.once(("recipes", stage.index), lambda: self._compute(stage)))[1]

    async def _of_source(self, source: plan.Source) -> tuple[str, list[str]]:
        """Return the recipe of a whole file system, and those of its layers."""
        if isinstance(source, plan.StageSource):
            stage = self._stages[source.index]
            return await self._session.once(("recipes", stage.index), lambda: self._compute(stage))
        assert isinstance(source, plan.Scratch | plan.ImageSource)
        snapshot = await self._sources.snapshot(source)
        return snapshot.id, [""] * len(snapshot.layers)

    async def _compute(self, stage: plan.Stage) -> tuple[str, list[str]]:
        recipe, below = await self._of_source(stage.base)
        recipes = list(below)
        for step in stage.steps:
            if step.operation is None:
                continue
            with self._session.located(step.location):
                contents = [
                    (await self._of_source(source))[0]
                    if isinstance(source, plan.StageSource | plan.ImageSource)
                    else await self._sources.content(source, selection)
                    for source, selection in selections_of(step.operation)
                ]
            settings = settings_of(self._session, stage, step.operation)
            whole = keys.digest(recipe, keys.without_sources(step.operation), settings, contents)
            recipe = whole[:_RECIPE_CHARACTERS]
            recipes.append(recipe)
        return recipe, recipes
