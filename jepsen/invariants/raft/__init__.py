"""The properties of consensus."""
