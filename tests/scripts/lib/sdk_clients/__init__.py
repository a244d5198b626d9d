"""Generates parts of the SDKs. Run it with `tests/scripts/sdk-clients`."""
