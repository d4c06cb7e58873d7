"""Images are scanned while the advisories change, and a policy refuses critical findings."""

import itertools
import json
from collections import defaultdict
from typing import ClassVar

from aiohttp import web

from manager.controllers.scanning import program
from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models.advisories import FLAWS, KINDS, build_archive, build_layers, rate_flaw
from tests.sim.cluster.models.imagestore import StoreUser, install_store
from tests.sim.cluster.models.registry import DOMAIN
from tests.sim.cluster.models.scanner import run_scanner
from tests.sim.cluster.models.user import agree, check_commands, has_clock_jumped, update_possible
from tests.sim.cluster.models.web import serve_http
from tests.sim.cluster.outside import Outage

_ADDRESS, _COLLECTION = "192.0.2.74", "/Shared/scan"
_NAMES = {flaw.kind: name for name, flaw in FLAWS.items()}
_WRONG = (
    *("vulndb update --file /dev/null", f"vulndb update --url http://{_ADDRESS}/damaged.zip"),
    *(f"vulndb update --url ftp://{_ADDRESS}/", f"image scan {DOMAIN}/scan:missing"),
    *("vuln dismiss CVE-2023-1 --reason x --expiry 999d", "vuln undismiss CVE-2023-1"),
    "image scan --platform linux/s390x scan:fixed",
)


