"""One module for each interface. Its ``Caller`` has a method for each feature that the interface offers."""
