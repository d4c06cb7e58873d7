"""Turns flags into the specs of services and of the cluster."""
