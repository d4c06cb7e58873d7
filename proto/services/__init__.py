"""The rules and labels by which services are updated, restarted and scaled."""
