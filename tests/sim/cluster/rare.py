"""The rare states that a long run must reach. Features name further ones."""

from .feature import NAMES, load_feature

LOGGED = {
    "data_key_rotated": "the key of a log is rotated",
    "drain_unconfirmed": "a drain is not confirmed",
    "host_adrift": "a manager with sessions loses the leader",
    "log_write_failed": "a log cannot be written",
    "node_slow": "a node is slow",
    "outage_suspected": "half of the nodes go silent",
    "raft_member_removed": "a manager is demoted",
    "root_rotation_finished": "the CA is rotated",
    "snapshot_installed": "a manager catches up by a snapshot",
    "transactions_failed": "a leader loses transactions",
}
"""Those that a daemon logs, by their events."""


def list_rare_states():
    """Return all names."""
    of_features = [state for name in NAMES for state in load_feature(name).rare_states]
    return ["a task is taken back", *LOGGED.values(), *of_features]
