"""A store on ``SqliteMachine`` in five real processes, under faults (``make store``).

``serving``, ``programs`` and ``nemesis`` work for any program that embeds a node. The other modules know the store.
"""
