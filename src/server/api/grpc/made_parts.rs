//! A generator: a stream whose items are produced on demand by a single future. The future stays
//! pinned in place, whereas `futures_util::stream::unfold` would move it for each item.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use futures_util::Stream;

use crate::connections::reply::{Part, Status};

/// Creates a stream of the parts that `make` yields. The status that it returns ends the stream.
pub fn made_by<F: Future<Output = Status>>(
    make: impl FnOnce(Hand) -> F,
) -> impl Stream<Item = Part> {
    let handed = Rc::default();
    let maker = Some(Box::pin(make(Hand(Rc::clone(&handed)))));
    MadeParts { maker, handed }
}

/// The handle through which the future yields its next part.
pub struct Hand(Rc<Cell<Option<Part>>>);

impl Hand {
    /// Yields a part, and resolves when the connection wants another. No waker is needed, because
    /// the connection polls this future when it does.
    pub async fn over(&self, part: Part) {
        self.0.set(Some(part));
        let mut is_taken = false;
        poll_fn(|_| {
            if std::mem::replace(&mut is_taken, true) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

struct MadeParts<F> {
    /// `None`: the future has ended.
    maker: Option<Pin<Box<F>>>,
    handed: Rc<Cell<Option<Part>>>,
}

impl<F: Future<Output = Status>> Stream for MadeParts<F> {
    type Item = Part;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Part>> {
        let Some(maker) = &mut self.maker else { return Poll::Ready(None) };
        if let Poll::Ready(status) = maker.as_mut().poll(cx) {
            self.maker = None;
            return Poll::Ready(Some(Part::End(status)));
        }
        self.handed.take().map_or(Poll::Pending, |part| Poll::Ready(Some(part)))
    }
}
