//! Deprecated names. Each group is re-exported from the public module of the same name.

pub(crate) mod bulk_stops {
    use crate::bulk::{BulkFilter, RefusedTask};
    use crate::bulk_stops::{CountStopsResponse, StopAttemptResponse, StopManyResponse};

    /// The former name of [`StopAttemptResponse`].
    #[deprecated(note = "renamed to `StopAttemptResponse`")]
    pub type AttemptStopped = StopAttemptResponse;

    /// The former name of [`StopManyResponse`].
    #[deprecated(note = "renamed to `StopManyResponse`")]
    pub type StopsDone = StopManyResponse;

    /// The former name of [`CountStopsResponse`].
    #[deprecated(note = "renamed to `CountStopsResponse`")]
    pub type StopsCounted = CountStopsResponse;

    /// The former name of [`BulkFilter`].
    #[deprecated(note = "renamed to `bulk::BulkFilter`")]
    pub type StopFilter = BulkFilter;

    /// The former name of [`RefusedTask`].
    #[deprecated(note = "renamed to `bulk::RefusedTask`")]
    pub type StopRefused = RefusedTask;
}

pub(crate) mod claims {
    use crate::claims::{
        AnnounceRequest, AnnounceResponse, AttemptQuery, CompleteRequest, ControlResponse,
        EndAttemptResponse, HandBackRequest, HeartbeatRequest, HeartbeatResponse, LogAppendQuery,
        LogAppendResponse,
    };

    /// The former name of [`LogAppendResponse`].
    #[deprecated(note = "renamed to `LogAppendResponse`")]
    pub type LogAppended = LogAppendResponse;

    /// The former name of [`LogAppendQuery`].
    #[deprecated(note = "renamed to `LogAppendQuery`")]
    pub type LogAppend = LogAppendQuery;

    /// The former name of [`EndAttemptResponse`].
    #[deprecated(note = "renamed to `EndAttemptResponse`")]
    pub type Settled = EndAttemptResponse;

    /// The former name of [`HandBackRequest`].
    #[deprecated(note = "renamed to `HandBackRequest`")]
    pub type HandBack = HandBackRequest;

    /// The former name of [`CompleteRequest`].
    #[deprecated(note = "renamed to `CompleteRequest`")]
    pub type Complete = CompleteRequest;

    /// The former name of [`ControlResponse`].
    #[deprecated(note = "renamed to `ControlResponse`")]
    pub type ControlAnswer = ControlResponse;

    /// The former name of [`HeartbeatResponse`].
    #[deprecated(note = "renamed to `HeartbeatResponse`")]
    pub type HeartbeatAnswer = HeartbeatResponse;

    /// The former name of [`HeartbeatRequest`].
    #[deprecated(note = "renamed to `HeartbeatRequest`")]
    pub type Heartbeat = HeartbeatRequest;

    /// The former name of [`AttemptQuery`].
    #[deprecated(note = "renamed to `AttemptQuery`")]
    pub type Holder = AttemptQuery;

    /// The former name of [`AnnounceResponse`].
    #[deprecated(note = "renamed to `AnnounceResponse`")]
    pub type Announced = AnnounceResponse;

    /// The former name of [`AnnounceRequest`].
    #[deprecated(note = "renamed to `AnnounceRequest`")]
    pub type Announce = AnnounceRequest;
}

pub(crate) mod effects {
    use crate::effects::{EffectResult, IntentResponse, NotAppliedReason, NotAppliedRequest};

    /// The former name of [`EffectResult`].
    #[deprecated(note = "renamed to `EffectResult`")]
    pub type EffectEnd = EffectResult;

    /// The former name of [`NotAppliedRequest`].
    #[deprecated(note = "renamed to `NotAppliedRequest`")]
    pub type NotLandedRequest = NotAppliedRequest;

    /// The former name of [`IntentResponse`].
    #[deprecated(note = "renamed to `IntentResponse`")]
    pub type IntentAnswer = IntentResponse;

    /// The former name of [`NotAppliedReason`].
    #[deprecated(note = "renamed to `NotAppliedReason`")]
    pub type NotLanded = NotAppliedReason;
}

pub(crate) mod explain {
    use crate::explain::{
        ConfirmedChanges, ConfirmedEffect, MissingProcess, StopModePreview, StopPreview,
        TaskBlockers, TaskExplanation, TaskOverview, UnresolvedEffects, UpcomingSteps, WaitingStep,
    };

