//! An object store with latency, outages, and requests that fail before or after their effect.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use norn_archive::ports::{ObjectStore, StoreFuture};

use crate::executor::Sim;

pub(crate) type Objects = Rc<RefCell<BTreeMap<String, Bytes>>>;

/// What a store does with `If-None-Match`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Conditions {
    #[default]
    Honoured,
    Ignored,
    Rejected,
}

#[derive(Default)]
pub(crate) struct SimStore {
    /// `None`: operations complete at once, and never fail.
    sim: Option<Rc<Sim>>,
    pub objects: Objects,
    pub failure_percent: Cell<u64>,
    pub down_until: Cell<u64>,
    /// Until then, requests neither fail nor complete.
    pub hung_until: Cell<u64>,
    pub conditions: Cell<Conditions>,
    /// The bytes that fit into the store.
    pub capacity: Cell<Option<usize>>,
    /// The speed of the link that all requests share, and when it is free again.
    pub bytes_per_ms: Cell<Option<u64>>,
    busy_until: Cell<u64>,
    /// An object whose downloads hang.
    pub withheld: RefCell<Option<String>>,
    /// Objects whose reads and deletions fail, each with the kind of its error.
    pub unreadable: RefCell<BTreeMap<String, io::ErrorKind>>,
    /// Objects that listings omit.
    pub unlisted: RefCell<BTreeSet<String>>,
    /// The delay of each page of a listing, between the reading of its names and the response.
    pub page_delay_ms: Cell<u64>,
    /// The names that were read.
    pub reads: RefCell<BTreeSet<String>>,
    /// Requests as S3 counts them: a listing takes one for each thousand names.
    pub requests: Cell<u64>,
    pub refuses_deletes: Cell<bool>,
    pub creates: Cell<u64>,
    pub listings: Cell<u64>,
}

impl SimStore {
    pub(crate) fn new(sim: &Rc<Sim>) -> SimStore {
        SimStore { sim: Some(sim.clone()), ..SimStore::default() }
    }

    pub(crate) fn instant(objects: Objects) -> SimStore {
        SimStore { objects, ..SimStore::default() }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.objects.borrow().values().map(Bytes::len).sum()
    }

    async fn transfer(&self, bytes: usize) {
        if let Some((sim, speed)) = self.sim.as_ref().zip(self.bytes_per_ms.get()) {
            let end = self.busy_until.get().max(sim.now_ms()) + bytes as u64 / speed;
            self.busy_until.set(end);
            sim.delay(end - sim.now_ms()..end + 1 - sim.now_ms()).await;
        }
    }

    async fn put(&self, name: &str, content: Bytes, overwrites: bool) -> io::Result<bool> {
        self.creates.set(self.creates.get() + 1);
        self.transfer(content.len()).await;
        if self.capacity.get().is_some_and(|capacity| self.used_bytes() + content.len() > capacity)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let name = name.to_owned();
        // A request that the HTTP client repeats finds its own object.
        let is_duplicated =
            self.sim.as_ref().is_some_and(|sim| sim.chance(self.failure_percent.get()));
        self.request(move |objects| {
            let is_free = overwrites || !objects.contains_key(&name);
            if is_free {
                objects.insert(name, content);
            }
            overwrites || (is_free && !is_duplicated)
        })
        .await
    }

    async fn request<T>(
        &self,
        effect: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T + 'static,
    ) -> io::Result<T> {
        let Some(sim) = &self.sim else { return Ok(effect(&mut self.objects.borrow_mut())) };
        self.requests.set(self.requests.get() + 1);
        let hung_ms = self.hung_until.get().saturating_sub(sim.now_ms());
        sim.delay(hung_ms + 1..hung_ms + 60).await;
        let fails = || sim.chance(self.failure_percent.get());
        if sim.now_ms() < self.down_until.get() || fails() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        if fails() {
            let objects = self.objects.clone();
            let clock = sim.clone();
            sim.spawn(async move {
                clock.delay(0..2000).await;
                effect(&mut objects.borrow_mut());
            });
            return Err(io::ErrorKind::TimedOut.into());
        }
        let result = effect(&mut self.objects.borrow_mut());
        sim.delay(1..60).await;
        Ok(result)
    }
}

impl ObjectStore for SimStore {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, bool> {
        match self.conditions.get() {
            Conditions::Rejected => Box::pin(async { Err(io::ErrorKind::Unsupported.into()) }),
            other => Box::pin(self.put(name, content, other == Conditions::Ignored)),
        }
    }

    fn overwrite<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, ()> {
        Box::pin(async { self.put(name, content, true).await.map(drop) })
    }

    fn read<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        Box::pin(async move {
            while let Some(sim) = &self.sim
                && self.withheld.borrow().as_deref() == Some(name)
            {
                sim.delay(100..101).await;
            }
            let owned = name.to_owned();
            self.reads.borrow_mut().insert(owned.clone());
            let object = self.request(move |objects| objects.get(&owned).cloned()).await?;
            if let Some(kind) = self.unreadable.borrow().get(name) {
                return Err((*kind).into());
            }
            self.transfer(object.as_ref().map_or(0, Bytes::len)).await;
            Ok(object)
        })
    }

    /// A listing has two pages, between which objects come and go.
    fn list<'a>(&'a self, visit: &'a mut dyn FnMut(&str)) -> StoreFuture<'a, ()> {
        self.listings.set(self.listings.get() + 1);
        self.requests.set(self.requests.get() + self.objects.borrow().len() as u64 / 1000);
        Box::pin(async move {
            for parity in [0, 1] {
                let page =
                    self.request(|objects| objects.keys().cloned().collect::<Vec<_>>()).await?;
                let delay_ms = self.page_delay_ms.get();
                if let Some(sim) = self.sim.as_ref().filter(|_| delay_ms > 0) {
                    sim.delay(delay_ms..delay_ms + 1).await;
                }

                let is_on_page = |name: &&String| {
                    name.bytes().last().unwrap_or(0) % 2 == parity
                        && !self.unlisted.borrow().contains(*name)
                };
                page.iter().rev().filter(is_on_page).for_each(|name| visit(name));
            }
            Ok(())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        if self.refuses_deletes.get() || self.unreadable.borrow().contains_key(name) {
            return Box::pin(async { Err(io::Error::other("the object is locked")) });
        }
        let name = name.to_owned();
        Box::pin(self.request(move |objects| drop(objects.remove(&name))))
    }
}
