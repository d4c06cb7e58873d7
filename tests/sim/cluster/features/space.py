"""Users' files fill the disks and are deleted again, and the alerts follow."""

from tests.sim.cluster.feature import Feature

_LEVELS = {"roomy": (0.5, None), "low": (0.05, "warning"), "full": (0.005, "critical")}
_FOLLOW_SECONDS = 40


class Space(Feature):
    """`space HOST roomy|low|full` sets the free space, and waits for the alert."""

    is_alone = True
    likes = ("pager", "site")

    @staticmethod
    def draw_lines(rng, managers, hosts):
        host = rng.choice(hosts)
        yield "\n".join(f"space {host} {level}" for level in rng.sample(list(_LEVELS), 3))
        while True:
            yield f"{rng.choice(managers)}$ system df"

    def perform(self, words):
        cluster, (name, level) = self.cluster, words
        cluster.hosts[name].free_share, wanted = _LEVELS[level]
        was_calm, count = cluster.is_calm(), len(cluster.faults)
        cluster.wait(_FOLLOW_SECONDS)
        if (
            was_calm
            and count == len(cluster.faults)
            and all(f.kind != "fill-disk" for f in cluster.faults)
        ):
            rows = [
                row
                for row in cluster.list(cluster.find_leader().name, "alert ls")
                if row["Rule"] == "disk"
            ]
            if [row["Severity"] for row in rows] != [wanted] * bool(wanted):
                cluster.violate(f"an alert does not follow its disk: {level}: {rows}")

    def repair(self):
        for host in self.cluster.hosts.values():
            host.free_share = _LEVELS["roomy"][0]


FEATURE = Space
