"""Which command runs next: the queue, the circuit breaker and the rate limit."""
