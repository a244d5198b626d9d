"""Converts between Python values and plain JSON, at every boundary of the SDK.

The JSON has no type tags, so templates, approvers and other languages can read it. Type
annotations drive the conversion back.
"""

from .decoding import decode
from .encoding import clip, dumps, encode
from .schemas import json_types

__all__ = ["clip", "decode", "dumps", "encode", "json_types"]
