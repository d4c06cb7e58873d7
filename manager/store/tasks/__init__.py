"""What several parts of the manager ask about tasks and their specs, and do to them."""
