"""Decides whether an image may enter a collection. Pure.

The decision is made within the transaction that stores the image's name, by the policies of that
very state. A transaction cannot wait for a registry or a scan. So a review that lacks an answer
notes its query and fails the transaction; the shell (`engine/images/trust`) gets the answers, and
runs the transaction again. A path that has no shell for this is refused, and never skips the check.

Only an image that is new to a service, or new to a policy, is checked. So nothing here can stop a
service, or block its scaling or the replacement of its tasks.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from manager.scanning.sources import RemoteImage, Source, StoredImage
from manager.scanning.verdict import Verdict
from manager.store import View
from manager.store.images.repositories import split_name
from manager.trust.policies import key_names, place_of, policies_for, shortened
from manager.trust.queries import (
    Answer,
    DigestQuery,
    Query,
    Resolved,
    ScanQuery,
    SignatureQuery,
    Signers,
)
from proto.errors import DeniedError, PreconditionError
from proto.images.imagestore import stored_digest
from proto.images.references import has_host, is_digest, is_hex_id, with_tag
from proto.images.signatures.payloads import describe_others
from proto.objects import RegistryAuth, ServiceSpec, TrustPolicy, ownership_of
from proto.objects.images import DATA
from proto.text import printable

replace = msgspec.structs.replace

_NAME_CHARACTERS_MAX = 400


class Review:
    """The checks of one request, over all runs of its transaction.

    Attributes:
        answers: what the shell has found out.
        open_queries: what the last run has lacked, in order.
        warnings: what the last run has to tell the user, in order.
    """

    def __init__(self) -> None:
        """Begin without answers."""
        self.answers: dict[Query, Answer] = {}
        self.open_queries: dict[Query, None] = {}
        self.warnings: dict[str, None] = {}

    def begin(self) -> None:
        """Prepare for another run."""
        self.open_queries, self.warnings = {}, {}

    def admit(
        self, view: View, spec: ServiceSpec, former: ServiceSpec | None, auth: RegistryAuth | None
    ) -> ServiceSpec:
        """Check a service's new spec, and return it with the digest that was checked.

        Args:
            view: the state of the cluster.
            spec: the spec with its ownership, and with its digest if the store has the image.
            former: the service's spec until now; None if the service is new.
            auth: the registry credentials that the service will have.

        Raises:
            DeniedError: a policy does not admit the image.
            PreconditionError: an answer is missing; see `open_queries`.
        """
        container, ownership = spec.task.container, ownership_of(spec.task)
        name = container.image
        if not (policies := _due(view, spec, former, name)):
            return spec
        remote = RemoteImage(name, auth, ownership.has_host_access)
        if digest := stored_digest(container):
            stored = StoredImage(digest)
            origin = stored if is_signed_in_store(view, name) else remote
            self.check(stored, name, policies, signed_at=origin)
            return spec
        resolved = self._resolved(view, remote)
        if resolved.error:
            self._report(name, [(policy, resolved.error) for policy in policies])
            return spec
        name = name if "@" in name else f"{with_tag(name)}@{resolved.digest}"
        policies = _due(view, spec, former, name)
        has_passed = self.check(replace(remote, name=name), name, policies)
        if not has_passed and all(policy.is_warn_only for policy in policies):
            return spec  # A warning changes nothing about what runs.
        return replace(spec, task=replace(spec.task, container=replace(container, image=name)))

    def _resolved(self, view: View, image: RemoteImage) -> Resolved:
        name = image.name
        if is_digest(name) or is_hex_id(name):
            return Resolved(error="an image ID cannot be checked: use the image's name")
        if has_host(name) and split_name(view, name) is not None:
            return Resolved(error="it is not in the cluster's registry, or you may not use it")
        if digest := name.partition("@")[2]:
            if not is_digest(digest):
                return Resolved(error="only digests with sha256 can be checked")
            return Resolved(digest=digest)
        (resolved,) = self._answers([DigestQuery(image)], Resolved)
        if not resolved.error:
            return resolved
        store = "" if has_host(name) else "it is not in the cluster's image store, and "
        return Resolved(error=f"{store}its digest is unknown: {resolved.error}")

    def check(
        self,
        source: Source,
        name: str,
        policies: Sequence[TrustPolicy],
        *,
        signed_at: Source | None = None,
    ) -> bool:
        """Check an image against policies; return False if one of them only warns of a violation.

        `signed_at` has its signatures, if they are not where it is read from.

        Raises:
            DeniedError: a policy does not admit the image.
            PreconditionError: an answer is missing; see `open_queries`.
        """
        # An image that is refused for its signature is not downloaded for a scan.
        keyed = [row for row in policies if row.keys]
        unsigned = list(self._unsigned(signed_at or source, name, keyed))
        self._report(name, unsigned)
        limits = [row for row in policies if row.max_severity]
        vulnerable = list(self._vulnerable(source, name, limits))
        self._report(name, vulnerable)
        return not unsigned and not vulnerable

    def _unsigned(
        self, source: Source, name: str, policies: Sequence[TrustPolicy]
    ) -> Iterator[tuple[TrustPolicy, str]]:
        if not policies:
            return
        keys = tuple(sorted({key for policy in policies for key in policy.keys}))
        (signers,) = self._answers([SignatureQuery(source, name, keys)], Signers)
        for policy in policies:
            if signers.keys.isdisjoint(policy.keys):
                cause = signers.error or describe_others(signers.count)
                yield policy, f"it must be signed by the key {key_names(policy.keys)}, but {cause}"

    def _vulnerable(
        self, source: Source, name: str, policies: Sequence[TrustPolicy]
    ) -> Iterator[tuple[TrustPolicy, str]]:
        queries = [
            ScanQuery(source, name, policy.collection, policy.authority) for policy in policies
        ]
        for policy, verdict in zip(policies, self._answers(queries, Verdict), strict=True):
            if verdict.error:
                yield policy, f"it could not be scanned: {verdict.error}"
            elif findings := verdict.above(policy.max_severity):
                names = [f"{found.id} ({found.severity}) in {found.package}" for found in findings]
                limit = f"it has findings above the severity {policy.max_severity}"
                yield policy, f"{limit}: {shortened(names)}{_dismissal_note(policy)}"
            else:
                self._note_unknown(name, verdict)

    def _note_unknown(self, name: str, verdict: Verdict) -> None:
        """Keep the user from taking an admitted image for a clean one."""
        gaps = [f"{gap.subject} ({gap.reason})" for gap in verdict.not_covered]
        unrated = [f"{found.id} in {found.package}" for found in verdict.unrated]
        for what, names in (("not covered by the scan", gaps), ("without a severity", unrated)):
            if names:
                self.warnings[f"image {_shown(name)}: {what}: {shortened(names)}"] = None

    def _answers[A: (Resolved, Signers, Verdict)](
        self, queries: Sequence[Query], kind: type[A]
    ) -> list[A]:
        missing = [query for query in queries if query not in self.answers]
        if missing:
            self.open_queries |= dict.fromkeys(missing)
            raise PreconditionError("the image policies have changed during the check: try again")
        answers = [self.answers[query] for query in queries]
        return [answer for answer in answers if isinstance(answer, kind)]

    def _report(self, name: str, violations: Sequence[tuple[TrustPolicy, str]]) -> None:
        for policy, reason in violations:
            by = f"the image policy of {place_of(policy.collection)}"
            if not policy.is_warn_only:
                raise DeniedError(f"image {_shown(name)} is refused by {by}: {reason}")
            self.warnings[f"image {_shown(name)} violates {by} (warn-only): {reason}"] = None


def is_signed_in_store(view: View, name: str) -> bool:
    """Tell whether the store has the repository of `name@digest`, and so its signatures.

    The store may have an image of Docker Hub in its cache, or under another name.
    """
    parts = split_name(view, name)
    if parts is None or has_host(name):
        return parts is not None
    repository, _, digest = parts
    image = view.images.get(digest)
    if image is None or image.kind == DATA:
        return False
    is_known = repository in view.repositories or view.image_tags.count("repository", repository)
    return bool(is_known) or not image.is_pushed


def _dismissal_note(policy: TrustPolicy) -> str:
    """Explain why a finding that a team has dismissed is still held against its image."""
    if policy.authority == policy.collection:
        return ""
    return f"; a dismissal counts only from those who may dismiss in {place_of(policy.authority)}"


def _shown(name: str) -> str:
    return printable(name, _NAME_CHARACTERS_MAX)


def _due(view: View, spec: ServiceSpec, former: ServiceSpec | None, name: str) -> list[TrustPolicy]:
    """Return the policies under which a service does not run the image `name` yet."""
    policies = policies_for(view, ownership_of(spec.task).collection)
    if former is None or _identity(former.task.container.image) != _identity(name):
        return policies
    before = policies_for(view, ownership_of(former.task).collection)
    return [policy for policy in policies if policy not in before]


def _identity(name: str) -> str:
    """Return an image's digest with its `@`, or without one its name."""
    _, at, digest = name.partition("@")
    return at + digest or name
