//! A value that is parsed from files which may be replaced at any time.

use std::sync::{Mutex, PoisonError};

/// The last valid value of some files.
///
/// Files are not replaced atomically, and a certificate and its key not at the same moment. The
/// previous value therefore stays in use until the files are valid again.
#[derive(Debug)]
pub(crate) struct Reloading<T>(Mutex<State<T>>);

#[derive(Debug)]
struct State<T> {
    /// The contents that were parsed last, valid or not. Parsing an RSA key takes as long as the
    /// rest of a handshake, so the same contents are not parsed twice.
    contents: Option<Vec<Vec<u8>>>,
    value: Option<T>,
    error: Option<String>,
}

impl<T: Clone> Reloading<T> {
    pub(crate) fn new() -> Reloading<T> {
        Reloading(Mutex::new(State { contents: None, value: None, error: None }))
    }

    /// Reads the files, and returns their value or else the last valid one. `parse` also gets to
    /// know whether there is such a value.
    pub(crate) fn read(
        &self,
        paths: &[&str],
        parse: impl FnOnce(&[Vec<u8>], bool) -> Result<T, String>,
    ) -> Result<T, String> {
        // Reading under the lock keeps a slow thread from restoring older contents. Each field is
        // replaced as a whole, so the state is valid even after a panic.
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match paths.iter().map(|path| crate::read(path)).collect::<Result<Vec<_>, _>>() {
            Err(error) => (state.contents, state.error) = (None, Some(error)),
            Ok(contents) if state.contents.as_ref() == Some(&contents) => {}
            Ok(contents) => {
                match parse(&contents, state.value.is_some()) {
                    Ok(value) => (state.value, state.error) = (Some(value), None),
                    Err(error) => state.error = Some(error),
                }
                state.contents = Some(contents);
            }
        }
        state.value.clone().ok_or_else(|| state.error.clone().unwrap_or_default())
    }

    /// Why the last read found no valid value.
    pub(crate) fn error(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).error.clone()
    }
}
