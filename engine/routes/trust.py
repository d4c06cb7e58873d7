"""The routes for policies for images."""

from __future__ import annotations

from engine.gate.route import Route

ROUTES: tuple[Route, ...] = ()
