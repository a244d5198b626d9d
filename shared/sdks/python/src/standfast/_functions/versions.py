"""The versions of the replay rules. A stored journal replays under the one that recorded it."""

RUNTIME = 5
"""The latest version."""


class Since:
    """The first version that has each rule."""

    #: Calls store a hint, by which a replay matches them. Before, it went by their order alone.
    HINTS = 2
    #: Values have type markers. Before, they followed `Channel.VERSION_1`.
    TYPED_VALUES = 2
    #: The code decides which wait receives a signal. Before, the server did.
    SIGNAL_OFFERS = 2
    #: Native timers, clock readings and the ends of threads are recorded.
    NATIVE_EVENTS = 2
    #: A function that returns unwinds its branches, and must leave no waiting call behind.
    UNWINDING = 2
    #: An agent without the adapter is covered or refused.
    AGENT_COVERAGE = 2
    #: The deltas of a model's stream are delivered one at a time.
    PACED_STREAMS = 3
    #: The start of every timer is stored.
    TIMER_STARTS = 4
    #: A value keeps its type or is refused, and a failure has the class of its step's exception.
    EXACT_VALUES = 5
