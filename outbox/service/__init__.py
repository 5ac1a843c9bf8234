"""What clients call: admission, answers and waiting. Also what follows commands on every node."""
