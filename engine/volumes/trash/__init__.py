"""The API for removing volumes, and for their trash."""
