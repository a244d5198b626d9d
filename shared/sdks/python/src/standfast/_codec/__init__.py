"""Converts between Python values and JSON, at every boundary of the SDK.

`encode` returns a value's plain JSON form. `pack` adds a marker wherever `decode` could not
restore the value from that form and its annotation, and raises if no marker would help.
"""

from .decoding import decode
from .encoding import clip, dumps, encode
from .markers import Channel
from .packing import Stored, pack
from .schemas import json_schema

__all__ = ["Channel", "Stored", "clip", "decode", "dumps", "encode", "json_schema", "pack"]
