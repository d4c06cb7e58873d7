"""Finds the stages that a target needs, and plans them. Pure.

A stage can refer only to earlier ones. So one pass backwards from the target finds what is needed,
and one pass forwards plans it. The first needs the configurations of base images, because their
`ONBUILD` triggers can refer to stages too.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import partial

import msgspec

from proto.errors import InvalidError
from proto.images.references import DEFAULT_TAG, is_hex_id, parse_reference
from proto.text import did_you_mean, printable, quoted
from worker.build.dockerfile import sources
from worker.build.dockerfile.expansion import Expander
from worker.build.dockerfile.instructions import Instruction
from worker.build.dockerfile.mounts import mount_origin
from worker.build.dockerfile.parser import Dockerfile, check_frontend, located, parse_trigger
from worker.build.dockerfile.settings import BaseImage, Settings, read_base_image
from worker.build.dockerfile.stages import Scope, StageState, trigger_text
from worker.build.plan import (
    ContextSource,
    ImageSource,
    Location,
    MissingImages,
    Plan,
    PlanOptions,
    Scratch,
    Source,
    Stage,
    StageSource,
)
from worker.images.formats.config import ImagePlatform, parse_platform

_PROXY_VARIABLES = ("http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy")
_IMAGE_SCHEME = "docker-image://"


def plan_build(
    dockerfile: Dockerfile, options: PlanOptions, images: Mapping[ImageSource, bytes]
) -> Plan | MissingImages:
    """Plan a build, or name the base images whose configuration blobs `images` still lacks.

    Raises:
        InvalidError: the build is impossible; a `DockerfileError` if an instruction is the cause.
    """
    if frontend := options.build_args.get("BUILDKIT_SYNTAX"):
        check_frontend(frontend)
    planner = _Planner(dockerfile, options, images)
    needed = planner.needed_stages()
    if planner.missing:
        return MissingImages(planner.missing)
    proxies = {name.lower(): value for name, value in options.build_args.items()}
    return Plan(
        stages=tuple(map(planner.plan_stage, needed)),
        proxy_env=tuple(
            f"{spelling}={proxies[name]}"
            for name in _PROXY_VARIABLES
            if proxies.get(name)
            for spelling in (name.upper(), name)
        ),
        warnings=tuple(dockerfile.warnings),
    )


class _Outline(msgspec.Struct, frozen=True, kw_only=True):
    """What a needed stage starts from, and what it will do."""

    index: int
    base: Source
    platform: ImagePlatform
    image: BaseImage | None
    triggers: list[Instruction]
    instructions: list[Instruction]
    needs: tuple[int, ...]


class _Planner:
    def __init__(
        self, dockerfile: Dockerfile, options: PlanOptions, images: Mapping[ImageSource, bytes]
    ) -> None:
        self.missing: dict[ImageSource, Location] = {}
        self._file = dockerfile
        self._options = options
        self._images = images
        self._expander = Expander(dockerfile.escape)
        self._at = partial(located, dockerfile.filename)
        self._named: dict[str, list[int]] = {}
        for index, stage in enumerate(dockerfile.stages):
            if stage.name:
                self._named.setdefault(stage.name, []).append(index)
        self._target = self._find_target()
        self._global_args = self._read_global_args()
        self._planned: dict[int, tuple[StageState, ImagePlatform]] = {}

    def _find_target(self) -> int:
        name = self._options.target.lower()
        if not name:
            return len(self._file.stages) - 1
        if name not in self._named:
            hint = did_you_mean(name[:100], self._named)
            raise InvalidError(
                f"target stage {quoted(self._options.target)} could not be found{hint}"
            )
        return self._named[name][-1]

    def _read_global_args(self) -> dict[str, str]:
        options = self._options
        values = {"TARGETSTAGE": self._file.stages[self._target].name or "default"}
        for prefix, platform in (("BUILD", options.build_platform), ("TARGET", options.platform)):
            values |= {
                f"{prefix}PLATFORM": str(platform),
                f"{prefix}OS": platform.os,
                f"{prefix}OSVERSION": "",
                f"{prefix}ARCH": platform.architecture,
                f"{prefix}VARIANT": platform.variant,
            }
        values = {name: options.build_args.get(name, value) for name, value in values.items()}
        for instruction in self._file.arguments:
            for word in instruction.arguments:
                name, equals, default = word.partition("=")
                if name in options.build_args:
                    values[name] = options.build_args[name]
                elif equals:
                    with self._at(instruction.location):
                        values[name] = self._expander.word(default, values)
        return values

    def needed_stages(self) -> list[_Outline]:
        """Return the stages that the target needs, in order, and note the missing images."""
        wanted, outlines = {self._target}, []
        for index in range(self._target, -1, -1):
            if index in wanted:
                with self._at(self._file.stages[index].start.location):
                    outlines.append(self._outline(index))
                wanted.update(outlines[-1].needs)
        return outlines[::-1]

    def _outline(self, index: int) -> _Outline:
        text = self._file.stages[index]
        written = self._expander.word(text.start.flag("platform"), self._global_args)
        platform = parse_platform(written, self._options.platform)
        replacement = self._context(text.name, platform)
        base = replacement or self._base(index, platform)
        image = self._image(base, text.start.location)
        # A context that replaces a stage is taken as it is.
        triggers = [] if replacement else self._triggers(base, image)
        parsed = [parse_trigger(trigger, text.start.location) for trigger in triggers]
        instructions = [] if replacement else text.instructions
        used = [base, *self._origins(index, [*parsed, *instructions])]
        return _Outline(
            index=index,
            base=base,
            platform=platform,
            image=image,
            triggers=parsed,
            instructions=instructions,
            needs=tuple(
                sorted({source.index for source in used if isinstance(source, StageSource)})
            ),
        )

    def _base(self, index: int, platform: ImagePlatform) -> Source:
        written = self._file.stages[index].start.arguments[0]
        name = self._expander.word(written, self._global_args)
        if not name:
            raise InvalidError(f"base name ({printable(written, 200)}) should not be blank")
        earlier = [other for other in self._named.get(name.lower(), ()) if other < index]
        return StageSource(index=earlier[-1]) if earlier else self._outside(name, platform)

    def _image(self, base: Source, location: Location) -> BaseImage | None:
        if not isinstance(base, ImageSource):
            return None
        if base not in self._images:
            self.missing[base] = location
            return None
        return read_base_image(self._images[base], base.reference)

    def _triggers(self, base: Source, image: BaseImage | None) -> list[str]:
        if isinstance(base, StageSource):
            parent = self._file.stages[base.index]
            own = [] if parent.name in self._options.contexts else parent.instructions
            texts = [trigger_text(other) for other in own if other.keyword == "ONBUILD"]
        else:
            texts = (image and image.config.on_build) or []
        self._expander.count(sum(len(text) + 1000 for text in texts))  # Each becomes a step.
        return texts

    def _origins(self, index: int, instructions: Iterable[Instruction]) -> Iterator[Source]:
        for instruction in instructions:
            with self._at(instruction.location):
                names = [
                    instruction.flag("from"),
                    *map(mount_origin, instruction.flags.get("mount", ())),
                ]
                found = [self._origin(index, name) for name in names if name]
            yield from found

    def _origin(self, index: int, name: str) -> Source:
        """Resolve the value of a `from` in the stage with this index."""
        if "$" in name:
            raise InvalidError(
                "variable expansion is not supported for --from: define a stage with "
                "FROM ${VARIABLE} AS NAME, and use that name"
            )
        if re.fullmatch(r"[-+]?[0-9]{1,9}", name):
            found = [int(name)]
            if found[0] not in range(len(self._file.stages)):
                raise InvalidError(f"invalid stage index {name}")
        elif not (found := self._named.get(name.lower(), [])):
            return self._outside(name, self._options.platform)
        earlier = [other for other in found if other < index]
        if not earlier:
            raise InvalidError(
                f"cannot use the stage {quoted(name)}: it needs to be defined before this one"
            )
        return StageSource(index=earlier[-1])

    def _outside(self, name: str, platform: ImagePlatform) -> Source:
        """Resolve a name that is no stage."""
        if name == "scratch":
            return Scratch()
        if (source := self._context(name, platform)) is not None:
            return source
        if is_hex_id(name.removeprefix("sha256:")):
            return ImageSource(reference=name, platform=str(platform))
        try:
            familiar = parse_reference(name).familiar.removesuffix(f":{DEFAULT_TAG}")
        except InvalidError as error:
            raise InvalidError(f"failed to parse stage name {quoted(name)}: {error}") from error
        return self._context(familiar, platform) or ImageSource(
            reference=name, platform=str(platform)
        )

    def _context(self, name: str, platform: ImagePlatform) -> Source | None:
        value = self._options.contexts.get(name) if name else None
        if value is None:
            return None
        if value == "local":
            return ContextSource(name=name)
        if value.startswith(_IMAGE_SCHEME):
            reference = value.removeprefix(_IMAGE_SCHEME)
            if reference == "scratch":
                return Scratch()
            return ImageSource(reference=reference, platform=str(platform))
        if repository := sources.git_source(value):
            return repository
        if sources.is_url(value):
            return msgspec.structs.replace(sources.url_source(value), filename="context")
        raise InvalidError(
            f"the context {quoted(name)} is of an unsupported kind: use a directory, "
            f"{_IMAGE_SCHEME}REFERENCE or the URL of a git repository"
        )

    def plan_stage(self, outline: _Outline) -> Stage:
        """Plan a stage, after those that it needs."""
        text = self._file.stages[outline.index]
        with self._at(text.start.location):
            state, platform = self._first_state(outline)
        steps = []
        for position, instruction in enumerate([*outline.triggers, *outline.instructions]):
            with self._at(instruction.location):
                steps.append(state.apply(instruction, is_trigger=position < len(outline.triggers)))
        if outline.index == self._target:
            state.add_labels(self._options.labels)
        self._planned[outline.index] = state, platform
        base = outline.base
        shown = base.reference if isinstance(base, ImageSource) else text.start.arguments[0]
        return Stage(
            index=outline.index,
            name=text.name,
            location=text.start.location,
            text=printable(f"FROM {shown}", 1000),
            base=base,
            platform=platform,
            steps=tuple(steps),
            needs=outline.needs,
            config=msgspec.json.decode(msgspec.json.encode(state.settings())),
            author=state.author,
        )

    def _first_state(self, outline: _Outline) -> tuple[StageState, ImagePlatform]:
        scope = Scope(
            expander=self._expander,
            build_args=self._options.build_args,
            global_args=self._global_args,
            source_of=partial(self._origin, outline.index),
        )
        if isinstance(outline.base, StageSource):
            parent, platform = self._planned[outline.base.index]
            self._expander.count(sum(map(len, [*parent.variables, *parent.variables.values()])))
            return StageState(scope, parent.settings(), parent.author, parent.variables), platform
        image, platform = outline.image, outline.platform
        if image is None:
            return StageState(scope, Settings(working_dir="/"), "", {}), platform
        if image.os and image.architecture:
            platform = ImagePlatform(image.os, image.architecture, image.variant)
        return StageState(scope, image.config, image.author, {}), platform
