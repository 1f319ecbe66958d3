//! The link between an embedded server and the program that embeds it.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use super::error::RunError;
use crate::connections::links::LinkFaults;
use crate::platform::runtime::sync::{Notify, mpsc};

/// The server's end of the link: it reports events and receives commands.
pub(crate) struct EmbedderLink {
    pub(crate) events: Sender<ServerEvent>,
    pub(crate) stop: Arc<Notify>,
    /// Commands from the embedding program. `None` once
    /// [`run_until_killed`](Self::run_until_killed) has taken the receiver.
    pub(crate) commands: Cell<Option<mpsc::UnboundedReceiver<FaultCommand>>>,
    pub(crate) links: Arc<LinkFaults>,
}

/// Fault injection commands, for testing how the other members cope.
pub(crate) enum FaultCommand {
    Pause(PauseRequest),
    Kill,
    /// Runs a function on the server's thread.
    #[cfg(test)]
    Run(fn()),
}

pub(crate) struct PauseRequest {
    pub(crate) has_begun: Sender<()>,
    /// The pause ends when a message arrives or the sender is dropped.
    pub(crate) resume: Receiver<()>,
}

#[derive(Debug)]
pub(crate) enum ServerEvent {
    Serving(Vec<String>),
    Failed(RunError),
}

impl EmbedderLink {
    pub(crate) fn report_serving(&self, addresses: Vec<String>) {
        // A send error means that the program is not listening.
        let _ = self.events.send(ServerEvent::Serving(addresses));
    }

    pub(crate) fn report_failure(&self, error: RunError) {
        let _ = self.events.send(ServerEvent::Failed(error));
    }

    pub(crate) async fn stopped(&self) {
        self.stop.notified().await;
    }

    /// Executes commands, and returns when the server must terminate immediately.
    pub(crate) async fn run_until_killed(&self) {
        let Some(mut commands) = self.commands.take() else { return std::future::pending().await };

        while let Some(command) = commands.recv().await {
            match command {
                FaultCommand::Kill => return,
                #[cfg(test)]
                FaultCommand::Run(function) => function(),
                FaultCommand::Pause(PauseRequest { has_begun, resume }) => {
                    // An error means that the program has dropped its end, which ends the pause.
                    let _ = has_begun.send(());
                    // Blocks the thread that runs the whole server, which freezes it.
                    let _ = resume.recv();
                }
            }
        }

        // The program has dropped its sender, so no command can follow.
        std::future::pending::<()>().await;
    }
}