class Scan(Feature):
    """The word after `scan` names one of the methods `_do_…`, which gets the others.

    An image is the store's once it was pushed, and the outside registry's until then.
    """

    rare_states = (
        *("scan: an image is refused", "scan: a finding is dismissed"),
        *("scan: a running service is affected", "scan: an update has failed"),
    )
    procedures: ClassVar = {
        "scan-running": [
            "cluster 1 1 scan",
            "n1$ service create -d --no-resolve-image --name a --mode global web:1",
        ]
    }

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            kind, way = rng.choice(KINDS), rng.choice(("url", "file"))
            update = f"update {rng.choice(managers)} {rng.randrange(4)} {way}"
            lines = [f"{verb} {rng.choice(managers)} {kind}" for verb in ("push", "dismiss")]
            lines += [f"server {Outage.draw_words(rng)}", update]
            lines += [f"wrong {rng.choice(managers)} {rng.choice(_WRONG)}"]
            chances = (0.5, 0.3, 0.1, 0.3, 0.2)
            lines = list(itertools.compress(lines, [rng.random() < chance for chance in chances]))
            verbs = rng.sample(("report", "report", "deploy", "deploy", "sbom", "undismiss"), 2)
            lines += [f"{verb} {rng.choice(managers)} {kind}" for verb in verbs]
            yield "\n".join(f"scan {line}" for line in lines)

    def install(self):
        return install_store(self.cluster)

    def list_programs(self, _host):
        return {program.__name__: run_scanner}

    def set_up(self):
        cluster, self._served, self._editions = self.cluster, 0, {0}
        self._outage = serve_http(cluster, _ADDRESS, self._respond)
        self._user, self._pushed = StoreUser(cluster, self._outage), set()
        self._dismissed, self._running = defaultdict(lambda: {False}), {"fixed"}
        cluster.require("n1", f"vulndb schedule --every 24h --url http://{_ADDRESS}/all.zip")
        cluster.require("n1", f"collection create {_COLLECTION}")
        cluster.require("n1", "repo create scan --scan-on-push")
        self._do_push("n1", "fixed")
        cluster.wait(2)
        cluster.require("n1", f"trust require --max-severity high --collection {_COLLECTION}")
        cluster.require(
            "n1", f"service create -d --name scan --collection {_COLLECTION} scan:fixed"
        )

    def _respond(self, request, _body):
        if request.path != "/all.zip":
            return web.Response(body=build_archive(0)[:-100])
        self._editions.add(self._served)
        return web.Response(body=build_archive(self._served))

    def perform(self, words):
        getattr(self, f"_do_{words[0]}")(*words[1:])

    def _add_image(self, kind):
        image = self._user.registry.add_image(kind, f"/scan {kind}", build_layers(kind))
        is_index = KINDS.index(kind) % 2
        return self._user.registry.index(kind, {"linux/amd64": image}) if is_index else image

    def _name_image(self, kind):
        self._add_image(kind)
        return f"scan:{kind}" if kind in self._pushed else f"{DOMAIN}/scan:{kind}"

    def _do_push(self, host, kind):
        if not self._user.push(host, f"scan:{kind}", self._add_image(kind)):
            self._pushed.add(kind)

    def _do_server(self, *words):
        self._outage.begin(*words)

    def _do_wrong(self, host, *words):
        self._user.run(host, " ".join(words), is_valid=False)

    def _do_update(self, host, edition, way):
        self._served = int(edition)
        (file := self.cluster.root / "osv.zip").write_bytes(build_archive(self._served))
        outcome = self._user.run(host, "vulndb update" + f" --file {file}" * (way == "file"))
        update_possible(self._editions, self._served, has_failed=outcome.code)
        if outcome.code:
            self.cluster.reach("scan: an update has failed")

    def _do_dismiss(self, host, kind):
        if kind in _NAMES:
            line = f"vuln dismiss {_NAMES[kind]} --reason unused --expiry 360d"
            has_failed = self._user.run(host, line).code
            update_possible(self._dismissed[kind], value=True, has_failed=has_failed)

    def _do_undismiss(self, host, kind):
        if self._dismissed[kind] == {True}:
            has_failed = self._user.run(host, f"vuln undismiss {_NAMES[kind]}").code
            update_possible(self._dismissed[kind], value=False, has_failed=has_failed)

    def _list_possible(self, kind):
        """Yield the severities of an image's findings by CVE, for all that may be the case."""
        for edition, is_dismissed in itertools.product(self._editions, self._dismissed[kind]):
            severity = kind in _NAMES and not is_dismissed and rate_flaw(_NAMES[kind], edition)
            yield {_NAMES[kind]: severity} if severity else {}

    def _compare(self, kind, findings):
        found = {finding["ID"]: finding["Severity"] for finding in findings}
        if found not in (possible := list(self._list_possible(kind))):
            yield f"a report has the wrong findings: {kind} has {found}, not one of {possible}"

    def _do_report(self, host, kind):
        outcome = self._user.run(host, f"image scan --format json {self._name_image(kind)}")
        if not outcome.code and "may be stale" not in outcome.errors:
            (report,) = json.loads(outcome.output)["Platforms"]
            for finding in self._compare(kind, report["Findings"]):
                self.cluster.violate(finding)
            if report["Dismissed"]:
                self.cluster.reach("scan: a finding is dismissed")

    def _do_sbom(self, host, kind):
        outcome = self._user.run(host, f"image sbom {self._name_image(kind)}")
        if not outcome.code and not json.loads(outcome.output)["components"]:
            self.cluster.violate(f"a bill of materials is empty: {kind}")

    def _do_deploy(self, host, kind):
        verdicts = {"critical" not in found.values() for found in self._list_possible(kind)}
        is_valid = agree(verdicts | ({True} if kind in self._running else set()))
        line = f"service update -d --image {self._name_image(kind)} scan"
        outcome = self._user.run(host, line, is_valid=is_valid)
        if "findings above" in outcome.errors:
            self.cluster.reach("scan: an image is refused")
        if is_valid is not False:
            update_possible(self._running, kind, has_failed=outcome.code)

    def summarize(self, manager):
        report = json.loads(self.cluster.require(manager, "vuln ls --format json"))
        return report["Findings"], report["NotCovered"]

    def check(self, manager):
        commands = {f"/scan {kind}" for kind in self._running}
        yield from check_commands(self.cluster, manager, "scan", commands)
        rows, _ = self.summarize(manager)
        if running := [row["Finding"] for row in rows if "scan" in row["Services"]]:
            self.cluster.reach("scan: a running service is affected")
        if kind := agree(self._running):
            yield from self._compare(kind, running)
        for kind in sorted(self._pushed):
            own = (row for row in rows if any(f"scan:{kind}" in name for name in row["Images"]))
            yield from self._compare(kind, [row["Finding"] for row in own])

    def tear_down(self, manager):
        for line in ("service rm scan", "repo rm --force scan", "vulndb schedule --every never"):
            self.cluster.require(manager, line)

    def check_leftovers(self, manager):
        rows = self.cluster.list(manager, "image ls --cluster scan")
        if rows and not has_clock_jumped(self.cluster):
            yield f"a scanned image is not collected: {rows[0]}"


FEATURE = Scan
