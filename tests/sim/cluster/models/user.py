"""A user of the features for git and images, who knows when a command has to succeed."""

from tests.sim.cluster.cluster import CALM_SECONDS


class User:
    """`outages` are those of the outside services that the commands need."""

    def __init__(self, cluster, *outages):
        self._cluster, self._outages = cluster, outages

    def is_calm(self, since):
        """Tell whether all had recovered from their faults by then, and have had no other."""
        ends = [2 * fault.ended - fault.began for fault in self._cluster.faults]
        ends += [max(outage.until, outage.hangs_until) for outage in self._outages]
        return self._cluster.is_calm() and all(since > end + CALM_SECONDS for end in ends)

    def judge(self, host, what, began, error, is_valid):
        """Check an outcome. `is_valid` is None if the user cannot know."""
        cluster = self._cluster
        cluster.note(what, error=error)
        if is_valid is False and not error:
            cluster.violate(f"a wrong command has succeeded: {what}")
        if is_valid and error and cluster.hosts[host].store and self.is_calm(began):
            cluster.violate(f"a valid command has failed: {what}: {error}")
        cluster.raise_violations()

    def run(self, host, line, text="", *, is_valid=True):
        """Run a command on a manager, and return its outcome."""
        began = self._cluster.loop.time()
        outcome = self._cluster.run(host, line, text)
        assert outcome.code != 125, outcome.errors
        error = f"exit {outcome.code}: {outcome.errors.strip()}" if outcome.code else ""
        self.judge(host, line, began, error, is_valid)
        return outcome

    def read(self, host, line):
        """Return the output of a command; "" if it fails, or warns that it may be stale."""
        outcome = self._cluster.run(host, line)
        return "" if outcome.code or outcome.errors else outcome.output


def agree(possibilities):
    """Return the only value, or None if there are several."""
    first, *others = set(possibilities)
    return None if others else first


def update_possible(possible, value, *, has_failed):
    """A command that fails may have been carried out all the same."""
    if not has_failed:
        possible.clear()
    possible.add(value)


def has_clock_jumped(cluster):
    """Tell whether stored times may be in the future, which postpones deletions."""
    return any(fault.kind.endswith("-clock") for fault in cluster.faults)


def resume_update(cluster, manager, service):
    """Go on with an update that a fault has paused."""
    if 'paused"' in cluster.require(manager, f"service inspect {service}"):
        cluster.require(manager, f"service update -d --force {service}")


def check_commands(cluster, manager, service, possible, replicas=1):
    """All replicas of a service run the same command, which is a possible one."""
    running = [" ".join(row.config.argv) for row in cluster.list_running(f"{service}.")]
    if running not in [[command] * replicas for command in possible]:
        resume_update(cluster, manager, service)
        yield f"tasks run the wrong image: {service} has {running}, not {sorted(possible)}"
