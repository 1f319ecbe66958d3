//! A stub for builds without CPU profiles: simulated ones, and those without the `pprof` feature.

pub(crate) struct Sampling;

#[derive(Debug, thiserror::Error)]
#[error("this program was built without CPU profiles")]
pub(crate) struct ProfileError;

impl Sampling {
    /// # Errors
    /// Always.
    pub(crate) fn begin() -> Result<Sampling, ProfileError> {
        Err(ProfileError)
    }

    pub(crate) async fn into_file(self) -> Result<Vec<u8>, ProfileError> {
        Ok(Vec::new())
    }
}
