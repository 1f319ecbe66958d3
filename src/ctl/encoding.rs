//! The base64 of keys and values in JSON.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::PAD;

/// The standard alphabet with padding. It uses vector instructions where the library has them.
pub(crate) fn base64_engine() -> &'static impl Engine {
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    static ENGINE: LazyLock<base64::engine::Simd> =
        LazyLock::new(|| base64::engine::Simd::standard(PAD));

    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    static ENGINE: LazyLock<base64::engine::GeneralPurpose> =
        LazyLock::new(|| base64::engine::GeneralPurpose::new(&base64::alphabet::STANDARD, PAD));

    &*ENGINE
}
