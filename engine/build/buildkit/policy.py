"""Has the client's source policy judge each source of a build.

buildx evaluates the policy itself. It is told what a source is called, and nothing of its content.
A policy that asks for more, or wants to replace a source, fails the build.
"""

from __future__ import annotations

from engine.build.buildkit.session import Session
from engine.build.options import Options, unsupported
from proto.errors import DeniedError
from proto.images.references import is_hex_id, parse_tagged
from proto.text import printable, quoted
from proto.v1 import buildkit_pb2 as pb
from worker.build import plan
from worker.build.dockerfile.sources import git_source, without_credentials

_Source = pb.Operation.Source


class SourcePolicy:
    """The policy of one build."""

    def __init__(self, session: Session, options: Options) -> None:
        """Begin with the session that evaluates it."""
        self._session = session
        self._options = options
        self._allowed: set[bytes] = set()

    async def check(self, source: plan.Source) -> None:
        """Raise an error unless the policy allows a source; see `api.SourceCheck`."""
        described = describe_source(source, self._options)
        if described is None:
            return
        request = pb.PolicyRequest(source=pb.PolicyRequest.Subject(source=described))
        if isinstance(source, plan.ImageSource):
            system, architecture, *variant = source.platform.split("/")
            platform = pb.Platform(os=system, architecture=architecture, variant="".join(variant))
            request.platform.CopyFrom(platform)
        key = request.SerializeToString(deterministic=True)
        if key in self._allowed:
            return
        response = await self._session.check_policy(request)
        shown = quoted(without_credentials(described.identifier.partition("?")[0]))
        if not response.HasField("decision") or response.decision.action not in {
            pb.PolicyResponse.ALLOW,
            pb.PolicyResponse.DENY,
        }:
            raise unsupported(
                f"a source policy that inspects or replaces {shown}",
                "judge sources by their names only",
            )
        if response.decision.action == pb.PolicyResponse.DENY:
            reasons = "".join(
                f"; {printable(each.name, 300)}" for each in response.decision.reasons
            )
            raise DeniedError(f"source {shown} not allowed by policy: action DENY{reasons}")
        self._allowed.add(key)


def describe_source(source: plan.Source, options: Options) -> pb.Operation.Source | None:
    """Return a source as BuildKit names it; None for one that the build makes itself."""
    if isinstance(source, plan.ContextSource):
        url = options.archives.get(source.name, "") if source.name else options.remote
        if not url:
            offered = options.directories.get(source.name, "context")
            return _Source(identifier=f"local://{offered}")
        source = git_source(url) or plan.UrlSource(url=url, filename="")
    match source:
        case plan.ImageSource(reference=text):
            name = parse_tagged(f"sha256:{text}" if is_hex_id(text) else text)
            return _Source(identifier=f"docker-image://{name.full()}")
        case plan.UrlSource():
            return _Source(identifier=source.url)
        case plan.GitSource():
            place = source.remote.rpartition("://")[2].rpartition("@")[2]
            place = place if "://" in source.remote else place.replace(":", "/", 1)
            fragment = f"{source.ref}:{source.subdirectory}".removesuffix(":")
            return _Source(
                identifier=f"git://{place}#{fragment}".removesuffix("#"),
                attributes={"git.fullurl": source.remote},
            )
        case _:
            return None
