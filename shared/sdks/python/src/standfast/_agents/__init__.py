"""Turns the model calls and tool calls of agent frameworks into steps."""
