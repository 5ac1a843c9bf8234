"""The methods of a ``Log``, which are the same in its own process and in a client."""
