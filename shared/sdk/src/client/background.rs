//! A background task that combines the concurrent calls of a client and its clones.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::lock;

/// Starts with the first message, and again if its runtime has shut down.
#[derive(Debug)]
pub(super) struct Background<M>(Arc<Mutex<Option<UnboundedSender<M>>>>);

impl<M> Background<M> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    /// Sends a message to the task. The message is dropped if the task's runtime shuts down.
    pub(super) fn send<F>(&self, message: M, start: impl FnOnce(UnboundedReceiver<M>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut sender = lock(&self.0);
        sender.take_if(|sender| sender.is_closed());
        let sender = sender.get_or_insert_with(|| {
            let (sender, messages) = unbounded_channel();
            tokio::spawn(start(messages));
            sender
        });
        let _ = sender.send(message);
    }
}

impl<M> Clone for Background<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
