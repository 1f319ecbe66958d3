//! The versions of a service that one program contains, without their types. So a member is
//! compiled once, and its state can change its type at an upgrade.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use super::Service;
use crate::encoding::{
    self, DecodeError, EncodeError, Out, Pieces, decode_value, encode_with_digest,
};
use crate::error::{Error, RestoreError};

pub(crate) type Conversion = Arc<dyn Fn(Box<dyn State>, Duration) -> Box<dyn State> + Send + Sync>;

/// An encoded output with its digest, unless it cannot be encoded.
pub type Encoded = Result<(Vec<u8>, u64), EncodeError>;

/// The format of a stored command or state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// That of `rmp-serde`, in which some types have another form.
    First,
    #[default]
    Second,
}

/// A [`Service`] of any type.
pub trait State: Any + Send {
    /// # Errors
    /// The command cannot be decoded, and the state is unchanged.
    fn execute(
        &mut self,
        command: &[u8],
        format: Format,
        now: Duration,
    ) -> Result<Encoded, RestoreError>;

    /// # Errors
    /// The query cannot be decoded.
    fn answer(&self, query: &[u8]) -> Result<Result<Vec<u8>, EncodeError>, DecodeError>;

    fn wake_time(&self) -> Option<Duration>;

    /// Returns whether it was due.
    fn wake_if_due(&mut self, now: Duration) -> bool;

    /// Appends the state to `out`, if there is one. Returns its digest.
    ///
    /// # Errors
    /// It nests too deeply, or its `Serialize` has failed.
    fn write_to(&self, out: Option<&mut Out>) -> Result<u64, EncodeError>;
}

impl<S: Service> State for S {
    fn execute(
        &mut self,
        command: &[u8],
        format: Format,
        now: Duration,
    ) -> Result<Encoded, RestoreError> {
        let command = match format {
            Format::First => rmp_serde::from_slice(command)?,
            Format::Second => decode_value(command)?,
        };

        Ok(encode_with_digest(&self.apply(command, now)))
    }

    fn answer(&self, query: &[u8]) -> Result<Result<Vec<u8>, EncodeError>, DecodeError> {
        Ok(encoding::encode_value(&self.query(decode_value(query)?)))
    }

    fn wake_time(&self) -> Option<Duration> {
        self.next_wake()
    }

    fn wake_if_due(&mut self, now: Duration) -> bool {
        let is_due = self.next_wake().is_some_and(|at| at <= now);

        if is_due {
            self.wake(now);
        }
        is_due
    }

    fn write_to(&self, out: Option<&mut Out>) -> Result<u64, EncodeError> {
        encoding::encode_state(self, out)
    }
}

/// # Panics
/// The state has another type.
pub fn downcast<S: Service>(state: Box<dyn State>) -> S {
    let state: Box<dyn Any> = state;

    *state.downcast().expect("a version has one type")
}

type Restore = fn(&mut Pieces, Format) -> Result<Box<dyn State>, RestoreError>;

pub struct Version {
    pub number: u32,
    pub first_state: fn() -> Box<dyn State>,
    pub restore: Restore,
    pub check_command: fn(&[u8]) -> Result<(), DecodeError>,
    /// Converts the state of the version before this one.
    convert: Option<Conversion>,
}

/// The oldest comes first.
pub(crate) fn versions_of<S: Service>() -> Vec<Version> {
    const { assert!(S::VERSION > 0, "`Service::VERSION` begins at 1") };

    let (mut versions, convert) = match S::upgrade() {
        Some(upgrade) => (upgrade.previous, Some(upgrade.convert)),
        None => (Vec::new(), None),
    };

    versions.push(Version {
        number: S::VERSION,
        first_state: || Box::new(S::default()),
        restore: restore::<S>,
        check_command: |command| decode_value::<S::Command>(command).map(drop),
        convert,
    });
    versions
}

fn restore<S: Service>(
    pieces: &mut Pieces,
    format: Format,
) -> Result<Box<dyn State>, RestoreError> {
    Ok(Box::<S>::new(match format {
        Format::First => rmp_serde::from_slice(pieces.take_rest()?)?,
        Format::Second => encoding::decode_state(pieces)?,
    }))
}

#[derive(Clone)]
pub struct Program(Arc<[Version]>);

impl Program {
    pub fn of<S: Service>() -> Program {
        Program(versions_of::<S>().into())
    }

    pub fn newest(&self) -> &Version {
        self.0.last().expect("a program has a version")
    }

    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(|version| version.number)
    }

    /// # Errors
    /// The program does not contain it.
    pub fn version(&self, number: u32) -> Result<&Version, Error> {
        let (oldest, newest) = (self.0[0].number, self.newest().number);

        match self.0.iter().find(|version| version.number == number) {
            Some(version) => Ok(version),
            None if number > newest => Err(Error::NewerVersion { data: number, program: newest }),
            None => Err(Error::MissingVersion { data: number, oldest }),
        }
    }

    /// Converts a state of the version `from`, through each later one up to `to`.
    pub fn convert(
        &self,
        state: Box<dyn State>,
        from: u32,
        to: u32,
        now: Duration,
    ) -> Box<dyn State> {
        let later = self.0.iter().filter(|version| from < version.number && version.number <= to);

        later.fold(state, |state, version| {
            version.convert.as_ref().expect("only the oldest version has none")(state, now)
        })
    }
}
