"""The systems under test: `base` has the interface, and each other module one implementation."""
