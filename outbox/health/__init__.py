"""Whether work gets done: the facts, the measure of progress, and the one function that judges them."""
