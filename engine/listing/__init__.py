"""Lists, events and reports, and their filters."""
