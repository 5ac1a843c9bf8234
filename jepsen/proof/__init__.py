"""Seeded fault testing of simulated clusters (``make prove``).

``plan`` and ``schedule`` derive the faults from a seed, ``run`` runs them and checks the invariants, ``shrink``
minimizes a failing plan, and ``mutants`` shows that the checks catch bugs. The simulator is ``jepsen.sim``.
"""
