"""The text of a rolling update's status that managers write and clients recognise."""

UPDATE_IN_PROGRESS = "update in progress"
"""The message of an update while there is nothing special to report."""
UPDATE_RESUMED = "update resumed by a user"
"""The message after a user has resumed it; it then waits for no other service any more."""
UPDATE_PAUSED_AS_ASKED = "update paused as asked for"
"""How the message begins after a step of an update that ends with a pause."""
UPDATE_HELD_TOO_LONG = "update paused while still"
"""How the message begins when an update has waited in vain for another service."""
UPDATE_GATE_FAILED = "update paused because service"
"""How the message begins when an awaited service has failed; that service's name follows."""
UPDATE_LEFT_PENDING = ", but no node could take "
"""What follows in the message of a completed update if replicas are still pending."""
UPDATE_FAILED = tuple(
    f"{verb} paused {cause}" for verb in ("update", "rollback") for cause in ("due to", "because")
)
"""The ways in which the message begins after a pause because of failed tasks."""
