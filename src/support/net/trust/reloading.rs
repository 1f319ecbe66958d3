//! A value that is parsed from files which may be replaced at any time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::trust::error::LoadError;

/// The files that a process has in use, by their paths.
pub(crate) type Registry<T> = Mutex<BTreeMap<Vec<String>, Weak<Shared<T>>>>;

/// The last valid value of some files.
///
/// Files are not replaced atomically, and a certificate and its key not at the same moment. The
/// previous value therefore stays in use until the files are valid again. All users of the same
/// files share it, or an idle listener would fall back to a CA that was removed long ago.
#[derive(Debug)]
pub(crate) struct Reloading<T> {
    shared: Arc<Shared<T>>,
    /// Whether this user has seen the files valid. Until then it gets no previous value.
    has_loaded: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Shared<T> {
    paths: Vec<String>,
    /// Locked while the files are read, so that a slow thread cannot restore older contents.
    loaded: Mutex<Loaded<T>>,
    /// Has its own lock, which is never held during I/O.
    error: Mutex<Option<LoadError>>,
}

#[derive(Debug)]
struct Loaded<T> {
    /// The contents that were parsed last, valid or not. Parsing an RSA key takes as long as the
    /// rest of a handshake, so the same contents are not parsed twice.
    contents: Option<Vec<Vec<u8>>>,
    value: Option<T>,
}

impl<T: Clone> Reloading<T> {
    pub(crate) fn new(registry: &Registry<T>, paths: Vec<String>) -> Reloading<T> {
        let mut registry = lock(registry);
        registry.retain(|_, shared| shared.strong_count() > 0);
        let shared = registry.get(&paths).and_then(Weak::upgrade).unwrap_or_else(|| {
            let loaded = Mutex::new(Loaded { contents: None, value: None });
            Arc::new(Shared { paths: paths.clone(), loaded, error: Mutex::default() })
        });
        registry.insert(paths, Arc::downgrade(&shared));
        Reloading { shared, has_loaded: AtomicBool::new(false) }
    }

    /// Reads the files, and returns their value or else the last valid one. The second argument of
    /// `parse` is whether there is such a value.
    pub(crate) fn read(
        &self,
        parse: impl FnOnce(&[Vec<u8>], bool) -> Result<T, LoadError>,
    ) -> Result<T, LoadError> {
        let Shared { paths, loaded, error } = &*self.shared;
        let mut loaded = lock(loaded);
        match paths.iter().map(|path| crate::trust::read_file(path)).collect::<Result<Vec<_>, _>>()
        {
            Err(failure) => {
                loaded.contents = None;
                *lock(error) = Some(failure);
            }
            Ok(contents) if loaded.contents.as_ref() == Some(&contents) => {}
            Ok(contents) => {
                match parse(&contents, loaded.value.is_some()) {
                    Ok(value) => {
                        loaded.value = Some(value);
                        *lock(error) = None;
                    }
                    Err(failure) => *lock(error) = Some(failure),
                }
                loaded.contents = Some(contents);
            }
        }

        let error = self.error();
        self.has_loaded.fetch_or(error.is_none(), Relaxed);
        let value = loaded.value.clone().filter(|_| self.has_loaded.load(Relaxed));
        value.ok_or_else(|| error.expect("files without an error have a value"))
    }

    /// Why the last read found no valid value.
    pub(crate) fn error(&self) -> Option<LoadError> {
        lock(&self.shared.error).clone()
    }
}

/// Each field is replaced as a whole, so the state is valid even after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
