//! CPU profiles of this process, in the format of Go's tools.
//!
//! During a profile, a system timer interrupts the running thread a hundred times per second of CPU
//! time. The signal handler records the thread's stack by following frame pointers, which
//! `.cargo/config.toml` keeps. It takes no lock, does not allocate, and stops at anything that does
//! not look like a stack. The innermost function has no frame of its own, so its time is attributed
//! to its caller.

use std::path::Path;
use std::time::SystemTime;

use pprof::{Frames, ProfilerGuard, ProfilerGuardBuilder, Symbol, UnresolvedReport};

use crate::platform::runtime::profile_file::{Frame, ProfileFile};

/// Samples per second of CPU time, as in Go.
const SAMPLES_HZ: i32 = 100;
const PERIOD_NANOS: i64 = 1_000_000_000 / SAMPLES_HZ as i64;

/// A running CPU profile. Dropping it stops the timer.
pub(crate) struct Sampling {
    guard: ProfilerGuard<'static>,
    began: SystemTime,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProfileError {
    #[error("cpu profiling already in use")]
    InUse,
    #[error(transparent)]
    Profiler(pprof::Error),
    /// The task that looks up the symbols has panicked.
    #[error(transparent)]
    Symbols(tokio::task::JoinError),
}

impl Sampling {
    /// # Errors
    /// Another profile is running, or the timer cannot be created.
    pub(crate) fn begin() -> Result<Sampling, ProfileError> {
        let guard = ProfilerGuardBuilder::default().frequency(SAMPLES_HZ).build();
        let guard = guard.map_err(|error| match error {
            pprof::Error::Running => ProfileError::InUse,
            error => ProfileError::Profiler(error),
        })?;

        Ok(Sampling { guard, began: SystemTime::now() })
    }

    /// Ends the profile, and returns it as a file.
    ///
    /// # Errors
    /// The samples cannot be read.
    pub(crate) async fn into_file(self) -> Result<Vec<u8>, ProfileError> {
        let report = self.guard.report().build_unresolved().map_err(ProfileError::Profiler)?;
        let began = self.began;
        drop(self.guard);

        // Symbolization reads the symbols of the whole program, so it must not run on the thread
        // that serves clients.
        let encoded = tokio::task::spawn_blocking(move || encode(report, began));
        encoded.await.map_err(ProfileError::Symbols)
    }
}

fn encode(report: UnresolvedReport, began: SystemTime) -> Vec<u8> {
    let mut file = ProfileFile::new(&[("samples", "count"), ("cpu", "nanoseconds")]);
    file.set_timing(began, PERIOD_NANOS);

    for (stack, count) in report.data {
        let stack = Frames::from(stack);
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        let locations: Vec<Vec<Frame>> =
            stack.frames.iter().map(|location| location.iter().map(frame).collect()).collect();
        let values = vec![count, count.saturating_mul(PERIOD_NANOS)];
        file.sample(&locations, values, Some(&stack.thread_name_or_id()));
    }
    file.encode()
}

fn frame(symbol: &Symbol) -> Frame {
    let mut name = symbol.name();
    let file = symbol.filename().into_owned();
    // The program has only the short names of inlined functions. Many functions share such a name,
    // so the file is added.
    if !name.contains("::")
        && let Some(file) = Path::new(&file).file_name()
    {
        name = format!("{}:{name}", file.to_string_lossy());
    }
    let system_name = symbol.sys_name().into_owned();
    Frame { name, system_name, file, line: i64::from(symbol.lineno()) }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use prost::Message as _;

    use super::*;
    use crate::platform::runtime;
    use crate::platform::runtime::profile_file::{Line, Profile};

    #[inline(never)]
    fn busy_loop(until: Instant) -> u64 {
        let mut turns = 0u64;
        while Instant::now() < until {
            turns = std::hint::black_box(turns + 1);
        }
        turns
    }

    #[test]
    fn cpu_profile_names_hot_functions_and_is_exclusive() {
        let taken = runtime::block_on(async {
            let sampling = Sampling::begin().expect("no other profile is running");
            let second = Sampling::begin().err().map(|error| error.to_string());
            assert_eq!(second.as_deref(), Some("cpu profiling already in use"));
            busy_loop(Instant::now() + Duration::from_millis(500));
            let profile = sampling.into_file().await.expect("samples");
            drop(Sampling::begin().expect("the first is done"));
            profile
        });

        let profile = Profile::decode(&taken.expect("a runtime")[..]).expect("a profile");
        let text = |number: i64| &profile.strings[number as usize];
        assert_eq!(text(0), "");
        let kinds: Vec<_> = profile
            .sample_types
            .iter()
            .map(|sample_type| (text(sample_type.kind), text(sample_type.unit)))
            .collect();
        assert_eq!(format!("{kinds:?}"), r#"[("samples", "count"), ("cpu", "nanoseconds")]"#);

        let values = profile.samples.iter().map(|sample| sample.values[1]).sum::<i64>();
        assert!(values >= 100_000_000, "{values} ns seen of half a second");
        let is_here = |line: &Line| {
            let function = profile.functions.iter().find(|function| function.id == line.function);
            let name = text(function.expect("a function that is listed").name);
            // The loop is the innermost function, apart from the clock that it reads.
            name.contains("busy_loop") || name.contains("cpu_profile_names_hot")
        };

        let named = profile.samples.iter().filter(|sample| {
            let location_of = |id: &u64| {
                profile.locations.iter().find(|location| location.id == *id).expect("listed")
            };
            sample.locations.iter().flat_map(|id| &location_of(id).lines).any(is_here)
        });
        assert!(named.count() > 0, "{profile:?}");
    }
}
