//! The link between an embedded server and the program that embeds it.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use crate::connections::links::Links;
use crate::machine::runtime::sync::{Notify, mpsc};

/// The server's end of the link: it reports events and receives commands.
pub(crate) struct Owner {
    pub(crate) news: Sender<News>,
    pub(crate) stop: Arc<Notify>,
    /// Commands from the embedding program. `None` once
    /// [`run_until_killed`](Self::run_until_killed) has taken the receiver.
    pub(crate) orders: Cell<Option<mpsc::UnboundedReceiver<Order>>>,
    pub(crate) links: Arc<Links>,
}

/// Fault injection commands, for testing how the other members cope.
pub(crate) enum Order {
    Pause(Pause),
    Kill,
    /// Runs a function on the server's thread.
    #[cfg(test)]
    Run(fn()),
}

pub(crate) struct Pause {
    pub(crate) has_begun: Sender<()>,
    /// The pause ends when a message arrives or the sender is dropped.
    pub(crate) over: Receiver<()>,
}

#[derive(Debug)]
pub(crate) enum News {
    Serving(Vec<String>),
    Failed(String),
}

impl Owner {
    pub(crate) fn serving(&self, addresses: Vec<String>) {
        // A send error means that the program is not listening.
        let _ = self.news.send(News::Serving(addresses));
    }

    pub(crate) fn failed(&self, why: &str) {
        let _ = self.news.send(News::Failed(why.to_owned()));
    }

    pub(crate) async fn stopped(&self) {
        self.stop.notified().await;
    }

    /// Executes commands, and returns when the server must terminate immediately.
    pub(crate) async fn killed(&self) {
        let Some(mut orders) = self.orders.take() else { return std::future::pending().await };
        while let Some(order) = orders.recv().await {
            match order {
                Order::Kill => return,
                #[cfg(test)]
                Order::Run(function) => function(),
                Order::Pause(Pause { has_begun, over }) => {
                    let _ = has_begun.send(());
                    // Blocks the thread that runs the whole server, which freezes it.
                    let _ = over.recv();
                }
            }
        }
        std::future::pending::<()>().await;
    }
}
