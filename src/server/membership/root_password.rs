//! Reads `--initial-root-password-file`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::config::MemberConfig;
use crate::connections::reply::Status;

pub(crate) const FLAG: &str = "initial-root-password-file";
/// Maximum password length. bcrypt would ignore any further bytes.
pub(crate) const PASSWORD_BYTES_MAX: usize = 72;
/// Maximum length of the password file. The limit guards against a path such as `/dev/urandom`.
const FILE_BYTES_MAX: usize = 4096;

#[derive(Debug, thiserror::Error)]
#[error("--{FLAG} {path}: {problem}")]
pub(crate) struct PasswordFileError {
    pub(crate) path: PathBuf,
    pub(crate) problem: Problem,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("{0}; name a readable text file")]
    Unreadable(#[from] io::Error),
    #[error(transparent)]
    Encoding(#[from] norn_go::text::DecodeError),
    #[error("it must have one line, with a password of 1 to {PASSWORD_BYTES_MAX} bytes, but {0}")]
    Malformed(Malformed),
    #[error("{}", .0.message)]
    Hash(Status),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("it is empty")]
    Empty,
    #[error("it has text after the first line")]
    SeveralLines,
    #[error("it has control characters; save it as UTF-8")]
    ControlCharacters,
    #[error("its line has {0} bytes")]
    LongLine(usize),
    #[error("it has more than {FILE_BYTES_MAX} bytes")]
    LongFile,
}

/// What was read from pipes. A pipe gives its contents to a process once, but a member may need the
/// password to join, to permit a bootstrap, and to enable authentication.
static PIPES: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());

/// The password, if the member has the flag.
pub(crate) fn read(config: &MemberConfig) -> Result<Option<String>, PasswordFileError> {
    let Some(path) = config.root_password_file() else { return Ok(None) };

    let password = read_text(path)
        .and_then(|text| parse_password(&text).map(str::to_owned).map_err(Problem::Malformed));
    password.map(Some).map_err(|problem| PasswordFileError { path: path.into(), problem })
}

pub(crate) fn read_text(path: &Path) -> Result<String, Problem> {
    let bytes = read_bytes(path)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(Problem::Malformed(Malformed::LongFile));
    }

    Ok(norn_go::text::decode(&bytes)?)
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let pipes = || PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(bytes) = pipes().get(path) {
        return Ok(bytes.clone());
    }

    let file = File::open(path)?;
    let is_pipe = !file.metadata()?.is_file();

    // One byte beyond the limit shows that the file is too long.
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;

    if is_pipe {
        pipes().insert(path.into(), bytes.clone());
    }
    Ok(bytes)
}

pub(crate) fn parse_password(text: &str) -> Result<&str, Malformed> {
    // Refuse control characters: they suggest another encoding that is valid UTF-8 by chance, and
    // nobody could type that password.
    let is_unusual = |character: char| character.is_ascii_control() && !character.is_whitespace();
    if text.contains(is_unusual) {
        return Err(Malformed::ControlCharacters);
    }

    let line = norn_go::text::single_line(text).ok_or(Malformed::SeveralLines)?;
    if line.contains('\r') {
        return Err(Malformed::SeveralLines);
    }

    match line.len() {
        0 => Err(Malformed::Empty),
        1..=PASSWORD_BYTES_MAX => Ok(line),
        len => Err(Malformed::LongLine(len)),
    }
}
