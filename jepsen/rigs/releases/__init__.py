"""Careless releases of an embedded program, on virtual time. ``make releases`` runs it."""
