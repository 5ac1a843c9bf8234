"""A store on ``SqliteMachine`` in five real processes, under faults (``make store``).

``serving``, ``programs``, ``nemesis`` and ``runner`` work for any program that embeds a node. The rest know the store.
"""
