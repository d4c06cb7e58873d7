"""The handlers of the routes for scans, advisories and dismissals."""
