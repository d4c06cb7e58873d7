"""The one tree of errors, and the table that maps it to HTTP status codes.

Every error that may reach a user is a `SwarmError`: its text is a sentence that names the thing
and, where there is one, the remedy. Each class has fields besides its text, so that a caller
decides by type and field, never by reading the sentence. A *refusal* that is expected (a
scheduler's "no suitable node") is a value, not one of these; a *bug* is an `AssertionError` or
`InvariantViolationError` and is never caught except by the supervisor that stops the component.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from proto.text import CUT_MARK

# The length of an error's text is limited, as it may quote anything and goes into logs, tasks and
# answers.
MESSAGE_CHARACTERS_MAX = 16_384


class SwarmError(Exception):
    """Base of all errors that may be shown to a user; `message` is a whole sentence."""

    http_status: int = 500

    def __init__(self, message: str) -> None:
        """Keep the sentence, cut to a length that somebody may still read."""
        if len(message) > MESSAGE_CHARACTERS_MAX:
            message = message[:MESSAGE_CHARACTERS_MAX] + CUT_MARK
        super().__init__(message)
        self.message = message


def make_error(kind: type[SwarmError], message: str, fields: Mapping[str, object]) -> SwarmError:
    """Make an error of any class from its whole sentence and its fields.

    The constructors of the classes compose the sentence. This function is for errors that came
    from another node, whose sentence exists already.
    """
    error = kind.__new__(kind)
    SwarmError.__init__(error, message)
    for name, value in fields.items():
        setattr(error, name, value)
    return error


def copy_error(error: SwarmError) -> SwarmError:
    """Return an equal error without a traceback.

    If several callers wait for one result, each is given a copy. An error that they shared would
    collect the tracebacks of all of them.
    """
    return with_message(error, error.message)


def with_message(error: SwarmError, message: str) -> SwarmError:
    """Return an error of the same class and with the same fields, but with another text."""
    fields = {name: value for name, value in vars(error).items() if name != "message"}
    return make_error(type(error), message, fields)


def reason_of(error: BaseException) -> str:
    """Say why something failed, for a log: many of Python's own errors have no text."""
    what = "timed out" if isinstance(error, TimeoutError) else type(error).__name__
    return str(error) or what


class NotFoundError(SwarmError):
    """The named object does not exist.

    Attributes:
        kind: what was looked for ("service", "image", ...).
        reference: the name, ID or prefix as the caller gave it.
    """

    http_status = 404

    def __init__(self, kind: str, reference: str, message: str | None = None) -> None:
        """Name the object; the default sentence is Docker's (`service web not found`)."""
        super().__init__(message or f"{kind} {reference} not found")
        self.kind = kind
        self.reference = reference


class ConflictError(SwarmError):
    """The request contradicts the present state."""

    http_status = 409


class PreconditionError(ConflictError):
    """The state of the cluster does not allow the request now.

    The HTTP status is 400, as in Docker, where SwarmKit's codes FailedPrecondition and
    InvalidArgument (for ports) become that.
    """

    http_status = 400


class PortTakenError(PreconditionError):
    """A port cannot be published, because the cluster or another service has it."""


class SequenceConflictError(ConflictError):
    """An update was made against an older version than the stored one."""

    http_status = (
        500  # Docker answers 500 with the text "update out of sequence"; clients look for it.
    )

    def __init__(self, kind: str, reference: str, given: int, stored: int) -> None:
        """Name the object, the version in the request and the stored version."""
        super().__init__(
            f"update out of sequence: {kind} {reference} is at version {stored}, the request was "
            f"made for {given}; read it again and retry"
        )
        self.given = given
        self.stored = stored


class NameConflictError(ConflictError):
    """Another object of this kind has the name already."""

    def __init__(self, kind: str, name: str) -> None:
        """Name the kind of the object and the name that is taken."""
        super().__init__(f"name conflicts with an existing object: {kind} {name} already exists")
        self.kind = kind
        self.name = name


class InUseError(ConflictError):
    """The object cannot be removed, or cannot be used, because something else uses it."""


class InvalidError(SwarmError):
    """The request is malformed or breaks a rule; nothing was done."""

    http_status = 400


class ImageVolumesError(InvalidError):
    """A service's mounts do not match the `VOLUME`s of its image, which are at `paths`."""

    def __init__(self, message: str, paths: tuple[str, ...]) -> None:
        """Keep the paths as one text, since the fields of errors are texts or numbers."""
        super().__init__(message)
        self.joined_paths = "".join(f"{path}\0" for path in paths)

    @property
    def paths(self) -> tuple[str, ...]:
        """The paths of the image's volumes."""
        return tuple(self.joined_paths.split("\0")[:-1])


