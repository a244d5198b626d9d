//! Protocol limits. When a request is rejected for exceeding one, the error names the limit.

/// Maximum plan size in bytes, without its input: enough for 10,000 short steps.
pub const PLAN_BYTES_MAX: usize = 1 << 20;
/// Maximum size in bytes of a value that enters a task, such as an input, a signal or a message.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// Maximum size in bytes of a request with such a value, a plan and their envelope.
pub const VALUE_REQUEST_BYTES_MAX: usize = 18 << 20;
/// Maximum size in bytes of a request without a plan, output or artifact.
pub const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Maximum completion size in bytes: a 16 MiB output plus added steps. Use artifacts for more.
pub const COMPLETE_BYTES_MAX: usize = 18 << 20;
/// Maximum size in bytes of an effect intent. A receipt may be as large as a completion.
pub const EFFECT_BYTES_MAX: usize = 2 << 20;
/// Default send window in milliseconds: tolerates a slow API without delaying retries for long.
pub const SEND_WINDOW_MS_DEFAULT: u64 = 10_000;
/// Maximum send window in milliseconds. Retries and checks must wait for the window to close.
pub const SEND_WINDOW_MS_MAX: u64 = 600_000;
/// Default timeout of an external request in milliseconds, in line with common HTTP clients.
pub const SEND_TIMEOUT_MS_DEFAULT: u64 = 60_000;
/// Maximum timeout of an external request in milliseconds: one day, for long-running remote jobs.
pub const SEND_TIMEOUT_MS_MAX: u64 = 86_400_000;
/// Maximum size in bytes of an effect's target or description: a line or two.
pub const WORDS_BYTES_MAX: usize = 256;
/// Maximum size in bytes of an inline output. Larger outputs are stored by reference.
pub const OUTPUT_INLINE_BYTES_MAX: usize = 256 << 10;
/// Maximum size in bytes of an artifact uploaded through the API.
pub const ARTIFACT_BYTES_MAX: usize = 64 << 20;
/// Maximum size in bytes of one log append or log page.
pub const LOG_BYTES_MAX: usize = 64 << 10;
/// Maximum JSON nesting depth, which protects parsers from stack overflow.
pub const JSON_DEPTH_MAX: usize = 64;
/// Maximum size in bytes of an idempotency key, correlation ID or message ID: an AMQP short string.
pub const KEY_BYTES_MAX: usize = 255;
/// Maximum size in bytes of a note or reason in the history. Longer values are rejected.
pub const NOTE_BYTES_MAX: usize = 1 << 10;
/// Maximum size in bytes of a failure message. Longer messages are truncated, so that the failure
/// is still recorded.
pub const MESSAGE_BYTES_MAX: usize = 2 << 10;
/// Maximum size in bytes of a progress report. Longer reports are truncated.
pub const DETAILS_BYTES_MAX: usize = 4 << 10;
/// Maximum number of artifacts per attempt.
pub const ARTIFACTS_MAX: usize = 100;
/// Maximum page size.
pub const PAGE_LIMIT_MAX: u32 = 200;
/// Default page size.
pub const PAGE_LIMIT_DEFAULT: u32 = 50;
/// Maximum long-poll duration in milliseconds: below the idle timeout of common proxies.
pub const WAIT_MS_MAX: u64 = 30_000;
/// Maximum number of label filters per query.
pub const LABEL_FILTERS_MAX: usize = 8;
/// Maximum number of queues or handlers per announcement.
pub const ANNOUNCED_MAX: usize = 200;
/// Maximum total bytes uploaded per attempt. Discarded artifacts count too, because they use disk
/// space until the task is deleted.
pub const ARTIFACTS_PUT_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Maximum tasks per batch submission or result request, which keeps each request short.
pub const BATCH_TASKS_MAX: usize = 1_000;
/// Maximum size in bytes of a batch submission, which the API holds in memory.
pub const BATCH_BYTES_MAX: usize = VALUE_REQUEST_BYTES_MAX;
/// Maximum WebSocket frame size in bytes: enough for the largest completion or claim.
pub const FRAME_BYTES_MAX: usize = 32 << 20;
/// Bytes of a schedule's or trigger's definition.
pub const DEFINITION_BYTES_MAX: usize = 256 * 1024;
