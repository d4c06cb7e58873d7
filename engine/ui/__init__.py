"""The web UI's files, and the parts of the API that were made for browsers."""
