"""The audit log: who did what to which object; `README.md` describes its parts."""
