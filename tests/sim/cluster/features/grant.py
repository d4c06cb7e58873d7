"""A restricted user works through the API port, while her team membership comes and goes."""

from tests.sim.cluster.client import run_command
from tests.sim.cluster.feature import Feature

_COMMANDS = {
    "lists": "service ls --format {{.Name}}",
    "updates": "service update -d --force grant",
    "intrudes": "service update -d --force grant-other",
}


class Grant(Feature):
    """`grant HOST lists|updates|intrudes` is a command of hers to that manager."""

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            for change in ("remove", "add"):
                yield f"{rng.choice(managers)}$ team {change} ops/web alice"
                for _ in range(rng.randint(1, 3)):
                    yield f"grant {rng.choice(managers)} {rng.choice(list(_COMMANDS))}"

    def set_up(self):
        self._bundle, self._is_member = self.cluster.root / "alice", {True}
        create = "service create -d --no-resolve-image --replicas 0"
        for line in (
            *("user create alice", "org create ops", "team create ops/web"),
            *("team add ops/web alice", "collection create /Shared/shop"),
            "grant create --subject ops/web --role restricted-control --collection /Shared/shop",
            f"client create laptop --user alice -o {self._bundle}",
            f"{create} --collection /Shared/shop --name grant web:1",
            f"{create} --name grant-other web:1",
        ):
            self.cluster.require("n1", line)
        self._is_certificate_valid = True

    def record(self, words, outcome):
        if words[0] == "team":
            self._is_member = {words[1] == "add", *(self._is_member if outcome.code else ())}
        self._is_certificate_valid &= words[0] != "ca"

    def perform(self, words):
        cluster, (name, action) = self.cluster, words
        outcome = run_command(cluster.loop, cluster.hosts[name], _COMMANDS[action], self._bundle)
        cluster.note(f"exit {outcome.code}", errors=outcome.errors.strip())
        allowed = {"grant"} if True in self._is_member else set()
        if not set(outcome.output.split()) <= allowed:
            cluster.violate(f"a user exceeds her grants: she {action} {outcome.output.split()}")
        return outcome

    def check(self, manager):
        outcome = self.perform([manager, "updates"])
        if self._is_certificate_valid and (outcome.code == 0) not in self._is_member:
            yield f"a user cannot use her grant: {outcome.errors}"


FEATURE = Grant
