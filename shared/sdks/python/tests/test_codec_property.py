"""Generated values of generated types come back from the codec with the same types and contents."""

from __future__ import annotations

import json
import os
import unittest

from codec_generator import Generator, describe
from standfast._codec import Channel, decode, dumps, pack
from standfast._codec.identity import identity_of

SEEDS = int(os.environ.get("STANDFAST_TEST_CODEC_SEEDS", "100"))


class RoundTrip(unittest.TestCase):
    def check(self, channel: Channel) -> None:
        is_call = channel is Channel.CALL
        for seed in range(SEEDS):
            sample = Generator(seed, opaque=is_call).sample(depth=1 + seed % 3)
            for value in (sample.make() for _ in range(3)):
                with self.subTest(seed=seed):
                    before = describe(value, details=is_call)
                    stored = dumps(pack(value, sample.annotation, "value", channel))
                    context = f"{value!r} as {sample.annotation} is {stored.decode()}"
                    decoded = decode(json.loads(stored), sample.annotation, "value", channel)
                    self.assertEqual(describe(decoded, details=is_call), before, context)
                    self.assertEqual(describe(value, details=is_call), before, "it was changed")
                    if is_call:
                        self.assertEqual(identity_of(decoded), identity_of(value), context)

    def test_between_python_functions(self) -> None:
        self.check(Channel.CALL)

    def test_annotated_results_for_any_reader(self) -> None:
        self.check(Channel.OUTPUT)
