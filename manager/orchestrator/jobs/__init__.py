"""The runs of cron jobs and of one-off services."""
