//! An object store with latency, outages, and requests that fail before or after their effect.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use norn_archive::ports::{ObjectStore, StoreFuture};

use crate::executor::Sim;

pub type Objects = Rc<RefCell<BTreeMap<String, Bytes>>>;

#[derive(Default)]
pub struct SimStore {
    /// `None`: operations complete at once, and never fail.
    sim: Option<Rc<Sim>>,
    pub objects: Objects,
    pub failure_percent: Cell<u64>,
    pub down_until: Cell<u64>,
    /// Whether `create` overwrites, as some S3 servers do.
    pub ignores_conditions: Cell<bool>,
    pub refuses_deletes: Cell<bool>,
    pub creates: Cell<u64>,
    pub listings: Cell<u64>,
}

impl SimStore {
    pub fn new(sim: &Rc<Sim>) -> SimStore {
        SimStore { sim: Some(sim.clone()), ..SimStore::default() }
    }

    pub fn instant(objects: Objects) -> SimStore {
        SimStore { objects, ..SimStore::default() }
    }

    async fn request<T>(
        &self,
        effect: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T + 'static,
    ) -> io::Result<T> {
        let Some(sim) = &self.sim else { return Ok(effect(&mut self.objects.borrow_mut())) };
        sim.delay(1..60).await;
        let fails = || sim.chance(self.failure_percent.get());
        if sim.now_ms() < self.down_until.get() || fails() {
            return Err(io::Error::other("refused"));
        }
        if fails() {
            let (objects, clock) = (self.objects.clone(), sim.clone());
            sim.spawn(async move {
                clock.delay(0..2000).await;
                effect(&mut objects.borrow_mut());
            });
            return Err(io::Error::other("timed out"));
        }
        let result = effect(&mut self.objects.borrow_mut());
        sim.delay(1..60).await;
        Ok(result)
    }
}

impl ObjectStore for SimStore {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, bool> {
        self.creates.set(self.creates.get() + 1);
        let (name, overwrites) = (name.to_owned(), self.ignores_conditions.get());
        // A request that the HTTP client repeats finds its own object.
        let is_duplicated =
            self.sim.as_ref().is_some_and(|sim| sim.chance(self.failure_percent.get()));
        Box::pin(self.request(move |objects| {
            let is_free = overwrites || !objects.contains_key(&name);
            if is_free {
                objects.insert(name, content);
            }
            is_free && !is_duplicated
        }))
    }

    fn read<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        let name = name.to_owned();
        Box::pin(self.request(move |objects| objects.get(&name).cloned()))
    }

    /// A listing has two pages, between which objects come and go.
    fn list<'a>(&'a self, visit: &'a mut dyn FnMut(&str)) -> StoreFuture<'a, ()> {
        self.listings.set(self.listings.get() + 1);
        Box::pin(async move {
            for parity in [0, 1] {
                let page =
                    self.request(|objects| objects.keys().cloned().collect::<Vec<_>>()).await?;
                let is_on_page = |name: &&String| name.bytes().last().unwrap_or(0) % 2 == parity;
                page.iter().rev().filter(is_on_page).for_each(|name| visit(name));
            }
            Ok(())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        if self.refuses_deletes.get() {
            return Box::pin(async { Err(io::Error::other("the object is locked")) });
        }
        let name = name.to_owned();
        Box::pin(self.request(move |objects| drop(objects.remove(&name))))
    }
}
