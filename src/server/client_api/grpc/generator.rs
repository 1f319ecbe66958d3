//! A generator: a stream whose items are produced on demand by a single future. The future stays
//! pinned in place, whereas `futures_util::stream::unfold` would move it for each item.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use futures_util::Stream;

use crate::connections::reply::{BodyPart, Status};

/// Creates a stream of the parts that `make` yields. The status that it returns ends the stream.
pub(crate) fn generate<F: Future<Output = Status>>(
    make: impl FnOnce(Yielder) -> F,
) -> impl Stream<Item = BodyPart> {
    let yielded = Rc::default();
    let future = Some(Box::pin(make(Yielder(Rc::clone(&yielded)))));
    GeneratorStream { future, yielded }
}

/// The handle through which the future yields its next part.
pub(crate) struct Yielder(Rc<Cell<Option<BodyPart>>>);

impl Yielder {
    /// Yields a part, and resolves when the connection wants another. No waker is needed, because
    /// the connection polls this future when it does.
    pub(crate) async fn send(&self, part: BodyPart) {
        self.0.set(Some(part));
        // The first poll suspends the generator, so that the stream returns the part.
        let mut has_yielded = false;
        poll_fn(|_| {
            if has_yielded {
                return Poll::Ready(());
            }
            has_yielded = true;
            Poll::Pending
        })
        .await;
    }
}

struct GeneratorStream<F> {
    /// `None`: the future has ended.
    future: Option<Pin<Box<F>>>,
    yielded: Rc<Cell<Option<BodyPart>>>,
}

impl<F: Future<Output = Status>> Stream for GeneratorStream<F> {
    type Item = BodyPart;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<BodyPart>> {
        let Some(future) = &mut self.future else { return Poll::Ready(None) };
        if let Poll::Ready(status) = future.as_mut().poll(cx) {
            self.future = None;
            return Poll::Ready(Some(BodyPart::End(status)));
        }

        match self.yielded.take() {
            Some(part) => Poll::Ready(Some(part)),
            None => Poll::Pending,
        }
    }
}
