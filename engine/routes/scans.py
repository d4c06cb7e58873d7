"""The routes for scans and advisories."""

from __future__ import annotations

from engine.gate.route import Route

ROUTES: tuple[Route, ...] = ()
