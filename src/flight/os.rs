//! What differs between Linux and macOS.

use std::io;

/// Fills a buffer of at most 256 bytes from the kernel's random number generator.
#[cfg(target_os = "linux")]
pub(crate) fn fill_random(buffer: &mut [u8]) -> io::Result<()> {
    rustix::rand::getrandom(buffer, rustix::rand::GetRandomFlags::empty())?;
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn fill_random(buffer: &mut [u8]) -> io::Result<()> {
    io::Read::read_exact(&mut std::fs::File::open("/dev/urandom")?, buffer)
}
