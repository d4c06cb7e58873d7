"""Alias of `worker.options.gpus`."""

from worker.options.gpus import gpu_variables, no_driver

__all__ = ["gpu_variables", "no_driver"]
