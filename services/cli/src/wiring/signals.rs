//! Shutdown signals: SIGINT and SIGTERM.

use tokio::sync::mpsc;

use crate::failure::CliError;

/// Signals to buffer. The second one already forces an exit.
const REMEMBERED: usize = 2;

/// A stream of shutdown signals.
pub struct Interrupts {
    arriving: mpsc::Receiver<()>,
}

impl Interrupts {
    /// Installs handlers, so that the signals no longer terminate the process.
    pub fn listen() -> Result<Self, CliError> {
        let failed =
            |error: std::io::Error| CliError::new(format!("failed to handle signals: {error}"));
        let (sender, arriving) = mpsc::channel(REMEMBERED);
        #[cfg(unix)]
        {
            use tokio::signal::unix::{SignalKind, signal};
            for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
                let mut signals = signal(kind).map_err(failed)?;
                let sender = sender.clone();
                tokio::spawn(async move {
                    while signals.recv().await.is_some() {
                        // A full channel already holds enough signals.
                        let _ = sender.try_send(());
                    }
                });
            }
        }
        #[cfg(not(unix))]
        tokio::spawn(async move {
            while tokio::signal::ctrl_c().await.is_ok() {
                let _ = sender.try_send(());
            }
        });
        Ok(Self { arriving })
    }

    /// Waits for the next one. Cancel safe.
    pub async fn next(&mut self) {
        if self.arriving.recv().await.is_none() {
            // No more signals can arrive.
            std::future::pending::<()>().await;
        }
    }
}
