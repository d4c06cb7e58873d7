"""Applies the instructions of one stage: to its configuration, and as steps. Pure.

The entries of the history are worded as by Docker 26.1, since tools parse them.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Mapping
from copy import deepcopy

import msgspec

from proto.containers.signals import is_signal
from proto.errors import InvalidError
from proto.text import printable, quoted
from worker.build.dockerfile import words
from worker.build.dockerfile.copying import plan_copy
from worker.build.dockerfile.expansion import Expander
from worker.build.dockerfile.instructions import Instruction
from worker.build.dockerfile.mounts import absolute, read_mounts
from worker.build.dockerfile.settings import Settings, exposed_ports, go_strings, health_check
from worker.build.dockerfile.sources import without_credentials
from worker.build.plan import BindMount, InlineSource, MakeDirectory, Operation, Run, Source, Step

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SCRIPTS = "/dev/pipes"
_STEP_TEXT_MAX = 2000
# The suffix of an entry for a layer that `RUN`, `COPY` or `ADD` has made.
_MADE_BY = " # buildkit"

_Result = tuple[Operation | None, str]


class Scope(msgspec.Struct, frozen=True, kw_only=True):
    """What the instructions of a stage can refer to.

    Attributes:
        build_args: the values that the user has given.
        global_args: the arguments that are predefined, or declared before the first stage.
        source_of: resolves the value of a `from`.
    """

    expander: Expander
    build_args: Mapping[str, str]
    global_args: Mapping[str, str]
    source_of: Callable[[str], Source]


class StageState:
    """A stage's configuration and variables after the instructions so far.

    Args:
        scope: what its instructions can refer to.
        settings: those of the base; they are not changed.
        author: that of the base.
        inherited: the variables of the base, if that is a stage; its arguments stay in effect.
    """

    def __init__(
        self, scope: Scope, settings: Settings, author: str, inherited: Mapping[str, str]
    ) -> None:
        self._scope = scope
        scope.expander.count(len(msgspec.json.encode(settings)))
        self._settings = deepcopy(msgspec.structs.replace(settings, on_build=None))
        self._env = dict(entry.partition("=")[::2] for entry in settings.env or ())
        self._env.setdefault("PATH", DEFAULT_PATH)
        self.author = author
        self.variables = {**inherited, **self._env}
        self._declared: list[str] = []
        self._has_cmd = False

    def settings(self) -> Settings:
        """Return the configuration."""
        env = [f"{name}={value}" for name, value in self._env.items()]
        return msgspec.structs.replace(self._settings, env=env)

    def apply(self, instruction: Instruction, *, is_trigger: bool = False) -> Step:
        """Apply the next instruction, and return its step.

        Raises:
            InvalidError: an argument is invalid.
        """
        operation, entry = _HANDLERS[instruction.keyword](self, instruction)
        self._scope.expander.count(len(entry))
        text = f"{'ONBUILD ' * is_trigger}{instruction.keyword} {instruction.line}"
        if instruction.keyword == "RUN" and instruction.heredocs:
            first, _, rest = instruction.heredocs[0].content.strip().partition("\n")
            text += f" ({first}{'...' * bool(rest)})"
        text = printable(without_credentials(text[:_STEP_TEXT_MAX]).replace("\t", " "))
        return Step(location=instruction.location, text=text, operation=operation, created_by=entry)

    def _expand(self, text: str) -> str:
        return self._scope.expander.word(text, self.variables)

    def _pairs(self, instruction: Instruction) -> tuple[dict[str, str], str]:
        """Expand all names and values before any takes effect; also return the history's entry."""
        expanded = [self._expand(word) for word in instruction.arguments]
        pairs = list(zip(expanded[::2], expanded[1::2], strict=True))
        if not all(name for name, _ in pairs):
            raise InvalidError(f"{instruction.keyword} names can not be blank")
        return dict(pairs), " ".join([instruction.keyword, *map("=".join, pairs)])

    def _in_shell(self, command: str) -> list[str]:
        return [*(self._settings.shell or ("/bin/sh", "-c")), command]

    def _command(self, instruction: Instruction) -> list[str]:
        if instruction.is_json:
            return list(instruction.arguments)
        return self._in_shell("".join(instruction.arguments))

    @property
    def _working_dir(self) -> str:
        return absolute("/", self._settings.working_dir or "/")

    def arg(self, instruction: Instruction) -> _Result:
        """Declare arguments."""
        scope, shown = self._scope, []
        for word in instruction.arguments:
            written, equals, default = word.partition("=")
            name = self._expand(written)
            # The default of a given argument is only shown, so `${NAME:?}` must not fail in it.
            if not (name in scope.build_args and "?" in default):
                default = self._expand(default)
            shown.append(name + equals + default)
            value = scope.build_args.get(name, default if equals else scope.global_args.get(name))
            if value is not None:
                self.variables[name] = value
            self._declared.append(name)
        return None, " ".join(["ARG", *shown])

    def env(self, instruction: Instruction) -> _Result:
        """Set variables of the image."""
        pairs, entry = self._pairs(instruction)
        self._env.update(pairs)
        self.variables.update(pairs)
        return None, entry

    def label(self, instruction: Instruction) -> _Result:
        """Set labels."""
        pairs, entry = self._pairs(instruction)
        self.add_labels(pairs)
        return None, entry

    def add_labels(self, labels: Mapping[str, str]) -> None:
        """Set labels, with no step."""
        if labels:
            self._settings.labels = self._settings.labels or {}
            self._settings.labels.update(labels)

    def run(self, instruction: Instruction) -> _Result:
        """Plan a command."""
        network = _network(instruction)
        texts = instruction.flags.get("mount", [])
        mounts = read_mounts(texts, self._working_dir, self._expand, self._scope.source_of)
        args = self._command(instruction)
        if not args:
            raise InvalidError("RUN requires a command")
        if instruction.heredocs:
            doc = instruction.heredocs[0]
            if words.marker_of(args[-1]) is None:
                args = self._in_shell(instruction.with_documents(args[-1]))
            elif doc.raw.startswith("#!"):
                name = posixpath.basename(absolute("/", doc.marker.name)) or "script"
                script = InlineSource(filename=name, content=doc.content, mode=0o755)
                mounts = (BindMount(target=_SCRIPTS, source=script), *mounts)
                args = self._in_shell(f"{_SCRIPTS}/{name}")
            else:
                args = self._in_shell(doc.content)
        env = tuple(f"{name}={value}" for name, value in self.variables.items())
        self._scope.expander.count(sum(map(len, env)))
        operation = Run(
            args=tuple(args),
            env=env,
            working_dir=self._working_dir,
            user=self._settings.user or "",
            network="none" if network == "none" else "host" if network == "host" else "",
            mounts=mounts,
        )
        declared = [f"{name}={self.variables.get(name, '')}" for name in self._declared]
        count = [f"|{len(declared)}"] if declared else []
        return operation, " ".join(["RUN", *count, *declared, *args]) + _MADE_BY

    def copy(self, instruction: Instruction) -> _Result:
        """Plan `COPY` or `ADD`."""
        scope = self._scope
        operation, entry = plan_copy(
            instruction, self._working_dir, scope.expander, self.variables, scope.source_of
        )
        return operation, entry + _MADE_BY

    def workdir(self, instruction: Instruction) -> _Result:
        """Change the working directory. An absolute one is kept as it is written."""
        path = self._expand(instruction.arguments[0])
        if not path.startswith("/"):
            path = absolute(self._working_dir, path)
        self._settings.working_dir = path
        operation = MakeDirectory(path=self._working_dir, user=self._settings.user or "")
        return None if path == "/" else operation, f"WORKDIR {path}"

    def cmd(self, instruction: Instruction) -> _Result:
        """Set the default command."""
        command = self._command(instruction)
        self._settings.cmd = command or None
        self._settings.args_escaped = self._has_cmd = True
        return None, f"CMD {go_strings(command)}"

    def entrypoint(self, instruction: Instruction) -> _Result:
        """Set the entrypoint, which drops the command of the base."""
        command = self._command(instruction)
        self._settings.entrypoint = command or None
        if not self._has_cmd:
            self._settings.cmd = None
        return None, f"ENTRYPOINT {go_strings(command)}"

    def expose(self, instruction: Instruction) -> _Result:
        """Declare ports."""
        ports = exposed_ports(
            spec for word in instruction.arguments for spec in self._expand(word).split()
        )
        self._settings.exposed_ports = self._settings.exposed_ports or {}
        self._settings.exposed_ports.update({port: {} for port in ports})
        return None, f"EXPOSE map[{' '.join(f'{port}:{{}}' for port in ports)}]"

    def volume(self, instruction: Instruction) -> _Result:
        """Declare volumes."""
        paths = [self._expand(word.strip()) for word in instruction.arguments]
        if not all(paths):
            raise InvalidError("VOLUME specified can not be an empty string")
        self._settings.volumes = self._settings.volumes or {}
        self._settings.volumes.update({path: {} for path in paths})
        return None, f"VOLUME [{' '.join(paths)}]"

    def healthcheck(self, instruction: Instruction) -> _Result:
        """Set the health check."""
        self._settings.healthcheck, entry = health_check(instruction)
        return None, entry

    def user(self, instruction: Instruction) -> _Result:
        """Set the user of later commands, and of containers."""
        self._settings.user = self._expand(instruction.arguments[0])
        return None, f"USER {self._settings.user}"

    def stopsignal(self, instruction: Instruction) -> _Result:
        """Set the signal that stops containers."""
        signal = self._expand(instruction.arguments[0])
        if not is_signal(signal):
            raise InvalidError(f"invalid signal: {quoted(signal)}")
        self._settings.stop_signal = signal
        return None, f"STOPSIGNAL {signal}"

    def shell(self, instruction: Instruction) -> _Result:
        """Set the shell of the shell forms."""
        self._settings.shell = list(instruction.arguments)
        return None, f"SHELL [{' '.join(instruction.arguments)}]"

    def maintainer(self, instruction: Instruction) -> _Result:
        """Set the author."""
        self.author = instruction.arguments[0]
        return None, f"MAINTAINER {self.author}"

    def onbuild(self, instruction: Instruction) -> _Result:
        """Keep a trigger for the stages that are based on this one."""
        self._settings.on_build = self._settings.on_build or []
        self._settings.on_build.append(trigger_text(instruction))
        return None, ""


