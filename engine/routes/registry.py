"""The routes for the registry and its repositories."""

from __future__ import annotations

from engine.gate.route import Route

ROUTES: tuple[Route, ...] = ()
