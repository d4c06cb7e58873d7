"""The APIs of alerts, usage history and the states of applications."""
