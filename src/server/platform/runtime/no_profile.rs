//! A stub for builds without CPU profiles: simulated ones, and those without the `pprof` feature.

pub struct Sampling;

impl Sampling {
    /// # Errors
    /// Always.
    pub fn start() -> Result<Sampling, String> {
        Err("this program was built without CPU profiles".to_owned())
    }

    pub async fn finish(self) -> Result<Vec<u8>, String> {
        Ok(Vec::new())
    }
}
