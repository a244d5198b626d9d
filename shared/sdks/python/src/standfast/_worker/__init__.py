"""The implementation of the worker."""
