"""Finds the advisories that affect packages, and says what they cannot cover. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from manager.scanning import ecosystems, origins, versions
from manager.scanning.inventory import (
    BINARY,
    DEB,
    MAVEN,
    PYPI,
    RPM,
    SYSTEM_KINDS,
    Distribution,
    ImageInventory,
    Layer,
    Package,
    some_of,
)
from proto.images.scanning import SEVERITIES, UNKNOWN, Finding, Gap

_DEBIAN_RELEASE = re.compile(r"[+~]deb([0-9]+)u")
_NUMBERED = re.compile(r"v?[0-9]")
_DISTRIBUTION_NAMES = {"node": "nodejs", "apache": "apache2", "python": "python3"}
_KERNEL = "the Linux kernel's advisories are not used, since containers run on the node's kernel"
_VENDOR = "a vendor has built it, so the distribution's advisories match only approximately"


class Hit(NamedTuple):
    """An interval of an advisory; `names` are its CVEs, or else its ID."""

    advisory: str
    names: tuple[str, ...]
    summary: str
    fixed: str
    severity: str
    score: float | None


class Advisories(Protocol):
    """The database."""

    @property
    def ecosystems(self) -> Mapping[str, int]:
        """The number of advisories for each ecosystem."""

    def hits(self, ecosystem: str, name: str, key: bytes | None) -> list[Hit]:
        """Return the intervals of a package that contain a key; all of them for None."""

    def has(self, ecosystem: str, name: str) -> bool:
        """Tell whether any advisory is about a package."""

    def unreadable(self, ecosystem: str, name: str) -> list[str]:
        """Return the IDs of the malformed advisories about a package."""

    def artifacts(self, artifact: str) -> list[str]:
        """Return the names of the Maven packages with an artifact ID."""

    def rating(self, name: str) -> tuple[str, float | None]:
        """Return the severity and the score that any advisory gives a CVE."""


class Vulnerability(NamedTuple):
    """What all advisories say about one CVE of one version of a package."""

    id: str
    severity: str
    score: float | None
    fixed: str
    summary: str
    advisories: tuple[str, ...]


class _Result(NamedTuple):
    """`problem` says why a package is not covered; any vulnerabilities are approximate then.

    `unreadable` has the IDs of malformed advisories, which may affect it too.
    """

    vulnerabilities: Sequence[Vulnerability] = ()
    problem: str = ""
    unreadable: Sequence[str] = ()


class Matched(NamedTuple):
    """The findings of a layer, its number of packages, and the packages of each problem."""

    findings: list[Finding]
    packages: int
    problems: dict[str, list[str]]


class Matcher:
    """Matches inventories against one database; it decides once about each package and layer."""

    def __init__(self, advisories: Advisories) -> None:
        """Ask `advisories`."""
        self._advisories = advisories
        self._layers: dict[tuple[Distribution, str, bytes], Matched] = {}
        self._results: dict[tuple[str, str, str], _Result] = {}

    def layer(self, distribution: Distribution, layer: Layer) -> Matched:
        """Match the packages of a layer. Equal layers give the same object."""
        key = (distribution, layer.digest, layer.encoded)
        if key not in self._layers:
            self._layers[key] = self._match_layer(distribution, layer)
        return self._layers[key]

    def gaps(self, image: ImageInventory) -> list[Gap]:
        """Return all that is not covered in an image."""
        problems: dict[str, list[str]] = {}
        for layer in image.layers:
            for problem, names in self.layer(image.distribution, layer).problems.items():
                problems.setdefault(problem, []).extend(names)
        found = (Gap(subject=some_of(names), reason=text) for text, names in problems.items())
        return [*image.gaps, *found]

    def _match_layer(self, distribution: Distribution, layer: Layer) -> Matched:
        system, packages = ecosystems.of_distribution(distribution), layer.packages()
        matched = Matched([], len(packages), {})
        for package in packages:
            if (
                package.is_owned
                and self._covers(system)
                and not self._is_foreign(system, package, packages)
            ):
                continue  # The distribution fixes it without changing the upstream version.
            result = self._package(distribution, system, package)
            if result.problem:
                matched.problems.setdefault(result.problem, []).append(package.name)
            if result.unreadable:
                problem = f"it has malformed advisories: {some_of(result.unreadable)}"
                matched.problems.setdefault(problem, []).append(package.name)
            for found in result.vulnerabilities:
                finding = Finding(
                    id=found.id,
                    severity=found.severity,
                    score=found.score,
                    package=package.name,
                    version=package.version,
                    fixed_version=found.fixed,
                    type=package.kind,
                    path=package.path,
                    layer=layer.digest,
                    summary=found.summary,
                    advisories=found.advisories,
                    is_approximate=bool(result.problem),
                )
                matched.findings.append(finding)
        return matched

    def _is_foreign(self, system: str, program: Package, packages: Iterable[Package]) -> bool:
        """Tell whether a program's package is a vendor's, or unknown to the distribution.

        That package is in the same layer, and has the program's version.
        """
        if program.kind != BINARY:
            return False
        version = re.compile(rf"{re.escape(program.version)}(?![0-9])")
        owners = [
            package
            for package in packages
            if package.kind in SYSTEM_KINDS
            and version.match(versions.split_release(package.version)[1])
        ]
        is_known = any(
            self._advisories.has(place, name)
            for package in owners
            for name in (package.source, package.name)
            for place in _with_family(system)
        )
        return bool(owners) and (not is_known or any(map(origins.is_from_vendor, owners)))

    def _covers(self, ecosystem: str) -> bool:
        known = self._advisories.ecosystems
        return ecosystem in known or ecosystems.family_of(ecosystem) in known

    def _package(self, distribution: Distribution, system: str, package: Package) -> _Result:
        kind, name, version = package.kind, package.name, package.version
        if kind == BINARY:
            return self._binary(system, package)
        if kind not in SYSTEM_KINDS:
            return self._looked_up(ecosystems.LANGUAGES[kind], name, version)
        if ecosystems.KINDS.get(ecosystems.family_of(system)) != kind:
            shown = distribution.name or distribution.id or "an unknown distribution"
            return _Result(problem=f"there are no advisories for {kind} packages of {shown}")
        if origins.is_kernel(kind, package.source) or origins.is_kernel(kind, name):
            return _Result(problem="" if origins.is_kernel_headers(package) else _KERNEL)
        # Some RPM distributions name binary packages, whose epoch may differ from their source's.
        if kind == RPM and any(self._advisories.has(key, name) for key in _with_family(system)):
            result = self._looked_up(system, name, version)
        else:
            result = self._looked_up(system, package.source, package.source_version)
        is_vendor = not result.problem and origins.is_from_vendor(package)
        return result._replace(problem=_VENDOR) if is_vendor else result

    def _looked_up(self, ecosystem: str, name: str, version: str) -> _Result:
        key = (ecosystem, name, version)
        result = self._results.get(key)
        if result is None:
            result = self._results[key] = self._look_up(ecosystem, name, version)
        return result

    def _look_up(self, ecosystem: str, name: str, version: str) -> _Result:
        kind = ecosystems.KINDS[ecosystems.family_of(ecosystem)]
        if not self._covers(ecosystem):
            return _Result(problem=f"the database has no advisories for {ecosystem}")
        if not _is_valid(kind, version):
            return _Result(problem="the version is missing or invalid")
        names, problem = [ecosystems.package_name(kind, name)], ""
        if kind == MAVEN and ":" not in name:
            names = self._advisories.artifacts(name)
            problem = "the archive does not state its Maven group, so only its name was matched"
        spellings = versions.spellings_of(version) if kind == BINARY else [version]
        subjects = [(place, known) for place in _with_family(ecosystem) for known in names]
        hits = dict.fromkeys(
            hit
            for key in map(ecosystems.KEYS[kind], spellings)
            for place, known in subjects
            if place in self._advisories.ecosystems
            for hit in self._advisories.hits(place, known, key)
            if kind != BINARY or hit.fixed.removeprefix("v") not in spellings
            if kind != RPM or _is_same_stream(version, hit.fixed)
        )
        unreadable = [
            found
            for place, known in subjects
            for found in self._advisories.unreadable(place, known)
        ]
        return _Result(self._by_cve(hits, ecosystems.KEYS[kind]), problem, unreadable)

    def _binary(self, system: str, package: Package) -> _Result:
        """Match a program by the best advisories there are: its builder's, its own, or others'."""
        name, version = package.name, package.version
        release = _DEBIAN_RELEASE.search(package.source_version)
        builder = f"Debian:{release[1]}" if release else system
        if package.source == ecosystems.family_of(builder) and self._covers(builder):
            return self._looked_up(builder, name, package.source_version)
        if self._advisories.has(ecosystems.GENERIC, name):
            return self._looked_up(ecosystems.GENERIC, name, version)
        key = (f"{BINARY} {package.source_version}", name, version)
        if key not in self._results:
            self._results[key] = self._estimate(package)
        return self._results[key]

    def _estimate(self, package: Package) -> _Result:
        """Report the CVEs that Debian or Alpine have fixed in this upstream version or a later."""
        name = _DISTRIBUTION_NAMES.get(package.name, package.name)
        places = (
            key for key in self._advisories.ecosystems if key.startswith(("Debian", "Alpine"))
        )
        hits = [hit for place in places for hit in self._advisories.hits(place, name, None)]
        if not hits:
            return _Result(problem="the database has no advisories for this program")
        own = versions.upstream_key(package.version)
        # Each release of a distribution has its own fix; the latest is nearest to the upstream one.
        latest = self._by_cve(hits, _upstream_fix, needs_fix=True)
        found = [row for row in latest if not row.fixed or _upstream_fix(row.fixed) > own]
        if package.source_version:  # This build of a distribution may have the fix.
            build = ecosystems.KEYS[DEB](package.source_version)
            found = [row for row in found if not _has_fix(build, package.version, row.fixed)]
        return _Result(found, "a program outside of any package is only matched approximately")

    def _by_cve(
        self, hits: Iterable[Hit], key: versions.VersionKey, *, needs_fix: bool = False
    ) -> list[Vulnerability]:
        """Combine the advisories of each CVE. One about that CVE alone knows more than a batch."""
        groups: dict[str, list[Hit]] = {}
        for hit in hits:
            for name in hit.names:
                groups.setdefault(name, []).append(hit)
        found = []
        for name, group in groups.items():
            best = group[0] if len(group) == 1 else min(group, key=_preference)
            severity, score = best.severity, best.score
            if not severity or score is None or len(best.names) > 1:
                other_severity, other_score = self._advisories.rating(name)
                is_other = not severity or (len(best.names) > 1 and score is not None)
                severity = (other_severity if is_other else "") or severity or UNKNOWN
                score = score if other_score is None else other_score
            specific = [hit for hit in group if len(hit.names) == 1 and not needs_fix]
            fixes = {hit.fixed for hit in specific} - {""} or {hit.fixed for hit in group} - {""}
            fixed = max(sorted(fixes), key=key) if len(fixes) > 1 else "".join(fixes)
            advisories = tuple(sorted({hit.advisory for hit in group}))
            found.append(Vulnerability(name, severity, score, fixed, best.summary, advisories))
        return found


def _preference(hit: Hit) -> tuple[bool, int, str]:
    return len(hit.names) > 1, -SEVERITIES.index(hit.severity or UNKNOWN), hit.advisory


def _with_family(ecosystem: str) -> Iterable[str]:
    """Return an ecosystem and its family, whose advisories hold for all releases."""
    return dict.fromkeys((ecosystem, ecosystems.family_of(ecosystem)))


def _is_valid(kind: str, version: str) -> bool:
    if kind == PYPI:
        return versions.is_python_version(version)
    return bool(version if kind in {*SYSTEM_KINDS, MAVEN} else _NUMBERED.match(version))


def _is_same_stream(version: str, fixed: str) -> bool:
    """Tell whether a fix is for the installed stream of an RPM module, such as nodejs:18."""
    if not fixed or (".module" not in fixed and ".module" not in version):
        return True
    majors = {versions.split_release(text)[1].partition(".")[0] for text in (version, fixed)}
    return len(majors) == 1


def _upstream_fix(fixed: str) -> bytes:
    """Return the key of the upstream version that has a distribution's fix."""
    _, upstream, revision = versions.split_release(fixed)
    key = versions.upstream_key(upstream.partition("+")[0])
    return key if revision in {"", "1", "r0"} else versions.successor(key)  # Later ones patch it.


def _has_fix(build: bytes, upstream: str, fixed: str) -> bool:
    return versions.split_release(fixed)[1] == upstream and build >= versions.debian_key(fixed)
