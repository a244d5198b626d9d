"""The order of each page: durable functions first, and handlers and plans last."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Page:
    language: str
    #: Joins the package and a submodule in an import.
    separator: str
    introduction: str
    #: The paths under each title. Naming a member moves it out of its class. Patterns with `*`,
    #: and `ERRORS`, match the exports that are not named elsewhere.
    sections: dict[str, str]


PYTHON = Page(
    "python",
    ".",
    """# Python SDK reference

For a first program, see the [quick start](../../shared/sdks/python/README.md).
[Functions](functions.md) has the rules that all SDKs share, and the [HTTP API](http-api.md)
describes the client's responses. Import names from `standfast` unless an entry says otherwise.
The package is not on PyPI, so [install its extras](../guides/installation.md) from files.""",
    {
        "Define tasks and steps": """App App.task App.step Task Step types/TaskOptions
            types/StepOptions""",
        "Inside a task": """sleep sleep_until wait_for_signal request_input callback AsyncCallback
            run_step publish set_labels propose Feedback checkpoint now random uuid patched scope
            continue_as_new in_task is_replaying""",
        "Inside a step": "current_attempt Attempt AsyncAttempt",
        "Synchronous tasks": "sync/* Callback",
        "Values": "register_codec CodecError",
        "Results and control": "TaskHandle AsyncTaskHandle",
        "Conversations": """App.conversation Conversation Turn AsyncTurn new_messages
            conversation_key""",
        "Workers": "App.run App.serve App.worker app/WorkerOptions Worker",
        "Middleware": "App.middleware CallInfo INJECTED",
        "Tenants": "acting_for current_tenant current_user",
        "Testing": "testing/ testing/run_task testing/crash_test testing/replay testing/*",
        "Errors": "StandfastError ERRORS",
        "Agents and models": """pydantic_ai/* openai_agents/* langchain/* langgraph/* httpx/
            httpx/model_client httpx/async_model_client httpx/* usage/*""",
        "Clients": "Client AsyncClient amqp/*",
        "Other types": "types/*",
        "Handlers and plans": """Worker.handler call Client.start Client.start_many
            types/StartOptions Client.start_plan Client.submit Client.submit_many
            testing/run_handler testing/RunOptions testing/HandlerRun Attempt.set_result
            Attempt.add_step""",
    },
)

TYPESCRIPT = Page(
    "ts",
    "/",
    """# TypeScript SDK reference

For a first program, see the [quick start](../../shared/sdks/typescript/README.md).
[Functions](functions.md) has the rules that all SDKs share, and the [HTTP API](http-api.md)
describes the types in `Schemas`. Import names from `standfast` unless an entry says otherwise.
Long types are shortened with `…`; your editor shows them in full.""",
    {
        "Define tasks and steps": """App App.task App.step App.method TaskFunction StepFunction
            TaskContext TaskOptions TaskDefinitionOptions TaskStartOptions StepOptions
            StepDefinitionOptions""",
        "Inside a task": """sleep sleepUntil waitForSignal requestInput WaitOptions callback
            Callback runStep unrecorded race timeout Branch publish setLabels propose Feedback
            checkpoint now random uuid patched scope continueAsNew inTask isReplaying directly""",
        "Inside a step": "currentAttempt Attempt Effect",
        "Values": "ValueOptions registerCodec CodecOptions Schema Decoded Sensitive",
        "Results and control": "TaskHandle StartingTask StartedTask",
        "Conversations": """App.conversation Conversation* Turn* StartingTurn newMessages
            conversationKey""",
        "Workers": "App.run App.serve App.worker Worker WorkerOptions CacheLimits",
        "Middleware": "App.middleware Middleware CallInfo",
        "Tenants": "actingFor ActingOptions currentTenant currentUser",
        "Testing": "testing/runTask testing/crashAtEveryBoundary testing/replay testing/*",
        "Errors": "ERRORS ErrorData",
        "Agents and models": "ai/durable ai/* fetch/*",
        "Clients": "Client ClientOptions Address amqp/*",
        "Browsers": "browser/ScopedClient browser/*",
        "Other types": "[A-Z]*",
        "Handlers and plans": """defineHandler Handler HandlerDefinition Worker.handler call
            Client.start StartOptions Client.startPlan Client.submit Client.submitMany Plan
            FunctionPlan Step testing/runHandler testing/TestOptions testing/TestRun
            Attempt.setResult Attempt.addStep""",
    },
)