class ConsequencesError(InvalidError):
    """A change would do harm that nobody has accepted; nothing was done."""

    def __init__(self, message: str, consequences: Sequence[object]) -> None:
        """Keep the `WireConsequence`s that stand in the way, for a client that asks its user."""
        super().__init__(message)
        self.consequences = consequences


class DockerfileError(InvalidError):
    """An instruction of a Dockerfile is invalid or has failed; its lines are counted from 1."""

    def __init__(self, filename: str, first_line: int, last_line: int, reason: str) -> None:
        """Put the file and the line before the reason."""
        super().__init__(f"{filename}:{first_line}: {reason}")
        self.filename = filename
        self.first_line = first_line
        self.last_line = last_line
        self.reason = reason


class DeniedError(SwarmError):
    """The caller may not do this."""

    http_status = 403


class UnauthorizedError(DeniedError):
    """A user name or a password is wrong."""

    http_status = 401


class RemovedError(DeniedError):
    """The caller's node was removed from the cluster; its certificate is not accepted any more."""

    def __init__(self, node_id: str, *, is_known: bool = False) -> None:
        """Name the node and the remedy; `is_known` says that its removal is on record."""
        what = "was removed from" if is_known else "is not in"
        super().__init__(
            f"node {node_id} {what} this cluster: run swarm leave on it (on a manager, with "
            "--force), then join again"
        )
        self.node_id = node_id


class UnavailableError(SwarmError):
    """This node cannot serve the request now."""

    http_status = 503


class DuplicateNodeError(UnavailableError):
    """A second program uses the node ID of the caller, for example after a disk was copied.

    The error also comes when a node registers again before the managers have noticed that its
    former connection is dead; it then passes by itself.
    """

    def __init__(self, node_id: str, address: str) -> None:
        """Name the node, and the address of the other program ("" if it is not known)."""
        where = f" from {address}" if address else ""
        super().__init__(
            f"node {node_id} already has an open session{where}: if this node's state directory "
            "was copied from another machine, stop swarmd on this host, remove the directory, and "
            "join again"
        )
        self.node_id = node_id
        self.address = address


class NotLeaderError(UnavailableError):
    """Another manager leads; `leader_address` is "" when it is not known."""

    def __init__(self, leader_address: str = "") -> None:
        """Name the leader's address, if it is known."""
        where = f"the leader is {leader_address}" if leader_address else "no leader is known"
        super().__init__(f"this manager is not the leader ({where})")
        self.leader_address = leader_address


class RedirectedError(UnavailableError):
    """The leader asks a node to open its session with the manager at `address`."""

    def __init__(self, address: str) -> None:
        """Name the other manager's address."""
        super().__init__(f"the leader leaves sessions to the other managers, such as {address}")
        self.address = address


class LockedError(UnavailableError):
    """The manager's keys are sealed and the unlock key was not given yet."""

    def __init__(self) -> None:
        """Use the sentence that Docker's users know."""
        super().__init__(
            "Swarm is encrypted and needs to be unlocked before it can be used. "
            'Please use "swarm unlock" to unlock it.'
        )


class ResourceExhaustedError(SwarmError):
    """A disk, queue, pool or limit is full."""

    http_status = 507


class TooManyRequestsError(SwarmError):
    """The caller has reached a rate limit; nothing was done."""

    http_status = 429


class ProviderError(SwarmError):
    """An identity provider cannot be reached, or has sent something unusable."""

    http_status = 502


class TargetAwayError(ProviderError):
    """A backup target cannot be reached or is overloaded, so a later attempt may succeed."""


class NotImplementedYetError(SwarmError):
    """A part of the Engine API that this version does not serve."""

    http_status = 501


class CorruptError(SwarmError):
    """A stored file is damaged at `offset` bytes; nothing from it was used."""

    def __init__(self, path: str, offset: int, reason: str) -> None:
        """Name the file and the offset in bytes."""
        super().__init__(f"{path} is corrupt at byte {offset}: {reason}")
        self.path = path
        self.offset = offset
        self.reason = reason


class RuntimeFailedError(SwarmError):
    """The container runtime or a kernel call failed while working for a task."""


class SettingsRefusedError(RuntimeFailedError):
    """The container runtime or the kernel does not take what a container was asked to have."""

    http_status = 400


class InvariantViolationError(AssertionError):
    """A bug: a condition that must always hold does not. Only a supervisor may catch it."""


class ForgottenEntriesError(InvariantViolationError):
    """A manager's log lacks entries that the manager had confirmed to others.

    Its disk was restored from an older copy, or has lost data.
    """
