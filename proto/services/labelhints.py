"""Warnings about labels that look like Swarm's, but are misspelt or on the wrong object. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from proto.text import quoted

_PREFIX = "swarm."
_FOR_BINDS = (
    "backup.exclude backup.include backup.keep backup.max-pause backup.method backup.schedule"
)
_NAMES = {
    "service": (
        f"{_FOR_BINDS} accept placement.home publish.addresses restart.default trial.isolated "
        "autoscale depends.on drain.delay drain.timeout endpoint.affinity file.signal file.update "
        "job.deadline job.once job.overlap job.schedule job.zone placement.strategy priority "
        "publish.address publish.source rebalance.auto route stopped update.canary "
        "update.max-error-rise update.on-push update.poll update.steps update.timeout "
        "versions.kept volume.stay build.arguments"
    ),
    "container": "api.account api.socket devices gpus image.store ipc pid privileged uts "
    f"archives archives.writable run variables volumes.from volumes.keep {_FOR_BINDS}",
    "volume": (
        "backup backup.check backup.continuous backup.dump backup.keep backup.max-pause "
        "backup.method "
        "backup.restore backup.schedule volume.adopts volume.copy volume.origin volume.stay "
        "volume.writers"
    ),
    "node": "builder drain.order public-address",
    "secret or config": "project.source versions.kept",
    "cluster": "catalog outage.wait placement.strategy preemption rebalance.joined volume.trash",
}
_SIMILAR_PREFIX = re.compile(r"\s*(?:x-)?(?:swarm[sd]?|swram|sawrm|swam|swrm)[._-]", re.IGNORECASE)
_SIMILARITY_MIN = 0.8
_NAME_CHARACTERS_MAX = 100


def warn_of_labels(labels: Iterable[str], kind: str, owner: str) -> Iterator[str]:
    """Yield a warning for each label without effect on an object, which is called `owner`.

    Other programs use the prefix too, so a label that resembles none of Swarm's gets no warning.
    """
    for label in sorted(labels):
        if match := _SIMILAR_PREFIX.match(label):
            name = label[match.end() :][:_NAME_CHARACTERS_MAX]
            name = "route" if name.startswith("route.") else name
            if hint := find_hint(name, kind, has_prefix=match[0] == _PREFIX):
                yield f"{owner} has the label {quoted(label)}, which has no effect{hint}"


def find_hint(name: str, kind: str, *, has_prefix: bool) -> str:
    """Return the end of a message that says which label a name without its prefix may mean."""
    if has_prefix and name in _NAMES[kind].split():
        return ""
    import difflib  # noqa: PLC0415 -- only for mistakes

    kinds = {known: key for key in (*reversed(_NAMES), kind) for known in _NAMES[key].split()}
    plain = name.strip().lower()
    family = [known for known in kinds if known.split(".")[0] == plain.split(".")[0]]
    near = difflib.get_close_matches(plain, kinds, 1, _SIMILARITY_MIN)
    for meant in near or difflib.get_close_matches(plain, family, 1, 0.0):
        if kinds[meant] == kind:
            return f": did you mean {_PREFIX}{meant}?"
        where = " (deploy.labels in a compose file)" if kinds[meant] == "service" else ""
        return f": {_PREFIX}{meant} is a label of a {kinds[meant]}{where}"
    return ""
