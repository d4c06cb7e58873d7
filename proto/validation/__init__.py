"""The rules for the fields of requests, which are applied before anything is stored. Pure."""
