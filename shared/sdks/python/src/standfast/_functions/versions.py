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
    #: Native timers and the ends of threads are recorded.
    NATIVE_EVENTS = 2
    #: A function that returns unwinds its branches, and must leave no waiting call behind.
    UNWINDING = 2
    #: An agent without the adapter is covered or refused.
    AGENT_COVERAGE = 2
    #: A check in the background cannot miss the end of a model's stream unnoticed.
    STREAM_CHECKS = 3
    #: The start of every timer is stored.
    TIMER_STARTS = 4
    #: A value keeps its type or is refused, and a failure has the class of its step's exception.
    EXACT_VALUES = 5
    #: A duration is part of the identity of a wait, and `time.sleep` is a timer.
    DURATIONS = 5
    #: Branches are counted by the name of their coroutine. Before, all had one counter.
    NAMED_BRANCHES = 5
    #: A function cannot return while a branch is working.
    FINISHED_BRANCHES = 5
    #: A call is refused if a decorator may shift its positional arguments.
    NAMED_ARGUMENTS = 5
    #: The changes that a closure makes to the task's data are recorded.
    CLOSURE_CHANGES = 5
    #: The functions that a model calls to end a run or hand it off are steps.
    MODEL_CALLBACKS = 5
    #: Pydantic AI's toolset functions run in the task's code, rather than in a step.
    TOOLSET_CHOICES = 5
    #: The input of a LangGraph node or `@task` is compared like a step's arguments.
    NODE_INPUTS = 5
    #: Entrypoints, middleware and reducers see a time and random numbers that replay.
    GRAPH_CLOCKS = 5
