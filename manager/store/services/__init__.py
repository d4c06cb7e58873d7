"""The rules about services that the control API, the orchestrator and others share."""
