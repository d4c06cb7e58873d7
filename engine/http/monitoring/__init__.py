"""Counts requests, and formats metrics for Prometheus."""
