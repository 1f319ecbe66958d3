//! A trust store that follows its CA file.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::trust::TrustStore;
use crate::trust::error::LoadError;
use crate::trust::reloading::{Registry, Reloading};

static IN_USE: Registry<Arc<TrustStore>> = Registry::new(BTreeMap::new());

/// Trusted CAs whose file may be replaced at any time.
#[derive(Debug)]
pub struct ReloadingTrustStore(Source);

#[derive(Debug)]
enum Source {
    /// The system's CAs, which take too long to read for every handshake.
    System(Arc<TrustStore>),
    File {
        path: String,
        store: Reloading<Arc<TrustStore>>,
    },
}

impl ReloadingTrustStore {
    /// Loads the CAs in the PEM file at `path`, or the system's if `path` is empty.
    ///
    /// # Errors
    /// The same as for [`TrustStore::load`].
    pub fn load(path: &str) -> Result<ReloadingTrustStore, LoadError> {
        let store = ReloadingTrustStore(match path {
            "" => Source::System(Arc::new(TrustStore::from_system())),
            path => Source::File {
                path: path.to_owned(),
                store: Reloading::new(&IN_USE, vec![path.to_owned()]),
            },
        });
        store.read()?;
        Ok(store)
    }

    /// Reads the file again. While it is unreadable, invalid or empty, the previous CAs stay.
    pub fn current(&self) -> Arc<TrustStore> {
        // `load` has read a value. An empty store would trust nobody.
        self.read().unwrap_or_default()
    }

    /// Why [`current`](Self::current) last returned the previous CAs, if it did.
    pub fn reload_error(&self) -> Option<String> {
        match &self.0 {
            Source::System(_) => None,
            Source::File { store, .. } => store.error().map(|error| error.to_string()),
        }
    }

    fn read(&self) -> Result<Arc<TrustStore>, LoadError> {
        match &self.0 {
            Source::System(store) => Ok(Arc::clone(store)),
            Source::File { path, store } => store.read(|files, is_reload| {
                let store = TrustStore::parse(&files[0], path)?;
                // A file is empty for a moment while it is overwritten.
                if is_reload && store.names.is_empty() {
                    return Err(LoadError::Empty { path: path.clone() });
                }
                Ok(Arc::new(store))
            }),
        }
    }
}
