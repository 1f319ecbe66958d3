//! The program that an embedded server belongs to.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use crate::connections::links::Links;
use crate::machine::runtime::sync::{Notify, mpsc};

/// The server's link to its program: it reports news, and receives orders.
pub(crate) struct Owner {
    pub(crate) news: Sender<News>,
    pub(crate) stop: Arc<Notify>,
    /// Orders of the program. `None`: they have been taken by [`killed`](Self::killed).
    pub(crate) orders: Cell<Option<mpsc::UnboundedReceiver<Order>>>,
    pub(crate) links: Arc<Links>,
}

/// Orders with which a program tests how the other members cope with a fault.
pub(crate) enum Order {
    Pause(Pause),
    Kill,
    /// Runs a function on the server's thread.
    #[cfg(test)]
    Run(fn()),
}

pub(crate) struct Pause {
    pub(crate) has_begun: Sender<()>,
    /// Ends the pause: by a message, or when its sender is dropped.
    pub(crate) over: Receiver<()>,
}

#[derive(Debug)]
pub(crate) enum News {
    Serving(Vec<String>),
    Failed(String),
}

impl Owner {
    pub(crate) fn serving(&self, addresses: Vec<String>) {
        // An error means that the program does not listen.
        let _ = self.news.send(News::Serving(addresses));
    }

    pub(crate) fn failed(&self, why: &str) {
        let _ = self.news.send(News::Failed(why.to_owned()));
    }

    pub(crate) async fn stopped(&self) {
        self.stop.notified().await;
    }

    /// Follows orders, and returns when the server has to end at once.
    pub(crate) async fn killed(&self) {
        let Some(mut orders) = self.orders.take() else { return std::future::pending().await };
        while let Some(order) = orders.recv().await {
            match order {
                Order::Kill => return,
                #[cfg(test)]
                Order::Run(function) => function(),
                Order::Pause(Pause { has_begun, over }) => {
                    let _ = has_begun.send(());
                    // This blocks the thread on which the whole server runs, and so the server
                    // stands still.
                    let _ = over.recv();
                }
            }
        }
        std::future::pending::<()>().await;
    }
}