def trigger_text(instruction: Instruction) -> str:
    """Return the trigger of an `ONBUILD` instruction, as an image stores it."""
    return instruction.with_documents(instruction.arguments[0])


def _network(instruction: Instruction) -> str:
    """Check the flags of `RUN` that ask for privileges, and return its network."""
    if instruction.flag("security") not in {"", "sandbox"} or "device" in instruction.flags:
        raise InvalidError(
            "RUN --security and --device are not supported: a build gets no privileges on the node"
        )
    network = instruction.flag("network")
    if network not in {"", "default", "none", "host"}:
        raise InvalidError(f"invalid network mode {quoted(network)}: use default, none or host")
    return network


_HANDLERS: Mapping[str, Callable[[StageState, Instruction], _Result]] = {
    "ADD": StageState.copy,
    "ARG": StageState.arg,
    "CMD": StageState.cmd,
    "COPY": StageState.copy,
    "ENTRYPOINT": StageState.entrypoint,
    "ENV": StageState.env,
    "EXPOSE": StageState.expose,
    "HEALTHCHECK": StageState.healthcheck,
    "LABEL": StageState.label,
    "MAINTAINER": StageState.maintainer,
    "ONBUILD": StageState.onbuild,
    "RUN": StageState.run,
    "SHELL": StageState.shell,
    "STOPSIGNAL": StageState.stopsignal,
    "USER": StageState.user,
    "VOLUME": StageState.volume,
    "WORKDIR": StageState.workdir,
}
