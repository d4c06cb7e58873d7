"""The API for alerts, channels and silences."""
