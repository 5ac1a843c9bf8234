"""What a client and an embedded node both need to encode a proposal, and to decode its result."""