    /// The former name of [`StopModePreview`].
    #[deprecated(note = "renamed to `StopModePreview`")]
    pub type StopOutlook = StopModePreview;

    /// The former name of [`StopPreview`].
    #[deprecated(note = "renamed to `StopPreview`")]
    pub type StopNow = StopPreview;

    /// The former name of [`UnresolvedEffects`].
    #[deprecated(note = "renamed to `UnresolvedEffects`")]
    pub type Open = UnresolvedEffects;

    /// The former name of [`ConfirmedEffect`].
    #[deprecated(note = "renamed to `ConfirmedEffect`")]
    pub type LandedEffect = ConfirmedEffect;

    /// The former name of [`ConfirmedChanges`].
    #[deprecated(note = "renamed to `ConfirmedChanges`")]
    pub type Landed = ConfirmedChanges;

    /// The former name of [`UpcomingSteps`].
    #[deprecated(note = "renamed to `UpcomingSteps`")]
    pub type Next = UpcomingSteps;

    /// The former name of [`WaitingStep`].
    #[deprecated(note = "renamed to `WaitingStep`")]
    pub type NotStarting = WaitingStep;

    /// The former name of [`MissingProcess`].
    #[deprecated(note = "renamed to `MissingProcess`")]
    pub type Unattended = MissingProcess;

    /// The former name of [`TaskBlockers`].
    #[deprecated(note = "renamed to `TaskBlockers`")]
    pub type Why = TaskBlockers;

    /// The former name of [`TaskOverview`].
    #[deprecated(note = "renamed to `TaskOverview`")]
    pub type Stands = TaskOverview;

    /// The former name of [`TaskExplanation`].
    #[deprecated(note = "renamed to `TaskExplanation`")]
    pub type Explain = TaskExplanation;
}

pub(crate) mod headers {
    use crate::headers::ACT_AS;

    /// The former name of [`ACT_AS`].
    #[deprecated(note = "renamed to `ACT_AS`")]
    pub const AS: &str = ACT_AS;
}

pub(crate) mod holds {
    use crate::holds::AnswerResponse;

    /// The former name of [`AnswerResponse`].
    #[deprecated(note = "renamed to `AnswerResponse`")]
    pub type Answered = AnswerResponse;
}

pub(crate) mod paths {
    use crate::paths::EFFECT_NOT_APPLIED;

    /// The former name of [`EFFECT_NOT_APPLIED`].
    #[deprecated(note = "renamed to `EFFECT_NOT_APPLIED`")]
    pub const EFFECT_NOT_LANDED: &str = EFFECT_NOT_APPLIED;
}

pub(crate) mod rewinds {
    use crate::rewinds::RewoundEffect;

    /// The former name of [`RewoundEffect`].
    #[deprecated(note = "renamed to `RewoundEffect`")]
    pub type KeptEffect = RewoundEffect;
}

pub(crate) mod task_effects {
    use crate::task_effects::{EffectState, PayloadView};

    /// The former name of [`PayloadView`].
    #[deprecated(note = "renamed to `PayloadView`")]
    pub type Exchange = PayloadView;

    /// The former name of [`EffectState`].
    #[deprecated(note = "renamed to `EffectState`")]
    pub type EffectStanding = EffectState;
}

pub(crate) mod tasks {
    use crate::tasks::{HandOverResponse, PauseResponse, StopResponse, SubmitResponse};

    /// The former name of [`HandOverResponse`].
    #[deprecated(note = "renamed to `HandOverResponse`")]
    pub type HandedOver = HandOverResponse;

    /// The former name of [`PauseResponse`].
    #[deprecated(note = "renamed to `PauseResponse`")]
    pub type Paused = PauseResponse;

    /// The former name of [`StopResponse`].
    #[deprecated(note = "renamed to `StopResponse`")]
    pub type Stopped = StopResponse;

    /// The former name of [`SubmitResponse`].
    #[deprecated(note = "renamed to `SubmitResponse`")]
    pub type Submitted = SubmitResponse;
}

pub(crate) mod tokens {
    use crate::tokens::TokenResponse;

    /// The former name of [`TokenResponse`].
    #[deprecated(note = "renamed to `TokenResponse`")]
    pub type TokenIssued = TokenResponse;
}
