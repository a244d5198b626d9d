"""The implementation of the clients."""
