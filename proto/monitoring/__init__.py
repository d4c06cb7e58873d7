"""What nodes measure and report: metrics, history, checks and alerts."""
