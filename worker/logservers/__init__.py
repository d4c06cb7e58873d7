"""Alias of `worker.runtime.logservers`."""
