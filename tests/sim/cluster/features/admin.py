"""An administrator creates, changes and removes the objects that need no container."""

from collections import defaultdict
from typing import NamedTuple

from tests.sim.cluster.feature import Feature


class _Kind(NamedTuple):
    """In the commands, `{}` is a text that `show` prints while the object has it."""

    create: str
    update: str
    remove: str
    show: str


def _describe_plain(noun, name, options=""):
    return _Kind(
        f"{noun} create {options} --description {{}} {name}",
        f"{noun} update --description {{}} {name}",
        f"{noun} rm {name}",
        f"{noun} inspect {name}",
    )


def _describe_file(noun):
    return _Kind(
        f"{noun} create --label a={{}} admin -",
        f"{noun} update --label-add a={{}} admin -",
        f"{noun} rm admin",
        f"{noun} inspect admin",
    )


_HOME = "/Shared/admin"
_KINDS = {
    "user": _describe_plain("user", "admin-user"),
    "account": _describe_plain("service-account", "admin-account"),
    "org": _describe_plain("org", "admin-org"),
    "team": _describe_plain("team", "admin-home/team"),
    "role": _describe_plain("role", "admin-role", "--action service.logs"),
    "collection": _describe_plain("collection", f"{_HOME}/inner"),
    "repo": _describe_plain("repo", "admin-home/repo"),
    "config": _describe_file("config"),
    "secret": _describe_file("secret"),
    "network": _Kind(
        "network create -d overlay --label a={} admin",
        "",
        "network prune -f --filter label=a={}",
        "network inspect admin",
    ),
    "token": _Kind("token create --user admin-owner {}", "", "token rm {}", "token ls"),
    "domain": _Kind(f"domain assign {{}}.test {_HOME}", "", "domain rm {}.test", "domain ls"),
    "provider": _Kind(
        "auth-provider create --no-check --type oidc --url https://id.test --client-id {} admin",
        "auth-provider update --no-check --client-id {} admin",
        "auth-provider rm admin",
        "auth-provider inspect admin",
    ),
    "retention": _Kind(
        "image retention set --keep names={}:*,last=9",
        "image retention set --keep names={}:*,last=9",
        "image retention set --keep none",
        "image retention ls",
    ),
}
_ABSENT = ""


class Admin(Feature):
    """`admin HOST sets KIND NUMBER` creates or changes an object; `admin HOST removes KIND`."""

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            kind = rng.choice(list(_KINDS))
            verbs = [f"sets {kind} {rng.randrange(1000)}" for _ in range(2)] + [f"removes {kind}"]
            yield "\n".join(f"admin {rng.choice(managers)} {v}" for v in verbs[: rng.randint(1, 3)])

    def set_up(self):
        self._texts = defaultdict(lambda: _ABSENT)
        self._doubtful = set()
        for line in (
            f"collection create {_HOME}",
            "org create admin-home",
            "user create admin-owner",
        ):
            self.cluster.require("n1", line)

    def perform(self, words):
        host, verb, name, *number = words
        kind, former = _KINDS[name], self._texts[name]
        if verb == "removes":
            line, text = former and kind.remove.format(former), _ABSENT
        else:
            text = f"text-{number[0]}-end"
            line = (kind.update if former else kind.create).format(text)
        if not line or name in self._doubtful:
            return
        if self.cluster.attempt(host, line, text or former):
            self._texts[name] = text
        else:
            self._doubtful.add(name)

    def has_touched(self, kind):
        """Tell whether a line has concerned the object of that kind."""
        return kind in self._texts

    def check(self, manager):
        for name in sorted(self._texts.keys() - self._doubtful):
            shown, text = self.cluster.run(manager, _KINDS[name].show).output, self._texts[name]
            if text not in shown or (not text and "text-" in shown):
                yield f"a command has not had its effect: the {name} has {shown}, not {text!r}"


FEATURE = Admin
